# Copies the current secret from one of quorumd_secret_sources to quorumd_secret_file. Unlike slurp
# and copy, this leaves no temporary file with the secret on the machine that runs Ansible.

- name: Read the secret
  ansible.builtin.command: quorumd secret --current -
  delegate_to: "{{ item }}"
  loop: "{{ quorumd_secret_sources }}"
  register: quorumd_secrets
  ignore_unreachable: true
  changed_when: false
  failed_when: false
  no_log: true

- name: Check that a voter has sent the secret
  ansible.builtin.assert:
    that: 0 in quorumd_secrets.results | default([]) | map(attribute='rc', default=1)
    fail_msg: >-
      No reachable voter has the current secret, or the CA is being rotated: see `quorumctl ca status`.
    quiet: true

- name: Write the secret
  ansible.builtin.shell:
    cmd: |
      set -e
      file=$(cd /etc/quorumd && realpath {{ quorumd_secret_file | quote }})
      install --owner=quorumd --mode=600 /dev/stdin "$file.new"
      sync "$file.new"
      mv "$file.new" "$file"
    stdin: >-
      {{ (quorumd_secrets.results | selectattr('rc', 'defined') | selectattr('rc', 'eq', 0)
      | first).stdout }}
  changed_when: true
  no_log: true
