# Add these lines to /etc/quorumd/quorumd.yaml.

# The etcd-compatible API for the programs on this host.
etcd: {listen: "127.0.0.1:2379"}

# Patroni runs as the user postgres, and keeps its keys under /service/.
access:
  patroni: {user: postgres, read: ["/service/*"], write: ["/service/*"]}
