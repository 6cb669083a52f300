# Runs a command while a lock or an election is held. Source this file, as lock_with_curl.sh does.
# Needs bash 5.1, curl 7.76, jq and setpriv (util-linux). For work in steps, see leader/leader.sh.
#
# QUORUMD_SOCKET names the daemon's socket. TTL is the time to live of the lease in seconds. The
# command continues while the daemon is away for up to a third of it. It runs in the background, so
# it gets the standard input of the script only if that is no terminal.
# shellcheck shell=bash disable=SC2154 # `field` assigns variables by name.

socket=${QUORUMD_SOCKET:-/run/quorumd/quorumd.sock}
ttl=${TTL:-10}
[[ $ttl =~ ^[1-9][0-9]*$ ]] || { echo "TTL=$ttl is no number of seconds, such as 10" >&2 && exit 2; }
# A tenth of TTL is the time between two renewals, and between SIGTERM and SIGKILL.
tenth=$((ttl / 10)).$((ttl % 10)) tenth_ms=$((ttl * 100))
curl=(curl --silent --fail-with-body --path-as-is --noproxy '*' --unix-socket "$socket")
lease='' stream='' command='' watcher='' consistency=local

ask() { # METHOD PATH [OPTION…]
    "${curl[@]}" --max-time "$(((ttl + 2) / 3))" -X "$1" "http://quorumd/v1/$2" "${@:3}"
}

# Sets `now` to the milliseconds since the host booted, which also count while it sleeps.
read_clock() {
    read -r now _ </proc/uptime
    now=$((10#${now/./} * 10))
}

# Sets the variable NAME to the first field of this name, a number or a word. jq is too slow for
# this on a busy host. Text cannot look like a field, because its quotes are escaped.
field() { # NAME JSON
    [[ $2 =~ \"$1\":\"?([a-z0-9_]+) ]] && printf -v "$1" %s "${BASH_REMATCH[1]}"
}

# Renews the lease, and sets `until` to the lease deadline. Fails if the command must stop. If the
# daemon does not respond, its last response remains valid.
renew() {
    local answer valid_for_ms code limit
    read_clock # The answer may be old when it is read, so its time counts from here.
    # The two requests share all the time that is not needed to stop the command.
    limit=$((until > now + 5 * tenth_ms ? (until - now - 3 * tenth_ms) / 2 : tenth_ms))
    printf -v limit %d.%03d $((limit / 1000)) $((limit % 1000))
    # A local read does not wait until this host has received the writes of other clients.
    if answer=$(ask POST "leases/$lease/keepalive" --max-time "$limit" --fail-early \
        --next "${curl[@]:1}" --max-time "$limit" \
        "http://quorumd/v1/leases/$lease?consistency=$consistency"); then
        # The only key of the lease is its queue entry, which is gone if somebody has released the
        # token.
        [[ $answer == *'"key":'* ]] || return 1
        # NTP may slow this host's clock down by a tenth. The spare time below covers that for TTL,
        # but not for the longer time that a daemon grants before its restart.
        field valid_for_ms "$answer" &&
            until=$((now + (valid_for_ms > ttl * 1000 ? valid_for_ms * 15 / 16 : valid_for_ms)))
    elif field code "$answer" && [ "$code" = lease_not_found ]; then
        return 1
    elif [ "${code-}" = invalid_request ]; then
        consistency=linearizable # An agent offers no local reads.
    fi
    read_clock
    # Enough time for a pause, two more requests and stopping the command, and a tenth to spare.
    ((until - now > 5 * tenth_ms))
}

# Waits in the queue, and sets `token`.
wait_for_turn() { # FIELDS
    local line last='' state code position
    exec 3< <(exec "${curl[@]}" --no-buffer "http://quorumd/v1/$path" \
        -H 'Accept: application/x-ndjson' -d "{\"lease\": \"$lease\", $1}")
    stream=$!
    while IFS= read -r -t "$ttl" line <&3; do
        if [ "$line" != "$last" ] && field state "$line"; then
            case $state in
            held | leader | at_risk) field token "$line" && return 0 ;;
            waiting) field position "$line" && echo "waiting, position $position" >&2 ;;
            error)
                field code "$line" && [ "$code" = lock_held ] &&
                    echo "the lock was not free in time" >&2 && return 4
                ;;
            esac
        fi
        last=$line
        ask POST "leases/$lease/keepalive" >/dev/null # `waiting` arrives three times within TTL.
    done
    echo "no place in the queue; the daemon's last message: ${last:-none}" >&2
    return 5
}

# Stops the process group of the command, and only then ends the lease, which admits the next
# waiter.
let_go() {
    [ -z "$stream" ] || kill "$stream"
    if [ -n "$command" ] && kill -TERM -- "-$command"; then
        read_clock
        local end=$((now + tenth_ms))
        while kill -0 -- "-$command" && read_clock && ((now < end)); do sleep 0.05; done
        kill -KILL -- "-$command"
    fi
    [ -z "$lease" ] || ask DELETE "leases/$lease" >/dev/null
    lease='' stream='' command=''
} 2>/dev/null

# Renews the lease in a process of its own, which continues if the script is stopped or killed.
watch() {
    local status=0
    while sleep "$tenth" && kill -0 $$ && kill -0 "$command"; do
        renew || { status=7 && break; }
    done
    trap '' TERM
    let_go
    return "$status"
}

run() { # COMMAND…
    # The queue entry belongs to the lease, so the stream is no longer needed.
    kill "$stream" 2>/dev/null
    stream='' until=0
    local attempts=5
    until renew; do
        ((--attempts)) || { echo "the lease could not be renewed" >&2 && return 5; }
        sleep "$tenth"
    done
    [ ! -t 0 ] || exec </dev/null
    set -m # Each job gets a process group of its own.
    QUORUMD_TOKEN=$token setpriv --pdeathsig KILL -- "$@" <&0 3<&- &
    command=$!
    watch &>/dev/null &
    watcher=$!
    set +m
    local started=$command
    {
        wait -n "$command" "$watcher"
        kill -- "-$watcher"
        let_go
        wait "$watcher"
    } 2>/dev/null
    [ $? = 7 ] && echo "the hold was lost, and the command has been stopped" >&2 && return 7
    wait "$started" 2>/dev/null
}

# Returns the status of the command. 4: the wait has timed out. 5: the daemon has refused a request
# or did not respond, and the command did not run. 7: the lock was lost while the command ran.
hold() { # locks|elections NAME FIELDS COMMAND…
    local granted status
    path=$1/$(printf %s "$2" | jq -Rrs @uri)
    granted=$(ask POST leases --max-time "$ttl" -d "{\"ttl\": \"${ttl}s\"}") ||
        { echo "${granted:-no daemon answers at $socket}" >&2 && return 5; }
    field lease "$granted"
    wait_for_turn "$3" && QUORUMD_NAME=$2 run "${@:4}"
    status=$?
    let_go
    return "$status"
}

trap let_go EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
