# Waits for the effect of a new CA key or secret.

- name: Wait until the cluster knows that this host has the CA key
  ansible.builtin.command: quorumctl ca status --output json
  register: quorumd_ca_after
  changed_when: false
  until: >-
    quorumd_ca_after.rc == 0 and inventory_hostname in (quorumd_ca_after.stdout | from_json).signers
  retries: "{{ quorumd_wait_seconds }}"
  delay: 1
