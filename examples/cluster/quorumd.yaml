# /etc/quorumd/quorumd.yaml, the same on all voters. ../quorumd.yaml shows the other settings, but
# leave out its `cluster`, `members`, `tls` and `ca`. `name` defaults to the host name.

# Each voter is NAME, which is reached at NAME:7400, or NAME=HOST:PORT.
voters: [q1, q2, q3]

# The file from `quorumd secret`. Only the daemon's user should be able to read it.
secret_file: cluster.secret

# Voters that are all empty wait for `quorumctl bootstrap` or `quorumctl backup restore`. Only for a
# throw-away cluster, `auto` lets them form an empty one by themselves. Default: never.
##bootstrap: never

# A learner has this instead of the settings above: the output of `quorumctl token create`.
##token_file: join.token

# The address at which voters reach a learner. Default: the IP address from which it reaches them.
##advertise: "10.0.1.1:7400"
