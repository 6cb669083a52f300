# Applies quorumd_plans one host at a time, with at most one move. After a failure, the hosts return
# to their previous files, so that the service keeps its standbys.

- name: Find the active host
  ansible.builtin.command: quorumctl services service/{{ quorumd_service | quote }} --output json
  register: quorumd_before
  changed_when: false
  # Status 3: the service is new.
  failed_when: quorumd_before.rc not in [0, 3]

- name: Begin the rollout
  ansible.builtin.set_fact:
    quorumd_active: "{{ (quorumd_before.stdout | from_json).hosts if quorumd_before.rc == 0 else [] }}"
    quorumd_to_undo: []
    quorumd_failure: {}

- name: Apply the file
  # Otherwise the play would end before the rescue.
  any_errors_fatal: false
  block:
    - name: Apply the file on the standbys, and then on the active host
      ansible.builtin.include_tasks: supervisor.yml
      loop: >-
        {{ quorumd_plans | rejectattr('host', 'in', quorumd_active) | list
        + quorumd_plans | selectattr('host', 'in', quorumd_active) | list }}
      loop_control:
        loop_var: quorumd_step
        label: "{{ quorumd_step.host }}"
  rescue:
    - name: Note the failure
      ansible.builtin.set_fact:
        quorumd_failure: "{{ ansible_failed_result }}"

    - name: Restore the previous files
      ansible.builtin.shell:
        cmd: |
          set -e
          file={{ quorumd_file | quote }} unit={{ quorumd_unit | quote }}
          systemctl stop "$unit"
          {{ 'base64 --decode >"$file"' if item.old else 'rm -f "$file"' }}
          {{ 'systemctl disable "$unit"' if 'disabled' in item.was else '' }}
          systemctl daemon-reload
          {{ '' if 'stopped' in item.was else 'systemctl start "$unit"' }}
        stdin: "{{ item.old }}"
      delegate_to: "{{ item.host }}"
      loop: "{{ quorumd_to_undo }}"
      loop_control:
        label: "{{ item.host }}"
      register: quorumd_restored
      changed_when: true
      ignore_errors: true
      ignore_unreachable: true

- name: Stop after a failure
  ansible.builtin.fail:
    msg: >-
      The rollout of {{ quorumd_service }} has failed. Back on the previous file:
      {{ quorumd_restored.results | default([]) | selectattr('rc', 'defined') | selectattr('rc', 'eq', 0)
      | map(attribute='item.host') | join(', ') or 'no host' }}.
      {{ quorumd_failure.stderr | default('') or quorumd_failure.stdout | default('')
      or quorumd_failure.msg | default('') }}
  when: quorumd_failure | length > 0
