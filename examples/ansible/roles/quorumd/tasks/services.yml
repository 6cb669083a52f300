# Rolls out `quorumd_services`. Unlike main.yml, this needs all hosts at once, so that the active
# host of each service can go last.

- name: Check that the play handles all hosts at once
  ansible.builtin.assert:
    that: ansible_play_batch | length == ansible_play_hosts | length
    fail_msg: "A service could move once for each host: remove `serial` from this play."
    quiet: true

- name: Tell the other hosts about the services of this one
  ansible.builtin.set_fact:
    quorumd_service_names: "{{ quorumd_services | list }}"

- name: Roll out one service at a time
  ansible.builtin.include_tasks:
    file: service.yml
    apply:
      any_errors_fatal: true
  loop: >-
    {{ ansible_play_hosts | map('extract', hostvars, 'quorumd_service_names') | flatten
    | unique(case_sensitive=true) | sort }}
  loop_control:
    loop_var: quorumd_service
  vars:
    quorumd_file: /etc/quorumd/services/{{ quorumd_service }}.yaml
    quorumd_unit: quorumd-service@{{ quorumd_service }}.service
    quorumd_given: "{{ quorumd_services[quorumd_service] }}"
    # Before Ansible 2.19, a number that comes from a variable of the host is a string.
    quorumd_settings: >-
      {{ quorumd_given | combine({'priority': quorumd_given.priority | string | from_yaml}
      if 'priority' in quorumd_given else {}) }}
