# /etc/quorumd/quorumd.yaml, the same on all voters. ../quorumd.yaml shows the other settings, but
# leave out its `cluster`, `members`, `tls` and `ca`. `name` defaults to the host name.

# Each voter is NAME, which is reached at NAME:7400, or NAME=HOST:PORT.
voters: [q1, q2, q3]

# The file from `quorumd secret`. Only the daemon's user should be able to read it.
secret_file: cluster.secret

# Switch this on after the first start. Voters that start without their data then wait for the
# cluster, instead of forming an empty one. With `restore`, they form a cluster that waits for a
# backup. Default: auto.
##bootstrap: never

# A learner has this instead of the settings above: the output of `quorumctl token create`.
##token_file: join.token

# The address at which voters reach a learner. Default: the IP address from which it reaches them.
##advertise: "10.0.1.1:7400"
