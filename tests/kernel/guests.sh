# Commands, probes and faults for a running guest. The rules of tests/systemd/checks.sh apply.

# await SECONDS WHAT COMMAND...: like `until_so`, but leaves more processor time to the guests.
await() { until_so "$1" "$2" pause_on_failure "${@:3}"; }
pause_on_failure() { "$@" || { sleep 0.7 && return 1; }; }

# throughout SECONDS WHAT COMMAND...: fails unless the command keeps succeeding for this long.
throughout() {
    local end=$((SECONDS + $1))
    while [ $SECONDS -le $end ]; do
        sleep 1
        "${@:3}" || failed "expected for $1 s that $2"
    done
}

# send GUEST CODE [ID]: starts shell code in the guest, which may not live to respond.
send() { printf '%s %s\0' "${3:-0}" "$2" 1<>"$RUN/$1/agent.in"; }

# on GUEST CODE: runs shell code in the guest with `set -e`, and passes on its output and status.
on() {
    local id=$SRANDOM responses=$RUN/$1/agent.out end=$((SECONDS + 300)) status
    send "$1" "$2" "$id"
    until status=$(grep -a "^$id status [0-9]" "$responses"); do
        is_up "$1" || failed "$1 was reset during: $2"
        [ $SECONDS -lt $end ] || failed "$1 does not respond to: $2"
        sleep 0.3
    done
    sed -n "s/^$id output //p" "$responses"
    return "${status##* }"
}

# put_file GUEST PATH LINE...: writes a file. A relative path is that of a unit.
put_file() {
    local path=$2 lines=("${@:3}")
    [[ $path == /* ]] || path=/etc/systemd/system/$path
    on "$1" "[ -d ${path%/*} ] || mkdir -p ${path%/*}; printf '%s\n' ${lines[*]@Q} >$path"
}

property() { on "$1" "systemctl show --value --property=$3 $2"; }

# watchdog GUEST ATTRIBUTE [NUMBER]: prints what the kernel says about a watchdog device.
watchdog() { on "$1" "cat /sys/class/watchdog/watchdog${3:-0}/$2"; }

# power_state FILE: prints `up`, `reset` or `reset by watchdog`, according to QEMU's events.
power_state() {
    awk '/"RESUME"/ { state = "up"; cause = "" }
         /"WATCHDOG"/ { cause = " by watchdog" }
         /"SHUTDOWN"/ { state = /guest-reset/ ? "reset" cause : "off" }
         END { print state }' "$1"
}
power() { power_state "$RUN/$1/qmp.out"; }
is_up() { is up "power $1"; }
is_reset() { prints '^reset' power "$1"; }

pull_cable() { ip link set "$1" nomaster; }

# limit_root_disk GUEST BYTES_PER_SECOND: 1 makes the disk hang after its next request. 0 is no limit.
limit_root_disk() {
    qmp "$1" block_set_io_throttle '{"device": "root", "bps": '"$2"',
        "bps_rd": 0, "bps_wr": 0, "iops": 0, "iops_rd": 0, "iops_wr": 0}'
}

# Requests wait in the guest's kernel, as they do with multipath when all paths are down.
hang_data_disk() { on "$1" 'dmsetup suspend --noflush --nolockfs data'; }

# Ends all faults, so that every write that still waits can reach the shared disk.
heal() {
    ip link set "$1" master lan
    limit_root_disk "$1" 0
    send "$1" '[ ! -e /dev/mapper/data ] || dmsetup resume data'
}
