# Joins the cluster of the voters in quorumd_running.

- name: Check that the voters are in one cluster, which has a quorum
  ansible.builtin.assert:
    that:
      - statuses | map(attribute='cluster_id') | select | unique | length == 1
      - statuses | selectattr('ready') | length > 0
    fail_msg: >-
      {{ inventory_hostname }} cannot join, because the running voters have no quorum or are in
      different clusters: run `quorumctl doctor` on {{ quorumd_running | map(attribute='item') | join(', ') }}.
    quiet: true
  vars:
    statuses: "{{ quorumd_running | map(attribute='stdout') | map('from_json') | list }}"

- name: Join with a token
  vars:
    role: "{{ 'voter' if inventory_hostname in quorumd_voters else 'learner' }}"
    ready_voter: >-
      {{ quorumd_running | map(attribute='stdout') | map('from_json') | selectattr('ready')
      | map(attribute='node') | first }}
  block:
    # --replace also admits a new name, and a host whose earlier join was interrupted.
    - name: Create a token for this host
      ansible.builtin.command: >-
        quorumctl token create --role {{ role }} --replace {{ inventory_hostname | quote }}
        --ttl 10m --output json
      delegate_to: "{{ ready_voter }}"
      register: quorumd_token
      changed_when: true
      no_log: true

    - name: Join the cluster
      ansible.builtin.command:
        cmd: >-
          quorumd join --token-file - {{ '--voter' if role == 'voter' else '' }}
          --name {{ inventory_hostname | quote }} --listen {{ quorumd_listen | quote }}
          --advertise {{ quorumd_advertise | quote }}
        stdin: "{{ (quorumd_token.stdout | from_json).token }}"
      changed_when: true
      no_log: true
  rescue:
    # no_log hides the error too. Neither command prints the token to stderr.
    - name: Report why the host could not join
      ansible.builtin.fail:
        msg: "{{ ansible_failed_result.stderr | default(ansible_failed_result.msg) }}"
