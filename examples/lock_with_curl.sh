#!/usr/bin/env bash
# Runs a command while it holds a lock. hold.bash, beside this file, has the requests.
#
#   lock_with_curl.sh nightly-backup ./backup.sh
#
# quorumctl does the same, and also stops processes that have left the command's process group:
#
#   quorumctl lock nightly-backup --wait 60s -- ./backup.sh
#
# Exit status: that of the command. 4: the lock was not free within 60 s. 5: the daemon refused a
# request or did not respond. 7: the lock was lost while the command ran.
#
# The command gets a fencing token in QUORUMD_TOKEN. It should register the token with its database
# before it reads, and send it with each write: docs/reference/guarantees.md#fencing-tokens.
set -u
. "$(dirname "$(readlink -f "$0")")/hold.bash" || exit
: "${2:?usage: lock_with_curl.sh NAME COMMAND…}"

hold locks "$1" '"wait": "60s"' "${@:2}"
