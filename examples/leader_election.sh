#!/usr/bin/env bash
# Several copies of a worker run, and only one works. hold.bash, beside this file, has the requests.
#
#   leader_election.sh reports alice ./worker
#
# quorumctl does the same, and also stops processes that have left the worker's process group:
#
#   quorumctl elect reports --value alice --restart -- ./worker
#
# The command gets a fencing token in QUORUMD_TOKEN. It should register the token with its database
# before it reads, and send it with each write: docs/guarantees.md#fencing-tokens. If the database
# refuses the token, the command should exit: it is then started again with a new one.
set -u
. "$(dirname "$(readlink -f "$0")")/hold.bash" || exit
: "${3:?usage: leader_election.sh ELECTION NAME COMMAND…}"
fields=\"value\":$(printf %s "$2" | jq -Rs .)

while :; do
    hold elections "$1" "$fields" "${@:3}"
    echo "$2 does not lead, tries again"
    sleep 1
done
