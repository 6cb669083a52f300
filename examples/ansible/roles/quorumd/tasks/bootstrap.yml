# Bootstraps a cluster, but only with proof that there is none: two clusters would both run every
# service. A host that does not respond proves nothing.

- name: Look for the configuration, certificates or data of a node on every host
  ansible.builtin.shell: >-
    for file in /etc/quorumd/quorumd.yaml /etc/quorumd/tls/* /etc/quorumd/ca/* /var/lib/quorumd/raft.log;
    do if [ -e "$file" ]; then echo "has $file"; exit; fi; done; echo empty
  delegate_to: "{{ item }}"
  loop: "{{ quorumd_voters + quorumd_learners }}"
  register: quorumd_traces
  ignore_unreachable: true
  changed_when: false
  check_mode: false

- name: Check that no cluster exists
  ansible.builtin.assert:
    that: quorumd_traces.results | map(attribute='stdout', default='') | unique == ['empty']
    fail_msg: >-
      No cluster was started, because one may exist:
      {% for host in quorumd_traces.results if host.stdout | default('') != 'empty' -%}
      {{ host.item }} {{ host.stdout | default('is unreachable') }}{{ '.' if loop.last else ',' }}
      {% endfor -%}
      For an existing cluster, run playbook.yml. If its data is lost, see docs/operations/recovery.md.
    quiet: true

- name: Install the package
  ansible.builtin.import_tasks: package.yml

- name: Bootstrap the cluster with a CA key that only some voters get
  ansible.builtin.command: >-
    quorumd init --cluster {{ quorumd_cluster | quote }} --name {{ inventory_hostname | quote }}
    --listen {{ quorumd_listen | quote }} --advertise {{ quorumd_advertise | quote }}
  changed_when: true
  when: quorumd_ca_hosts is defined and not ansible_check_mode

# The first voter lists only itself, so that it is ready before the play turns to the next host.
- name: Bootstrap the cluster with a secret
  when: quorumd_ca_hosts is undefined and not ansible_check_mode
  block:
    - name: Create the secret
      ansible.builtin.shell: |
        set -e
        file=/etc/quorumd/cluster.secret
        rm -f $file.new
        quorumd secret --cluster {{ quorumd_cluster | quote }} $file.new
        chown quorumd $file.new
        mv $file.new $file
      changed_when: true

    - name: Configure the first voter
      ansible.builtin.include_tasks: configure.yml
      vars:
        quorumd_host: "{{ inventory_hostname }}"
        quorumd_text: "{{ lookup('template', 'voter.yaml.j2') }}"
        quorumd_peers: []

# playbook.yml begins with the other voters, which join through this one.
- name: Start the cluster
  when: not ansible_check_mode
  block:
    - name: Start the daemon
      ansible.builtin.systemd:
        name: quorumd.service
        enabled: true
        state: started

    - name: Begin with an empty store, as `quorumd init` does
      ansible.builtin.command: quorumctl bootstrap
      changed_when: true
      when: quorumd_ca_hosts is undefined

    - name: Wait until the node is ready
      ansible.builtin.command: quorumctl status --wait {{ quorumd_wait_seconds }}s
      changed_when: false
