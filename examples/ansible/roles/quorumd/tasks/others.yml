# Queries the other voters by delegation, so that --limit cannot hide them.

- name: Query the other voters
  ansible.builtin.command: quorumctl status --output json
  delegate_to: "{{ item }}"
  loop: "{{ quorumd_voters | reject('eq', inventory_hostname) | list }}"
  register: quorumd_others
  ignore_unreachable: true
  changed_when: false
  failed_when: false
