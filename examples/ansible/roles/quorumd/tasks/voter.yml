# Keeps the files of a voter with `secret_file` such that it returns after the loss of its data.

# A new voter also updates the others, because the play may be done with them.
- name: Update the list of voters
  ansible.builtin.include_tasks: list.yml
  loop: "{{ [inventory_hostname] + quorumd_ready_voters }}"
  loop_control:
    loop_var: quorumd_host

# A secret in a pipe or below /run comes from elsewhere, such as systemd's credentials.
- name: Compare the secret file with the current secret
  ansible.builtin.shell: |
    file=$(cd /etc/quorumd && realpath -m {{ quorumd_own_settings.secret_file | quote }})
    case $file in /run/* | /dev/* | /proc/*) exit ;; esac
    [ -p "$file" ] || { [ -s "$file" ] && quorumd secret --current - | cmp -s - "$file"; } || echo outdated
  register: quorumd_secret
  changed_when: quorumd_secret.stdout != ''
  check_mode: false

- name: Replace the secret
  when: quorumd_secret is changed and not ansible_check_mode
  block:
    - name: Find the voters that have the secret
      ansible.builtin.command: quorumctl ca status --output json
      register: quorumd_ca
      changed_when: false

    - name: Copy the secret
      ansible.builtin.include_tasks: secret.yml
      vars:
        quorumd_secret_file: "{{ quorumd_own_settings.secret_file }}"
        quorumd_secret_sources: >-
          {{ quorumd_voters | select('in', (quorumd_ca.stdout | from_json).signers) | list }}

    - name: Wait until the daemon uses the secret
      ansible.builtin.import_tasks: signer.yml
