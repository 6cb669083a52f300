# Puts quorumd_agent_rules into force on one voter. The rest of its file stays as it is written.

- name: Read the configuration
  ansible.builtin.slurp:
    src: /etc/quorumd/quorumd.yaml
  register: quorumd_own_file
  # A dry run has not created the node.
  failed_when: quorumd_own_file.content is undefined and not ansible_check_mode

- name: Compare the rules
  ansible.builtin.set_fact:
    quorumd_rules_differ: >-
      {{ quorumd_own_file.content is defined
      and quorumd_own_settings.agents | default({}) != quorumd_agents_section }}

- name: Write the rules
  ansible.builtin.import_tasks: configure.yml
  when: quorumd_rules_differ | bool
  vars:
    quorumd_host: "{{ inventory_hostname }}"
    # The key, and everything up to the last indented line below it.
    quorumd_pattern: '(?m)^"?agents"?:.*((\n(#.*)?\r?)*\n[ }].*)*\n?'
    # The detour through JSON avoids YAML aliases.
    quorumd_text: |
      {{ quorumd_own_file.content | b64decode | regex_replace(quorumd_pattern, '') | trim }}
      {{ {'agents': quorumd_agents_section} | to_json | from_json | to_nice_yaml(indent=2) }}

- name: Apply the rules
  when: not ansible_check_mode
  block:
    - name: Reload the configuration
      ansible.builtin.command: quorumctl reload
      register: quorumd_reload
      when: quorumd_rules_differ | bool
      changed_when: true
      failed_when: quorumd_reload.rc != 0 and 'agents.listen' not in quorumd_reload.stderr

    # Even if the file is unchanged, so that this run completes an interrupted one.
    - name: Find out whether the port needs a restart
      ansible.builtin.command: quorumctl status --wait {{ quorumd_wait_seconds }}s --output json
      register: quorumd_reloaded
      changed_when: false

    - name: Restart the daemon when the majority can spare it
      ansible.builtin.shell: quorumd check && quorumctl reboot upgrade -- systemctl restart quorumd
      when: "'`agents.listen` has changed' in quorumd_reloaded.stdout ~ quorumd_reload.stderr | default('')"
      changed_when: true
