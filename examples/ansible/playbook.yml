# Sets up, repairs or upgrades a cluster: see README.md.

# An upgrade cannot restart a voter while another one is missing, so voters without a node go first.
- name: Find the voters without a node
  hosts: quorumd_voters
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Look for the configuration
      ansible.builtin.stat:
        path: /etc/quorumd/quorumd.yaml
      register: configuration

    - name: Group the voters without a node
      ansible.builtin.group_by:
        key: quorumd_new_voters
      when: not configuration.stat.exists
      changed_when: false

- name: Set up one host at a time, and stop at the first failure
  # group_by orders hosts by how fast they respond, so take their order from the inventory.
  hosts: >-
    {{ groups.quorumd_voters | select('in', groups.quorumd_new_voters | default([])) | list
    + groups.quorumd_voters + groups.quorumd_learners | default([]) }}
  become: true
  gather_facts: false
  # A batch in which every host fails ends the play. With any_errors_fatal, Ansible 2.14 would also
  # end it at an unreachable host that the role only queries.
  serial: 1
  roles:
    - quorumd

- name: Roll out the service files
  hosts: "{{ groups.quorumd_voters + groups.quorumd_learners | default([]) }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  tags: [services]
  tasks:
    - name: Roll out the service files
      ansible.builtin.import_role:
        name: quorumd
        tasks_from: services
