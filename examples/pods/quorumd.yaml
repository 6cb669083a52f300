# The voters' configuration. The keys in the rules are fingerprints, which are not secret.
voters:
  - quorumd-0=quorumd-0.voters.quorumd.svc:7400
  - quorumd-1=quorumd-1.voters.quorumd.svc:7400
  - quorumd-2=quorumd-2.voters.quorumd.svc:7400
secret_file: /run/secrets/quorumd/cluster.secret
quota: {store_bytes: 256MiB} # See docs/guides/kubernetes.md#memory-and-volumes
metrics: {listen: ":7402"}
agents:
  listen: ":7403"
  rules:
