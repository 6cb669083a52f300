# Installs quorumd_agent_token, if a rule lists its key. Unlike copy, this leaves no temporary file
# with the token on the machine that runs Ansible.

- name: Compute the key of the token
  ansible.builtin.command:
    cmd: quorumd agent-token /dev/stdin
    stdin: "{{ quorumd_agent_token | trim }}"
  register: quorumd_agent_key
  changed_when: false
  failed_when: false
  check_mode: false
  no_log: true

- name: Check that the token is valid, and that a rule lists its key
  ansible.builtin.assert:
    that:
      - quorumd_agent_key.rc == 0
      - quorumd_agent_rules is undefined or quorumd_agent_key.stdout in quorumd_agent_rules | to_json
    fail_msg: >-
      quorumd_agent_token of {{ inventory_hostname }} was not installed:
      {{ quorumd_agent_key.stderr or 'no rule lists its key ' ~ quorumd_agent_key.stdout }}
    quiet: true

- name: Write the token
  ansible.builtin.shell:
    cmd: |
      set -e
      file=/etc/quorumd/agent.token token=$(cat)
      [ "$(stat --format='%U %a' $file && cat $file)" != "$(printf 'quorumd 600\n%s' "$token")" ] || exit 0
      echo outdated
      {{ 'exit' if ansible_check_mode else '' }}
      printf '%s\n' "$token" | install --owner=quorumd --mode=600 /dev/stdin $file.new
      sync $file.new
      mv $file.new $file
    stdin: "{{ quorumd_agent_token | trim }}"
  register: quorumd_token_file
  changed_when: quorumd_token_file.stdout != ''
  check_mode: false
  no_log: true
