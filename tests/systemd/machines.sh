# Boots temporary machines, each with its own systemd, on one bridge in a network namespace.
# `scenario` sources this file. Needs root, systemd-nspawn, mmdebstrap and ip, but no systemd on the
# host.
#
# All machines share one tree of files, each below its own overlay "$RUN/<name>/root", which survives
# a power cut. The data and the configuration of quorumd are mounts of "$RUN/<name>/lib" and "etc".
# Each machine has its own cgroup in every hierarchy that the host has.

PACKAGES=systemd,systemd-sysv,dbus,iproute2,curl,procps
# For the examples and for benches/failover. Their services are disabled.
PACKAGES+=,nginx,postgresql,patroni,python3-etcd,etcd-server,vip-manager,keepalived
# What an administrator runs beside quorumd.
PACKAGES+=,needrestart,network-manager
# The Debian release of the machines.
# shellcheck source=/dev/null
SUITE=${SUITE:-$(. /etc/os-release && echo "$VERSION_CODENAME")}
TREE=${QUORUMD_TREE:-/var/tmp/quorumd-tree-$SUITE-$(cksum <<<$PACKAGES | cut -d ' ' -f 1)}
NET=10.78.0
# Several runs on one host differ in this part of their names.
ID=${RUN##*.}
HUB=qd-hub-$ID

# Installs the shared tree, unless it exists already.
tree() {
    [ -e "$TREE/.done" ] && return
    rm -rf "$TREE"
    mkdir -p "$(dirname "$TREE")"
    local source
    source=$(awk '/^URIs:/ {print $2; exit}' /etc/apt/sources.list.d/debian.sources)
    mmdebstrap --variant=minbase --mode=root --quiet --include=$PACKAGES \
        --dpkgopt='path-exclude=/usr/share/locale/*' "$SUITE" "$TREE" "$source"
    local unit
    for unit in console-getty apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer \
        fstrim.timer dpkg-db-backup.timer systemd-networkd-wait-online; do
        chroot "$TREE" systemctl mask "$unit" >/dev/null 2>&1 || true
    done
    systemctl --root="$TREE" --quiet disable nginx postgresql patroni etcd vip-manager keepalived \
        NetworkManager systemd-networkd
    # Otherwise all machines would have the name of this host.
    rm -f "$TREE/etc/hostname"
    touch "$TREE/.done"
}

hub_up() {
    ip netns add "$HUB"
    ip -n "$HUB" link add br0 type bridge
    ip -n "$HUB" link set br0 up
}

# boot NAME NUMBER: boots a machine with the address $NET.NUMBER.
boot() {
    local name=$1 number=$2 space=qd-$1-$ID dir=$RUN/$1 group begun
    mkdir -p "$dir"/{lib,etc,root,upper,work} "$RUN/shared"
    mountpoint -q "$dir/root" ||
        mount -t overlay -o "lowerdir=$TREE,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/root"
    ip netns add "$space"
    ip link add "v-$name" netns "$HUB" type veth peer name eth0 netns "$space"
    ip -n "$HUB" link set "v-$name" master br0 up
    ip -n "$space" addr add "$NET.$number/24" dev eth0
    ip -n "$space" link set eth0 up
    ip -n "$space" link set lo up
    for group in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified /sys/fs/cgroup/memory; do
        [ -w "$group/cgroup.procs" ] && mkdir -p "$group/$space"
    done
    setsid bash -c '
        for group in "" systemd unified memory; do
            echo $$ >"/sys/fs/cgroup/$group/$1/cgroup.procs"
        done 2>/dev/null
        # systemd 256 and later do not boot with cgroup v1, which nspawn would copy from the host.
        [ "$4" = bookworm ] || export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
        exec systemd-nspawn --quiet --register=no --keep-unit --console=read-only --machine="$1" \
            --hostname="$0" --network-namespace-path="/run/netns/$1" --link-journal=no \
            --capability=CAP_NET_ADMIN --resolv-conf=off --timezone=off --bind="$2/lib:/var/lib/quorumd" \
            --bind="$2/etc:/etc/quorumd" --bind="$3/shared:/shared" -D "$2/root" --boot' \
        "$name" "$space" "$dir" "$RUN" "$SUITE" >"$dir/console" 2>&1 </dev/null &
    echo $! >"$dir/nspawn"
    begun=$SECONDS
    until [ $((SECONDS - begun)) -gt 30 ]; do
        pgrep -P "$(cat "$dir/nspawn")" | head -1 >"$dir/leader" || true
        if [ -s "$dir/leader" ]; then
            case $(inside "$name" systemctl is-system-running 2>/dev/null || true) in
            running | degraded) return ;;
            esac
        fi
        sleep 0.1
    done
    echo "$name did not boot:" >&2
    tail -5 "$dir/console" >&2
    return 1
}

inside() {
    local leader
    cd /
    leader=$(cat "$RUN/$1/leader") || return
    shift
    nsenter -t "$leader" -m -u -i -n -p -C -- "$@"
}

cut_off() { ip -n "$HUB" link set "v-$1" nomaster; }
heal() { ip -n "$HUB" link set "v-$1" master br0; }

# Succeeds from `boot` to `power_off`, even if the machine has crashed or shut down in between.
has_power() { [ -e "$RUN/$1/leader" ]; }
is_off() { ! grep -qsF "qd-$1-$ID" "/proc/$(cat "$RUN/$1/nspawn")/cmdline"; }

# power_off NAME: kills a machine without a shutdown, as a power cut does.
power_off() {
    local dir=$RUN/$1
    is_off "$1" || kill -KILL "$(cat "$dir/leader")" 2>/dev/null || true
    until is_off "$1"; do
        sleep 0.05
        # An interrupted `boot` may not have recorded the leader yet.
        is_off "$1" || pkill -KILL --parent "$(cat "$dir/nspawn")" || true
    done
    rm -f "$dir/leader"
    ip -n "$HUB" link del "v-$1" 2>/dev/null || true
    ip netns del "qd-$1-$ID" 2>/dev/null || true
    local group
    for group in "" systemd unified memory; do
        find "/sys/fs/cgroup/$group/qd-$1-$ID" -depth -type d -exec rmdir {} \; 2>/dev/null || true
    done
}

all_off() {
    local dir
    for dir in "$RUN"/*/nspawn; do
        [ -e "$dir" ] || continue
        power_off "$(basename "$(dirname "$dir")")"
        umount "${dir%/*}/root"
        rm "$dir"
    done
    ip netns del "$HUB" 2>/dev/null || true
}
