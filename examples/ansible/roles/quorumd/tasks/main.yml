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

- name: Preview the new node
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} has no node, and would get one."
  changed_when: true
  when: not quorumd_config.stat.exists and ansible_check_mode

- name: Create the node
  ansible.builtin.include_tasks: join.yml
  when: not quorumd_config.stat.exists and not ansible_check_mode

- name: Start the daemon
  ansible.builtin.systemd:
    name: quorumd.service
    enabled: true
    state: started
  register: quorumd_daemon
  when: not ansible_check_mode or (quorumd_config.stat.exists and quorumd_installed.stdout is match('installed'))

# A dry run must not query a stopped daemon, because its socket would start it.
- name: Make the node a member
  ansible.builtin.include_tasks: member.yml
  when: not ansible_check_mode or quorumd_daemon.status.ActiveState | default('') == 'active'
