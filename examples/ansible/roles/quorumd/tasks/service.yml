# Installs the file of one service, and applies it with at most one move.

# A file that differs only in its comments or layout stays, because a new one would cost a move.
- name: Read the installed file of {{ quorumd_service }}
  ansible.builtin.slurp:
    src: "{{ quorumd_file }}"
  register: quorumd_installed_file
  failed_when: false

- name: Compare its settings
  ansible.builtin.set_fact:
    quorumd_file_is_current: >-
      {{ quorumd_installed_file.content | default('') | b64decode | from_yaml
      == quorumd_settings }}
  register: quorumd_comparison
  # A file that is not YAML is replaced.
  ignore_errors: true

- name: Create the directory of the service files
  ansible.builtin.file:
    path: /etc/quorumd/services
    state: directory
    mode: "0755"

- name: Validate and install the file
  ansible.builtin.copy:
    content: "{{ quorumd_settings | to_nice_json(ensure_ascii=false) }}\n"
    dest: "{{ quorumd_file }}"
    mode: "0644"
    validate: quorumctl service {{ quorumd_service | quote }} --check --config %s
  when: quorumd_comparison is failed or not quorumd_file_is_current | bool

- name: Look for warnings, such as an unknown unit
  ansible.builtin.command: quorumctl service {{ quorumd_service | quote }} --check
  register: quorumd_check
  changed_when: false

- name: Show the warnings
  ansible.builtin.debug:
    var: quorumd_check.stderr_lines
  when: quorumd_check.stderr != ''

- name: Start the supervisor at boot
  ansible.builtin.systemd:
    name: "{{ quorumd_unit }}"
    enabled: true

# Unlike a handler, this also finds what a failed run has left undone.
- name: Find the supervisors that are stopped or older than their file
  ansible.builtin.shell: |
    set -e
    unit={{ quorumd_unit | quote }}
    systemctl is-active --quiet "$unit" || { echo stopped && exit; }
    started=$(systemctl show --timestamp=us+utc --value --property=ExecMainStartTimestamp "$unit")
    find -L {{ quorumd_file | quote }} -newermt "$started"
  register: quorumd_outdated
  changed_when: false

- name: Find the active host
  ansible.builtin.command: quorumctl services service/{{ quorumd_service | quote }} --output json
  register: quorumd_before
  changed_when: false
  # Status 3: the service is new.
  failed_when: quorumd_before.rc not in [0, 3]
  when: quorumd_outdated.stdout != ''

- name: Apply the file
  when: quorumd_outdated.stdout != ''
  vars:
    quorumd_is_active: >-
      {{ quorumd_before.rc == 0 and inventory_hostname in (quorumd_before.stdout | from_json).hosts }}
  block:
    - name: Apply the file on the standbys
      ansible.builtin.import_tasks: supervisor.yml
      when: not quorumd_is_active | bool

    # A standby may have preempted the active host with its new file.
    - name: Check where the service runs now
      ansible.builtin.command: quorumctl services service/{{ quorumd_service | quote }} --output json
      register: quorumd_after
      changed_when: false
      when: quorumd_is_active | bool

    # If the new file does not work, the move fails, and the service returns to the old settings.
    - name: Move the service to a standby
      ansible.builtin.command: >-
        quorumctl move service/{{ quorumd_service | quote }} --wait {{ quorumd_wait_seconds }}s
      changed_when: true
      when:
        - quorumd_is_active | bool
        - inventory_hostname in (quorumd_after.stdout | from_json).hosts
        - (quorumd_after.stdout | from_json).candidates | length > 1
        - "'follows' not in quorumd_settings"

    - name: Apply the file on the host that was active
      ansible.builtin.import_tasks: supervisor.yml
      when: quorumd_is_active | bool
