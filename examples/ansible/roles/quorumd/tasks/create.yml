# Creates the node of a new or reinstalled host. The other voters are queried by delegation, so that
# --limit cannot hide them.

- name: Query the other voters
  ansible.builtin.command: quorumctl status --output json
  delegate_to: "{{ item }}"
  loop: "{{ quorumd_voters | reject('eq', inventory_hostname) }}"
  register: quorumd_others
  ignore_unreachable: true
  changed_when: false
  failed_when: false

- name: Join through a running voter, or else bootstrap
  ansible.builtin.include_tasks: "{{ 'join.yml' if quorumd_running else 'bootstrap.yml' }}"
  vars:
    quorumd_running: >-
      {{ quorumd_others.results | selectattr('rc', 'defined') | selectattr('rc', 'eq', 0) | list }}
