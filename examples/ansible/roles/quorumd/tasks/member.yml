# Waits until the running node has its role in the cluster, and keeps the files of a voter current.

- name: Read the configuration
  ansible.builtin.slurp:
    src: /etc/quorumd/quorumd.yaml
  register: quorumd_own_file

# Not a part of join.yml, so that the next run completes an interrupted one.
- name: Add a new voter that has the secret
  ansible.builtin.include_tasks: add.yml
  when: inventory_hostname in quorumd_voters and 'secret_file' in quorumd_own_settings

- name: Wait until the node is ready
  ansible.builtin.command: quorumctl status --wait {{ quorumd_wait_seconds }}s --output json
  register: quorumd_status
  changed_when: false
  check_mode: false

# In this play, quorumd_status is defined on this host and on those that are done.
- name: Check that all hosts are in the same cluster
  ansible.builtin.assert:
    that: ids | unique | length == 1
    fail_msg: >-
      {{ inventory_hostname }} is in another cluster than the hosts before it. `quorumctl status` on
      each host shows its members.
    quiet: true
  vars:
    ids: >-
      {{ ansible_play_hosts_all | map('extract', hostvars) | selectattr('quorumd_status', 'defined')
      | map(attribute='quorumd_status.stdout') | map('from_json') | map(attribute='cluster_id') }}

# A new voter is ready as a learner first, and the next host may need its vote.
- name: Wait until the node votes
  ansible.builtin.command: quorumctl members --output json
  register: quorumd_members
  changed_when: false
  check_mode: false
  until: >-
    quorumd_members.rc == 0 and not (quorumd_members.stdout | from_json).joint
    and (quorumd_members.stdout | from_json).members | selectattr('role', 'eq', 'voter')
    | selectattr('incarnation', 'eq', (quorumd_status.stdout | from_json).incarnation) | length == 1
  retries: "{{ quorumd_wait_seconds }}"
  delay: 1
  when: inventory_hostname in quorumd_voters

- name: Keep the secret and the list of voters current
  ansible.builtin.include_tasks: voter.yml
  when: inventory_hostname in quorumd_voters and 'secret_file' in quorumd_own_settings

- name: Keep the CA key of a node from `quorumd init` or `join`
  when: "'cluster' in quorumd_own_settings"
  block:
    - name: Choose a majority of the voters, so that every quorum has the CA key
      ansible.builtin.set_fact:
        quorumd_ca_hosts: "{{ quorumd_voters[: quorumd_voters | length // 2 + 1] }}"
      when: quorumd_ca_hosts is undefined

    - name: Keep a copy of the CA key
      ansible.builtin.include_tasks: ca.yml
      when: inventory_hostname in quorumd_ca_hosts
