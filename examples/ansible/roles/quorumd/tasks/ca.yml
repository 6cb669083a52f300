# Copies the CA key from another voter, unless this host has the current one. Without the key no
# host can join, so the host that bootstrapped the cluster could not be replaced.

- name: Find the voters that have the CA key
  ansible.builtin.command: quorumctl ca status --output json
  register: quorumd_ca
  changed_when: false

# For a moment, the cluster still lists a reinstalled host with the key that it had.
- name: Look for the CA key on this host
  ansible.builtin.stat:
    path: /etc/quorumd/ca/ca.key
    get_checksum: false
  register: quorumd_ca_key

- name: Copy the CA key
  when: inventory_hostname not in signers or not quorumd_ca_key.stat.exists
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
    # Ansible. It keeps the owner by name, and the modes.
    - name: Read the CA key
      ansible.builtin.shell:
        cmd: set -o pipefail; tar --create --directory=/etc/quorumd ca | base64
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
      ansible.builtin.shell: |
        set -e
        config=/etc/quorumd/quorumd.yaml
        grep -q '^ca:' $config || printf '\nca: {dir: ca}\n' >>$config
        quorumctl reload
      changed_when: true

    - name: Wait until the cluster knows that this host has the CA key
      ansible.builtin.command: quorumctl ca status --output json
      register: quorumd_ca_after
      changed_when: false
      until: >-
        quorumd_ca_after.rc == 0 and inventory_hostname in (quorumd_ca_after.stdout | from_json).signers
      retries: "{{ quorumd_wait_seconds }}"
      delay: 1
