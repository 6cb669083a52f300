# Makes one host a ready member that runs the given package.

- name: Check that the play handles one host at a time
  ansible.builtin.assert:
    that: ansible_play_batch | length == 1
    fail_msg: "The play handles several hosts at once, so a failure would not stop it: set `serial: 1`."
    quiet: true

- name: Install or upgrade the package
  ansible.builtin.import_tasks: package.yml

- name: Look for a node on this host
  ansible.builtin.stat:
    path: /etc/quorumd/quorumd.yaml
  register: quorumd_config

- name: Create the node
  ansible.builtin.include_tasks: create.yml
  when: not quorumd_config.stat.exists

- name: Start the daemon
  ansible.builtin.systemd:
    name: quorumd.service
    enabled: true
    state: started

- name: Wait until the node is ready
  ansible.builtin.command: quorumctl status --wait {{ quorumd_wait_seconds }}s --output json
  register: quorumd_status
  changed_when: false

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
  until: >-
    quorumd_members.rc == 0 and not (quorumd_members.stdout | from_json).joint
    and (quorumd_members.stdout | from_json).members | selectattr('role', 'eq', 'voter')
    | selectattr('incarnation', 'eq', (quorumd_status.stdout | from_json).incarnation) | length == 1
  retries: "{{ quorumd_wait_seconds }}"
  delay: 1
  when: inventory_hostname in quorumd_voters

- name: Keep a copy of the CA key
  ansible.builtin.include_tasks: ca.yml
  when: inventory_hostname in quorumd_ca_hosts
