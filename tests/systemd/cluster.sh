# Sets up the cluster of three machines on which a group runs, and has the probes that all parts use.

MACHINES="web1 web2 web3"
TTL=6
LIFE=1h

property() { inside "$1" systemctl show --value --property="$3" "$2"; }
active() { is active "property $1 '$2' ActiveState"; }
not_active() { is_not active "property $1 '$2' ActiveState"; }
not_mounted() { lacks " $2 " inside "$1" cat /proc/1/mounts; }
ready() { inside "$1" curl -fsS --max-time 2 --unix-socket /run/quorumd/quorumd.sock http://q/readyz; }
journal() { inside "$1" journalctl --no-pager -o cat "${@:2}"; }
on_all() {
    local name
    for name in $MACHINES; do inside "$name" "$@" || return; done
}

# machines_where PATTERN COMMAND...: prints the machines on which a line of the output matches.
# Every machine must respond, unless the test has powered it off.
machines_where() {
    local name response
    for name in $MACHINES; do
        has_power "$name" || continue
        response=$(inside "$name" "${@:2}") || return
        response=$(matches -E -- "$1" <<<"$response") || return
        [ -z "$response" ] || echo "$name"
    done
}

# put_file PATH LINE...: writes a file on all machines. A relative path is that of a unit.
put_file() {
    local name path=$1
    [[ $path == /* ]] || path=/etc/systemd/system/$path
    for name in $MACHINES; do
        printf '%s\n' "${@:2}" | inside "$name" install -D -m 644 /dev/stdin "$path"
    done
}

number() { echo "1${1#web}"; }

# Installs the package and the names of the other hosts.
prepare() {
    local name=$1 other
    for other in $MACHINES; do
        echo "$NET.$(number "$other") $other"
    done | inside "$name" tee -a /etc/hosts >/dev/null
    inside "$name" dpkg -i /shared/quorumd.deb >"$RUN/$name/dpkg" 2>&1 ||
        failed "dpkg on $name: $(cat "$RUN/$name/dpkg")"
}

# Prints the options of `quorumd init` and `quorumd join` for a machine. web3 has another socket.
place() {
    printf '%s\n' --name "$1" --listen :7400 --advertise "$1:7400"
    if [ "$1" = web3 ]; then printf '%s\n' --socket /run/apps/quorumd.sock; fi
}

# Certificates are valid for LIFE until the authority is rotated.
first_node() {
    # shellcheck disable=SC2046
    inside web1 quorumd init --cluster blue --certificate-life "$LIFE" $(place web1) >/dev/null
}

join_cluster() {
    # shellcheck disable=SC2046
    inside web1 quorumctl token create --role voter |
        inside "$1" quorumd join --token-file - --voter $(place "$1") >/dev/null
}
voters() {
    inside web1 curl -fsS --unix-socket /run/quorumd/quorumd.sock http://q/v1/members |
        matches -o '"role":"voter"' | wc -l
}

# web2 has no D-Bus, and web3 has another socket.
differences() {
    inside web2 systemctl mask --quiet --now dbus.socket dbus.service systemd-logind.service
    MACHINES=web3 put_file quorumd.socket.d/path.conf '[Socket]' ListenStream= \
        ListenStream=/run/apps/quorumd.sock Symlinks=/run/quorumd/quorumd.sock
}

# set_up PART...: prepares what these parts start from.
set_up() {
    mkdir -p "$RUN/shared"
    chmod 755 "$RUN" "$RUN/shared"
    cp "$here/worker" "$RUN/shared"
    cp "$PACKAGE" "$RUN/shared/quorumd.deb"
    hub_up

    [[ " $* " != *" renewals "* ]] || LIFE=1min
    # The parts about Ansible and the manual boot and install their own machines.
    case $* in
        ansible_*) prepare_ansible ;;
        manual_* | archive_upgrade) ;;
        released_*) released_cluster ;;
        *) install_cluster ;;
    esac
}

install_cluster() {
    local name
    for name in $MACHINES; do
        boot "$name" "$(number "$name")"
        prepare "$name"
    done
    shown "three machines are booted with $(inside web1 systemctl --version | sed -n 1p), and the package is installed on each"
    for name in $MACHINES; do
        is inactive "property $name quorumd.service ActiveState"
        is disabled "property $name quorumd.service UnitFileState"
    done
    shown "nothing is enabled or started without configuration"
    differences
    for name in $MACHINES; do
        case $name in web1) first_node ;; *) join_cluster "$name" ;; esac
        inside "$name" systemctl enable --quiet --now quorumd.service
        until_so 30 "$name is ready" ready "$name"
    done
    until_so 20 "all three vote" is 3 voters
    shown "quorumd init on web1, quorumd join on web2 and web3: members find each other by host names"
    until_so 5 "systemd shows the status of the daemon" \
        eval "property web1 quorumd.service StatusText | grep -E '(leader|follows).*ready; 2 of 2 peers'"
    shown "STATUS=$(property web1 quorumd.service StatusText)"
    inside web1 systemd-analyze security --threshold=14 --no-pager quorumd.service >/dev/null
    shown "systemd-analyze security accepts the running unit"
}
