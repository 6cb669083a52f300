# Extends, repairs or upgrades a cluster that exists: see README.md.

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

# The first rule needs a restart, for which a new cluster must have all its voters.
- name: Give the rules for agents to one voter at a time
  hosts: quorumd_voters
  become: true
  gather_facts: false
  serial: 1
  tags: [agents]
  tasks:
    - name: Keep the rules for agents current
      ansible.builtin.import_role:
        name: quorumd
        tasks_from: rules
      when: quorumd_agent_rules is defined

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

- name: Set up one agent, and then a quarter of them at a time
  hosts: "{{ groups.quorumd_agents | default([]) or '!all' }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: [1, 25%]
  tags: [agents]
  tasks:
    - name: Set up the agent
      ansible.builtin.import_role:
        name: quorumd
        tasks_from: agent
