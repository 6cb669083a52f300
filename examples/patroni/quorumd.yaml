# Add these lines to /etc/quorumd/quorumd.yaml.

# The etcd-compatible API for the programs on this host.
etcd: {listen: "127.0.0.1:2379"}

# Patroni runs as the user postgres, and keeps its keys under /service/.
access:
  patroni: {user: postgres, read: ["/service/*"], write: ["/service/*"]}
  # With a first `access` section, the group quorumd loses its rights. If applications rely on that
  # group, enable this rule with their prefixes. "*" would include the keys under /service/.
  #apps: {group: quorumd, read: ["app/*"], write: ["app/*"], lock: ["*"], campaign: ["*"]}
