# Copies the CA key from another voter, unless this host has the current one. Without the key no
# host can join, so the host that bootstrapped the cluster could not be replaced.

- name: Find the voters that have the CA key
  ansible.builtin.command: quorumctl ca status --output json
  register: quorumd_ca
  changed_when: false
  check_mode: false

# For a moment, the cluster still lists a reinstalled host with the key that it had.
- name: Look for the CA key on this host
  ansible.builtin.stat:
    path: /etc/quorumd/ca/ca.key
    get_checksum: false
  register: quorumd_ca_key
  changed_when: >-
    not quorumd_ca_key.stat.exists or inventory_hostname not in (quorumd_ca.stdout | from_json).signers

- name: Copy the CA key
  when: quorumd_ca_key is changed and not ansible_check_mode
  vars:
    signers: "{{ (quorumd_ca.stdout | from_json).signers }}"
    sources: "{{ quorumd_voters | select('in', signers) | reject('eq', inventory_hostname) | list }}"
  block:
    - name: Check that the CA key can be copied
      ansible.builtin.assert:
        that: sources | length > 0 and not (quorumd_ca.stdout | from_json).rotation | default(none)
        fail_msg: >-
          No other voter has the CA key, or the CA is being rotated: see `quorumctl ca status`.
        quiet: true

    # Unlike slurp and copy, tar leaves no temporary file with the key on the machine that runs
    # Ansible. It keeps the owner by name, and the modes. A voter with a secret has it among its data.
    - name: Read the CA key
      ansible.builtin.shell:
        cmd: |
          set -eo pipefail
          if [ -e /etc/quorumd/ca ]; then cd /etc/quorumd; else cd /var/lib/quorumd; fi
          tar --create ca | base64
        executable: /bin/bash
      delegate_to: "{{ item }}"
      loop: "{{ sources }}"
      register: quorumd_ca_copies
      ignore_unreachable: true
      changed_when: false
      failed_when: false
      no_log: true

    - name: Check that a voter has sent the CA key
      ansible.builtin.assert:
        that: 0 in quorumd_ca_copies.results | map(attribute='rc', default=1)
        fail_msg: "/etc/quorumd/ca could not be read on {{ sources | join(' or ') }}."
        quiet: true

    - name: Write the CA key
      ansible.builtin.shell:
        cmd: base64 --decode | tar --extract --directory=/etc/quorumd
        stdin: >-
          {{ (quorumd_ca_copies.results | selectattr('rc', 'defined') | selectattr('rc', 'eq', 0)
          | first).stdout }}
      changed_when: true
      no_log: true

    - name: Configure the daemon to sign certificates
      ansible.builtin.include_tasks: configure.yml
      when: "'ca' not in quorumd_own_settings"
      vars:
        quorumd_host: "{{ inventory_hostname }}"
        quorumd_text: "{{ quorumd_own_file.content | b64decode }}\nca: {dir: ca}"

    - name: Reload the daemon
      ansible.builtin.command: quorumctl reload
      changed_when: true

    - name: Wait until the daemon uses the CA key
      ansible.builtin.import_tasks: signer.yml
