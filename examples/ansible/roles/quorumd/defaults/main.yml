# The package, on the machine that runs Ansible.
quorumd_deb: "{{ playbook_dir }}/quorumd.deb"

quorumd_voters: "{{ groups['quorumd_voters'] }}"
quorumd_learners: "{{ groups['quorumd_learners'] | default([]) }}"

# The voters that get the CA key. By default they are a majority, so that every quorum has the key.
quorumd_ca_hosts: "{{ quorumd_voters[: quorumd_voters | length // 2 + 1] }}"

# These three apply only when a node is created.
quorumd_cluster: main
quorumd_listen: ":7400"
quorumd_advertise: "{{ ansible_host | default(inventory_hostname) }}:7400"

# The services of this host: the content of each service file, by the name of the service.
quorumd_services: {}

# How long a node may take to catch up, and a service to start or move.
quorumd_wait_seconds: 120
