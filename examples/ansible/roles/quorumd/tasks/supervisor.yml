# Applies one plan, quorumd_step: restarts the supervisor of its host with the new file.

- name: Move the service away
  when: quorumd_step.host in quorumd_active and not quorumd_step.follows | bool
  block:
    # A standby may have preempted the active host with its new file.
    - name: Check where the service runs now
      ansible.builtin.command: quorumctl services service/{{ quorumd_service | quote }} --output json
      register: quorumd_after
      changed_when: false

    # If the new file does not work, the move fails, and the service returns to the old settings.
    - name: Move the service to a standby
      ansible.builtin.command: >-
        quorumctl move service/{{ quorumd_service | quote }} --wait {{ quorumd_wait_seconds }}s
      changed_when: true
      when:
        - quorumd_step.host in (quorumd_after.stdout | from_json).hosts
        - (quorumd_after.stdout | from_json).candidates | length > 1

    - name: Keep the new file on the other hosts, because the service runs with it
      ansible.builtin.set_fact:
        quorumd_to_undo: []

- name: Apply the file
  delegate_to: "{{ quorumd_step.host }}"
  block:
    - name: Install the file on {{ quorumd_step.host }}
      ansible.builtin.copy:
        content: "{{ quorumd_step.new | b64decode | string }}"
        dest: "{{ quorumd_file }}"
        mode: "0644"
      when: quorumd_step.new != quorumd_step.old

    - name: Note what a failure must undo
      ansible.builtin.set_fact:
        quorumd_to_undo: "{{ quorumd_to_undo + [quorumd_step] }}"
      when: quorumd_step.new != quorumd_step.old

    - name: Restart the supervisor
      ansible.builtin.systemd:
        name: "{{ quorumd_unit }}"
        enabled: true
        state: restarted

    - name: Wait until the host can run the service
      ansible.builtin.command: quorumctl services service/{{ quorumd_service | quote }} --output json
      register: quorumd_listed
      changed_when: false
      until: >-
        quorumd_listed.rc == 0 and (quorumd_listed.stdout | from_json).candidates
        | selectattr('host', 'eq', quorumd_step.host)
        | selectattr('state', 'in', ['running', 'standby', 'following', 'drained']) | length == 1
      retries: "{{ quorumd_wait_seconds }}"
      delay: 1
