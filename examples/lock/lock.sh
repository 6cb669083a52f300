#!/usr/bin/env bash
# A lock with jq and curl 7.76 or newer. Start several copies, and they take turns.
#
#   QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock bash examples/lock/lock.sh
set -u
socket=${QUORUMD_SOCKET:-/run/quorumd/quorumd.sock}

call() { # METHOD PATH
    curl -sS --fail-with-body --max-time 30 --noproxy '*' --unix-socket "$socket" \
        -X "$1" "http://q$2"
}

# $SECONDS would jump when the system time is set.
monotonic_ms() {
    read -r uptime _ </proc/uptime
    echo $((10#${uptime/./} * 10))
}

# Your work goes here. Finish before the deadline, and send the token with each database write.
work() { # DEADLINE TOKEN
    echo "$(date +%s%3N) locked with token $2 for $(($1 - $(monotonic_ms))) ms"
}

# Never send pid from a shell: its commands keep running after it is killed.
sent=$(monotonic_ms) # Read the clock before the request.
if ! lock=$(call POST '/v1/locks/order-17?for=5s&wait=20s'); then
    echo "not locked: $lock" >&2
    exit 1
fi
read -r token until_ms < <(jq -r '"\(.token) \(.until_ms)"' <<<"$lock") || exit
work $((sent + until_ms)) "$token"
status=$?
call DELETE "/v1/locks/order-17?token=$token" >/dev/null # If this fails, the lock ends by itself.
exit "$status"
