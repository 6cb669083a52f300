# Starts the supervisor of one service with its current file.

- name: Restart the supervisor
  ansible.builtin.systemd:
    name: "{{ quorumd_unit }}"
    state: restarted
  throttle: 1

- name: Wait until the host can run the service
  ansible.builtin.command: quorumctl services service/{{ quorumd_service | quote }} --output json
  register: quorumd_listed
  changed_when: false
  until: >-
    quorumd_listed.rc == 0 and (quorumd_listed.stdout | from_json).candidates
    | selectattr('host', 'eq', inventory_hostname)
    | selectattr('state', 'in', ['running', 'standby', 'following', 'drained']) | length == 1
  retries: "{{ quorumd_wait_seconds }}"
  delay: 1
