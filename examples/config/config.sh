#!/usr/bin/env bash
# Live configuration with jq and curl 7.76 or newer. Prints all keys below app/ as they change.
#
#   QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock bash examples/config/config.sh
set -u
socket=${QUORUMD_SOCKET:-/run/quorumd/quorumd.sock}

get() {
    curl -sS --fail-with-body --max-time 70 --noproxy '*' --unix-socket "$socket" "http://q$1"
}

position='wait_after=0&epoch=0'
while true; do
    if state=$(get "/v1/kv?prefix=app/&$position&timeout=50s"); then
        position=$(jq -r '"wait_after=\(.revision)&epoch=\(.epoch)"' <<<"$state") || exit
        echo "configuration: $(jq -c '.keys | from_entries' <<<"$state")"
    else
        echo "keeping the last values: $state"
        sleep 1
    fi
done
