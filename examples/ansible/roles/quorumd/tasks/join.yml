# Creates the node of a new or reinstalled host, in the cluster of the running voters.

- name: Query the other voters
  ansible.builtin.import_tasks: others.yml

- name: Check that another voter runs
  ansible.builtin.assert:
    that: quorumd_running | length > 0
    fail_msg: >-
      {{ inventory_hostname }} cannot join, because no other voter responds. Start the voters, and
      run the playbook again. If they have all lost their data, restore a backup: see
      docs/operations/recovery.md. To start a new, empty cluster, run bootstrap.yml.
    quiet: true

- name: Check that the voters are in one cluster, which has a quorum
  ansible.builtin.assert:
    that:
      - quorumd_statuses.values() | map(attribute='cluster_id') | reject('eq', '0') | select | unique | length == 1
      - quorumd_ready_voters | length > 0
    fail_msg: >-
      {{ inventory_hostname }} cannot join, because the running voters have no quorum or are in
      different clusters: run `quorumctl doctor` on {{ quorumd_statuses | join(', ') }}.
    quiet: true

- name: Read the configuration of the running voters
  ansible.builtin.slurp:
    src: /etc/quorumd/quorumd.yaml
  delegate_to: "{{ item }}"
  loop: "{{ quorumd_ready_voters if inventory_hostname in quorumd_voters else [] }}"
  register: quorumd_other_files

- name: Give a voter the secret if another voter has it
  ansible.builtin.set_fact:
    quorumd_gets_secret: >-
      {{ quorumd_other_files.results | default([]) | map(attribute='content') | map('b64decode')
      | map('from_yaml') | selectattr('secret_file', 'defined') | list | length > 0 }}

- name: Join with the secret
  when: quorumd_gets_secret | bool
  block:
    - name: Copy the secret
      ansible.builtin.include_tasks: secret.yml
      vars:
        quorumd_secret_file: cluster.secret
        quorumd_secret_sources: "{{ quorumd_ready_voters }}"

    - name: Configure the voter
      ansible.builtin.include_tasks: configure.yml
      vars:
        quorumd_host: "{{ inventory_hostname }}"
        quorumd_text: "{{ lookup('template', 'voter.yaml.j2') }}"
        quorumd_peers: >-
          {{ quorumd_statuses[quorumd_ready_voters[0]].members | selectattr('role', 'eq', 'voter')
          | rejectattr('name', 'eq', inventory_hostname) | list
          | items2dict(key_name='name', value_name='address') | dictsort | map('join', '=') | list }}

- name: Join with a token
  when: not quorumd_gets_secret | bool
  vars:
    role: "{{ 'voter' if inventory_hostname in quorumd_voters else 'learner' }}"
  block:
    # --replace also admits a new name, and a host whose earlier join was interrupted.
    - name: Create a token for this host
      ansible.builtin.command: >-
        quorumctl token create --role {{ role }} --replace {{ inventory_hostname | quote }}
        --ttl 10m --output json
      delegate_to: "{{ quorumd_ready_voters[0] }}"
      register: quorumd_token
      changed_when: true
      no_log: true

    # `join` refuses a wrong option without reading the token. `cat` reads it in any case, so that
    # Ansible reports that error instead of a broken pipe.
    - name: Join the cluster
      ansible.builtin.shell:
        cmd: >-
          cat | quorumd join --token-file - {{ '--voter' if role == 'voter' else '' }}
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
