# shellcheck shell=bash
# The functions for the rows of least_rights.txt. least_rights.rs runs each row as root, in new
# network, mount and PID namespaces with an empty /run. Paths and ports are private to the row.
set -Eeuo pipefail
exec >&2
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR
trap 'tail -n 8 /run/*.log' EXIT

# The restricted user, which no host has.
uid=4100
as_user=(setpriv --reuid="$uid" --regid="$uid" --clear-groups)

# Starts the node n1 with an access rule for $RIGHTS, and enters a directory of the user.
set_up() {
    ip link set lo up
    umask 022

    # The user may have no access to the build directory.
    mkdir /run/bin
    touch /run/bin/quorumctl
    mount --bind "$CTL" /run/bin/quorumctl
    write_stand_ins
    export PATH=/run/bin:$PATH QUORUMD_SOCKET=/run/n1/socket

    install -d -o "$uid" -g "$uid" /run/home /run/home/{in,out,state}
    cd /run/home

    create_node 1 init
    if [ "$RIGHTS" = none ]; then
        echo 'access: {}'
    else
        echo "access: {tested: {uid: $uid, $RIGHTS}}"
    fi >>/run/n1/etc/quorumd.yaml
    start_node 1
    eventually is_ready 1
    eventually "root ca status | has 'key held by: n1'"
}

# A unit is active while the file `active` exists.
write_stand_ins() {
    cat >/run/bin/systemctl <<'END'
#!/bin/sh
case $1 in
start) touch /run/home/active ;;
stop | kill) rm -f /run/home/active ;;
show)
    if [ -e /run/home/active ]; then state=active; else state=inactive; fi
    printf '%s\n' Id=app.service LoadState=loaded "ActiveState=$state" Job= Result=success
    ;;
esac
END
    echo '#!/bin/sh' >/run/bin/journalctl
    chmod +x /run/bin/{systemctl,journalctl}
}

# create_node NUMBER init|join ...
create_node() {
    local home=/run/n$1
    mkdir -p "$home"
    "$DAEMON" "${@:2}" --name "n$1" --listen "127.0.0.$1:7400" --user root \
        --config-dir "$home/etc" --data-dir "$home/data" --socket "$home/socket" >/dev/null
    sed -i '/^socket:/s/}$/, mode: "0666"}/' "$home/etc/quorumd.yaml"

    # A busy machine must not cause an election.
    echo 'raft: {election_timeout: 10s, heartbeat_interval: 100ms}' >>"$home/etc/quorumd.yaml"
}

start_node() {
    "$DAEMON" run --config "/run/n$1/etc/quorumd.yaml" &>>"/run/n$1.log" &
}

# `status --wait` would also wait for a new cluster's split-brain check, which only locks need.
is_ready() { root --socket "/run/n$1/socket" status -o json | has '"ready": ?true'; }

# Adds the learner n2. `stop` ends its daemon.
join_n2() {
    quorumctl token create --role learner | create_node 2 join --token-file -
    start_node 2
    eventually is_ready 2
}

# Run quorumctl as the restricted user or as root.
user() {
    echo "+ quorumctl $*" >&2
    "${as_user[@]}" quorumctl "$@"
}
root() { quorumctl "$@"; }

# Makes a file the user's own, as if the user's shell had created it.
give() { touch "$1" && chown "$uid" "$1"; }

# Run quorumctl in the background. `printed` shows the output of the user's command.
user_starts() {
    echo "+ quorumctl $* &"
    : >/run/user.log
    give /run/user.log
    "${as_user[@]}" quorumctl "$@" &>>/run/user.log &
}
root_starts() { quorumctl "$@" &>>/run/root.log & }
printed() { cat /run/user.log; }

# Ends the process that was started last, with SIGTERM or the given signal.
stop() {
    kill -s "${1:-TERM}" $!
    wait $! || true
}

# has PATTERN, lacks PATTERN: check whether a line of the input matches.
has() {
    local text
    text=$(cat)
    grep -qE -- "$1" <<<"$text" || fail "expected /$1/ in: $text"
}
lacks() {
    local text
    text=$(cat)
    ! grep -qE -- "$1" <<<"$text" || fail "did not expect /$1/ in: $text"
}

# exits STATUS COMMAND...: checks the exit status, and prints both outputs of the command.
exits() {
    local status=0
    "${@:2}" 2>&1 || status=$?
    [ "$status" = "$1" ] || fail "expected exit status $1, not $status: ${*:2}"
}

# eventually CONDITION: waits until this shell code succeeds.
eventually() {
    local deadline=$((SECONDS + WAIT_SECONDS))
    until eval "$*" &>/run/condition; do
        ((SECONDS < deadline)) || fail "timed out waiting for: $*: $(</run/condition)"
        sleep 0.05
    done
}

fail() {
    echo "$1" >&2
    return 1
}

# field NAME: prints the first value of this field in the JSON input.
field() { grep -oE "\"$1\": ?\"?[^\",}]+" | sed -nE '1s/^[^:]*: ?"?//p'; }

# files_config LINE...: writes files.yaml.
files_config() {
    printf '%s\n' 'files_directories: [/run/home/out]' 'state_directory: state' "$@" >files.yaml
}

# publish_config [SETTING]: writes a files.yaml that publishes the directory `in` under certs/.
publish_config() {
    files_config "publish: {certs: {directory: /run/home/in, prefix: certs/, ${1-}}}"
}

# Runs the service `web` on n1 as root.
root_runs_web() {
    add_interfaces
    echo '{address: 10.0.0.101, interface: eth0, ttl: 1h}' >web.yaml
    root_starts service web --config web.yaml
    eventually "root services | has 'web +service +running +n1'"
}

# Adds the interfaces eth0 and eth1.
add_interfaces() {
    ip link add name eth0 up type veth peer name eth1
    ip link set eth1 up
    eventually "ip link show eth0 | has 'state UP'"
}

# Adds the interfaces, and gives the user the capabilities that virtual IPs need.
allow_virtual_ips() {
    add_interfaces
    as_user+=("--inh-caps=+net_admin,+net_raw" "--ambient-caps=+net_admin,+net_raw")
}
