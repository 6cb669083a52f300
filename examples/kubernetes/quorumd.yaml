# Add these lines to /etc/quorumd/quorumd.yaml.

# The etcd-compatible API for the programs on this host.
etcd: {listen: "127.0.0.1:2379"}

# The apiserver runs as the user kube, and keeps its objects under /registry/.
access:
  kubernetes: {user: kube, read: ["/registry/*"], write: ["/registry/*"]}
  # With a first `access` section, the group quorumd loses its rights. If applications rely on that
  # group, enable this rule with their prefixes. "*" would include the keys under /registry/.
  #apps: {group: quorumd, read: ["app/*"], write: ["app/*"], lock: ["*"], campaign: ["*"]}

# All pages of a list are read at the revision of the first. Kubernetes expects that revision to
# stay for five minutes, which these limits allow up to 300 writes of 2 KiB per second.
history: {revisions: 100000, bytes: "256MiB"}
