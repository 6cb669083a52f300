# quorumd.yaml: the configuration of one node, here web1 in a cluster of three hosts.
#
# The same file works on all three hosts: only `name` differs. Write times as "250ms", "10s", "1m"
# or "2h". Write sizes as a number of bytes, or as "64KiB", "64MiB" or "1GiB". Relative paths begin
# at the directory of this file.
#
# `quorumd check --config FILE` reports all errors without starting anything.
#
# A running daemon reads the file again when it changes. `access`, `agents.rules`, `bootstrap`,
# `ca`, `limits`, `log.level`, `tls`, `http.token_file`, `metrics.elections` and `shutdown_grace`
# take effect at once. If another setting has changed, except `members`, the daemon refuses the file
# and needs a restart.
#
# A line that begins with "#key:" shows a default: removing the "#" changes nothing. A line that
# begins with "##key:" is an example of a setting that is off by default.

# The name of the cluster. Certificates contain it, so that nodes of other clusters are refused.
# Required. 1 to 63 letters, digits, "-", "_" or ".". It can never change.
cluster: prod

# The name of this node, which must be in `members`. Its certificate contains this name. Required.
# The same characters as in `cluster`.
name: web1

# The members when the cluster starts for the first time, with their addresses. Required, and the
# same on every node. An address is "IP:port", "[IPv6]:port" or "host:port", as the other members
# reach it. Use one, three or five voters; nine is the maximum. A learner receives all data and
# serves its host, but does not vote. After the first start the cluster itself keeps the list of
# members, and this one only supplies further addresses to dial. Correct them if hosts move.
# A new cluster begins when you run `quorumctl bootstrap` on one of the voters.
members:
  web1: "10.0.0.1:7400"
  web2: "10.0.0.2:7400"
  web3: {address: "10.0.0.3:7400", role: voter}   # the long form; role is voter or learner

# A declared cluster has `voters`, `secret_file` and `bootstrap` instead of `cluster`, `members`,
# `tls` and `ca`. Its learners have `token_file` and `advertise`. cluster/quorumd.yaml explains them.

# The address at which this node listens for the other members: "IP:port", or ":port" for all
# interfaces. Default: its own address in `members`, or all interfaces if that is the name of a
# host.
#listen: "10.0.0.1:7400"

# PEM files for mutual TLS between the members. The certificate contains the cluster and the node as
# spiffe://<cluster>/node/<name>. The CA in `ca` must sign the certificates of all members, and
# nothing else.
tls:
  #cert: /etc/quorumd/tls/node.crt
  #key: /etc/quorumd/tls/node.key
  #ca: /etc/quorumd/tls/ca.crt
  # "auto": the daemon renews its certificate itself. Certificate and key must be in one file, as
  # `quorumd init` and `quorumd join` write them. A change takes effect at the next start.
  #renew: "off"

# Only for voters that have the CA key. They sign the certificates of new hosts, and renew those of
# members. `dir` contains ca.pem and ca.key.
##ca:
  ##dir: /etc/quorumd/ca
  ##certificate_life: "2160h"

# The directory for the log and the state. It is created with mode 0700 if it does not exist. Never
# copy it to another node, and never start two daemons with the same one: both are refused.
#data_dir: /var/lib/quorumd

# The unix socket for the programs of this host.
socket:
  # Shorter than 108 bytes. The directory is created with mode 0755 if it does not exist.
  #path: /run/quorumd/quorumd.sock
  # File mode, octal, in quotes. Only users who may write to the socket can connect. `access`
  # decides what they may do.
  #mode: "0660"
  # The group of the socket, by name or number. Default: the group of the daemon.
  ##group: quorumd

# A loopback TCP port for programs that cannot use a unix socket. Off by default.
http:
  ##listen: "127.0.0.1:7401"
  # user: the kernel identifies the caller's user, and `access` decides what that user may do.
  # token: callers must send "Authorization: Bearer <the content of token_file>".
  #auth: token
  # Required with `auth: token`, and an error with `auth: user`. Every program with the token is an
  # administrator, so the file must have mode 0600.
  ##token_file: /etc/quorumd/http.token

# The etcd-compatible API, on a loopback port, for programs such as Patroni. Off by default.
# `access` decides what the user of such a program may do.
etcd:
  ##listen: "127.0.0.1:2379"

# A port on which everybody may read the metrics for Prometheus. Off by default. Use an address that
# only your monitoring and your load balancers can reach.
metrics:
  ##listen: "10.0.0.1:7402"
  # Elections for which the port also serves GET /v1/lead/NAME: 200 if this host has the leader,
  # and otherwise 503. Up to 256 exact names.
  ##elections: [billing, service/db]

# Settings of consensus. Use the same ones on all members. Increase the times for slow disks or
# distant hosts.
raft:
  # A voter that has no leader campaigns after this time, or after up to half as long again. 100ms
  # to 60s. The default is at least four times `heartbeat_interval`.
  #election_timeout: "625ms"
  # Time between two heartbeats of the leader. 10ms to 20s, at most a third of `election_timeout`.
  #heartbeat_interval: "100ms"
  # Number of log entries that are kept for members that lag, in memory and on disk. A member that
  # needs older entries gets the whole state instead. 10 to 100000000.
  #retained_entries: 100000
  # Size of these entries. The limit that is reached first counts. 64KiB to 16GiB.
  #retained_bytes: "64MiB"
  # Bytes per second that a leader sends to members that need the whole state, for all of them
  # together. 64KiB to 16GiB.
  #snapshot_rate: "32MiB"
  # Makes this host a witness: it votes, but leads only while no other voter can.
  #witness: false

# Old revisions that are kept, for watches that resume and for reads of the past. The limit that is
# reached first counts.
history:
  # Number of revisions. 1 to 10000000.
  #revisions: 10000
  # Size of their keys and values, in memory. 1MiB to 16GiB.
  #bytes: "64MiB"
  # Age of the revisions, by the leader's clock. 1s to 8760h. Default: no limit.
  ##age: "24h"

# The maximum size of the store.
quota:
  # Size of keys, values and history above which writes are refused (507 quota_exceeded). Reads,
  # deletes and compaction still work. The store is in memory, so choose much less than the memory
  # of the host. 1MiB to 64GiB.
  #store_bytes: "1GiB"

# Limits for the callers of this node. Larger requests are refused with 413 too_large, and too many
# with 429 too_many_requests.
limits:
  # Longest key. Up to 4KiB.
  #key_bytes: "4KiB"
  # Longest value. Up to 1MiB.
  #value_bytes: "1MiB"
  # Longest request body, not below value_bytes. Up to 1536KiB.
  #request_bytes: "1536KiB"
  # Maximum number of operations in one transaction. Up to 1000; at most 128 on the etcd-compatible
  # API.
  #txn_operations: 1000
  # Maximum number of connections. One user can have half of them. Watches, lock waits and lease
  # streams can use three quarters. Up to 65536; each connection needs two file descriptors.
  #connections: 8192

# The disk under `data_dir`.
disk:
  # If less space than this is free, writes are refused (503 unavailable). Reads still work, and
  # writes work again when there is enough space. Up to 1TiB; 0 turns this off.
  #reserve_bytes: "64MiB"

# The log. It never contains values or tokens.
log:
  # error, warn, info, debug or trace. The environment variable QUORUMD_LOG overrides this. It
  # accepts directives such as "info,quorumd::raft=debug".
  #level: info
  # auto: the journal under systemd, otherwise text. text or json: the error stream. journald:
  # always the journal.
  #format: auto

# What callers may do through the local socket. root and the user of the daemon may always do
# everything.
#
# Without this section, members of the group `quorumd` and of the socket's group may do everything
# except administer the cluster. With this section, these groups lose those rights, and only what a
# rule allows is allowed: see docs/reference/configuration.md.
##access:
  # Each rule has a name, which errors mention. These keys select the callers, and all of them must
  # match: user, uid, uids, group, gid, unit, cgroup. The other keys contain the names that the
  # callers may use. A `*` at the end of a name matches any suffix.
  ##web: {uids: "1000-1999", unit: "web-*.service", read: ["config/*"], write: ["web/*"]}
  ##backup: {uid: 34, lock: ["nightly-backup"], campaign: ["backup"]}
  # Optional limits on the leases of each user, and on the size of all keys that match `write`.
  ##team: {uid: 5001, write: ["team/*"], max_leases: 1000, max_bytes: 64MiB}
  ##operators: {gid: 27, admin: true}

# The port for `quorumd agent`, and the rights of each token. Off by default.
##agents:
  ##listen: ":7403"
  ##rules:
    ##shop:
      # What `quorumd agent-token` prints. Deleting a key revokes its token.
      ##keys: ["AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"]
      # read, write, lock and campaign, as in `access`.
      ##lock: ["shop/*"]
      # The default limits on each member: agents, open requests, and requests per second.
      ##max_connections: 1000
      ##max_streams: 5000
      ##max_rate: 2000
      # The default limits in the whole cluster.
      ##max_leases: 5000
      ##max_bytes: 16MiB

# The maximum time to stop after SIGTERM: to finish pending requests and to close streams. 0s to
# 10m.
#shutdown_grace: "10s"
