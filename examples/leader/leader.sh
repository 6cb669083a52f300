#!/usr/bin/env bash
# Leader election with curl 7.76 or newer. Start several copies, and only one works at a time.
#
#   QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock bash examples/leader/leader.sh
set -u
socket=${QUORUMD_SOCKET:-/run/quorumd/quorumd.sock}

# Each curl is a new process, so the script needs an id. A PID is not unique among containers.
id=$(</proc/sys/kernel/random/uuid)

request() { # METHOD PATH
    curl -s --fail-with-body --max-time 5 --noproxy '*' --unix-socket "$socket" \
        -X "$1" "http://q$2"
}

reason() { # BODY
    local detail='"detail":"(([^"\\]|\\.)*)"'
    if [[ $1 =~ $detail ]]; then echo "${BASH_REMATCH[1]}"; else echo "no response from $socket"; fi
}

# $SECONDS would jump when the system time is set.
monotonic_ms() {
    read -r uptime _ </proc/uptime
    echo $((10#${uptime/./} * 10))
}

# Your work goes here. Finish before the deadline, and send the token with each database write.
work() { # DEADLINE TOKEN
    echo "$(date +%s%3N) leading with token $2 for $(($1 - $(monotonic_ms))) ms"
}

stopping=false
trap stopping=true TERM INT

# Never send pid from a shell: its commands keep running after it is killed.
path="/v1/lead/billing?for=5s&id=$id"
reported=
until $stopping; do
    deadline=$(($(monotonic_ms) + 5000)) # Read the clock before the request.
    if body=$(request POST "$path") && [[ $body =~ \"token\":([0-9]+) ]]; then
        reported=
        work "$deadline" "${BASH_REMATCH[1]}"
    else
        state="standing by: $(reason "$body")"
        [[ $body != *'"status":409'* ]] || state="standing by"
        [[ $state = "$reported" ]] || echo "$state"
        reported=$state
    fi
    sleep 1
done

# Without this request, the exit would count as a crash.
body=$(request DELETE "$path") || echo "cannot resign: $(reason "$body")"
