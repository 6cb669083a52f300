# The configuration of Patroni on the host web1 with the address 10.0.0.1.

scope: main
name: web1

# The quorumd on this host. The address is the same on all hosts.
etcd3:
  host: 127.0.0.1:2379

restapi:
  listen: 10.0.0.1:8008
  connect_address: 10.0.0.1:8008

bootstrap:
  dcs:
    # A failed primary is replaced after this many seconds.
    ttl: 20
    loop_wait: 5
    retry_timeout: 5
    # A write is acknowledged after a replica has it too.
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
  initdb:
    - encoding: UTF8
    - data-checksums

postgresql:
  # Listen on all addresses, because the primary's virtual IP comes and goes.
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.1:5432
  data_dir: /var/lib/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
  pg_hba:
    - local all all peer
    - host all,replication all samehost scram-sha-256
    - host all all 10.0.0.0/24 scram-sha-256
    - host replication replicator 10.0.0.0/24 scram-sha-256
  authentication:
    superuser: {username: postgres, password: change-this}
    replication: {username: replicator, password: change-this-too}
