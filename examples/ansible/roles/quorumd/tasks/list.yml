# Makes `voters` on quorumd_host name the voters of the cluster. The rest of the file stays, because
# an operator may have written it.

- name: Read the configuration of {{ quorumd_host }}
  ansible.builtin.slurp:
    src: /etc/quorumd/quorumd.yaml
  delegate_to: "{{ quorumd_host }}"
  register: quorumd_listing

- name: Edit the configuration
  ansible.builtin.set_fact:
    quorumd_edited: >-
      {{ (quorumd_old_text if quorumd_new_list == quorumd_old_list
      else quorumd_old_text | regex_replace(quorumd_pattern, quorumd_key ~ quorumd_new_list | to_json))
      | b64encode }}
  vars:
    quorumd_old_text: "{{ quorumd_listing.content | b64decode | string }}"
    quorumd_old_list: "{{ (quorumd_listing.content | b64decode | from_yaml).voters | default([]) }}"
    quorumd_new_list: "{{ lookup('template', 'voters.j2').split() }}"
    # A list in brackets, or one entry on each line.
    quorumd_pattern: '(?m)^( *"?voters"?:)(\s*\[(\[[^]]*\]|[^][])*\]|.*((\n *(#.*)?)*\n *- .*)+)'
    quorumd_key: '\1 '

- name: Write the configuration
  ansible.builtin.include_tasks: configure.yml
  when: quorumd_edited != quorumd_listing.content
  vars:
    quorumd_text: "{{ quorumd_edited | b64decode | string }}"
