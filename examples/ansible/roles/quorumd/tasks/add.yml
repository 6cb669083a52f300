# Adds an empty voter with a new name. The leader itself replaces a voter of the same name.

- name: Find out whether the node has a cluster
  ansible.builtin.command: quorumctl status --output json
  register: quorumd_first_status
  changed_when: false
  failed_when: false

- name: Add the node
  when:
    - not ansible_check_mode
    - quorumd_first_status.rc == 0
    - (quorumd_first_status.stdout | from_json).cluster_id == '0'
  block:
    - name: Query the other voters
      ansible.builtin.import_tasks: others.yml

    # In a delegated task, `ansible_host` would be that of the other voter.
    - name: Note the address of this host
      ansible.builtin.set_fact:
        quorumd_address: "{{ quorumd_advertise }}"

    - name: Add the node as a voter
      ansible.builtin.command: >-
        timeout {{ quorumd_wait_seconds }}
        quorumctl members add {{ (quorumd_node ~ '=' ~ quorumd_address) | quote }} --voter --yes
      delegate_to: "{{ quorumd_ready_voters[0] | default(inventory_hostname) }}"
      changed_when: true
      when:
        - quorumd_ready_voters | length > 0
        - quorumd_node not in quorumd_statuses[quorumd_ready_voters[0]].members | map(attribute='name')
      vars:
        quorumd_node: "{{ (quorumd_first_status.stdout | from_json).node }}"
