# Makes one host a ready agent that runs the given package with quorumd_agent_token.

- name: Look for a node, a token and the package
  ansible.builtin.stat:
    path: "{{ item }}"
    get_checksum: false
  loop: [/etc/quorumd/quorumd.yaml, /etc/quorumd/agent.token, /lib/systemd/system/quorumd-agent.service]
  register: quorumd_found

- name: Note what this host has
  ansible.builtin.set_fact:
    quorumd_has_node: "{{ quorumd_found.results[0].stat.exists }}"
    quorumd_has_agent: "{{ quorumd_found.results[1].stat.exists and quorumd_found.results[2].stat.exists }}"

- name: Check that this host is not a member
  ansible.builtin.assert:
    that: not quorumd_has_node | bool
    fail_msg: >-
      {{ inventory_hostname }} has /etc/quorumd/quorumd.yaml, and a member runs no agent: take it
      out of the group quorumd_agents.
    quiet: true

- name: Check that this host has a token
  ansible.builtin.assert:
    that: quorumd_agent_token | length > 0
    fail_msg: "{{ inventory_hostname }} needs quorumd_agent_token: see README.md."
    quiet: true

# This comes first, because the package refuses to restart an agent whose token is outdated.
- name: Keep the token current
  ansible.builtin.import_tasks: token.yml
  when: quorumd_has_agent | bool

- name: Install or upgrade the package
  ansible.builtin.import_tasks: package.yml

- name: Preview the new agent
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} has no agent, and would get one."
  changed_when: true
  when: not quorumd_has_agent | bool and ansible_check_mode

- name: Install the first token
  ansible.builtin.include_tasks: token.yml
  when: not quorumd_has_agent | bool and not ansible_check_mode

- name: Start the agent
  ansible.builtin.systemd:
    name: quorumd-agent.service
    enabled: true
    state: started
  when: quorumd_has_agent | bool or not ansible_check_mode

- name: Wait until the agent is ready
  ansible.builtin.command: quorumctl status --wait {{ quorumd_wait_seconds }}s
  changed_when: false
  when: not ansible_check_mode

# An agent whose new token is refused stays ready with the old one, until the next run revokes that.
- name: Wait until the agent uses the token
  ansible.builtin.command: systemctl show --value --property=StatusText quorumd-agent.service
  register: quorumd_connection
  changed_when: false
  until: quorumd_agent_key.stdout in quorumd_connection.stdout
  retries: "{{ quorumd_wait_seconds }}"
  delay: 1
  when: not ansible_check_mode
