# The package, on the machine that runs Ansible. With both x86-64 and arm64 hosts, set it in the
# inventory for each group of hosts.
quorumd_deb: "{{ playbook_dir }}/quorumd.deb"

quorumd_voters: "{{ groups['quorumd_voters'] }}"
quorumd_learners: "{{ groups['quorumd_learners'] | default([]) }}"

# If this is set, a new cluster uses `quorumd init` and `join` instead of a secret, and only these
# voters get the CA key. In an existing cluster of that kind, the default is a majority.
# quorumd_ca_hosts: [web1, web2]

# These three apply only when a node is created.
quorumd_cluster: main
quorumd_listen: ":7400"
quorumd_advertise: "{{ ansible_host | default(inventory_hostname) }}:7400"

# The services of this host: the content of each service file, by the name of the service.
quorumd_services: {}

# If the rules are set, these two replace the section `agents` on each voter.
# quorumd_agent_rules: {shop: {keys: ["KEY"], read: "shop/*"}}
quorumd_agent_listen: ":7403"

# For a host in the group quorumd_agents: the content of its token file. Keep it in a vault.
quorumd_agent_token: ""

# How long a node may take to catch up, and a service to start or move.
quorumd_wait_seconds: 120
