# /etc/quorumd/services/postgres.yaml, the same on all hosts.

addresses: [10.0.0.101/24]
interface: eth0
# Patroni writes the primary's `name` into this key. It must be the name of the host's quorumd node.
follows: {key: /service/main/leader}
