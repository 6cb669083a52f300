# The faults, most of which hit the machine `holder`, and their repairs.
# docs/internals/benchmark-methods.md says how they differ from real ones.
# shellcheck shell=bash disable=SC2154 # Shares its variables with `cluster`.

# The network goes first, because the kernel would close the connections of the killed processes.
power_cut() {
    cut_off "$holder"
    event halts "$holder"
    power_off "$holder"
}
repair_power_cut() {
    event runs "$holder"
    power_on "$holder"
}

pulled_cable() { ip -n "$HUB" link set "v-$holder" down; }
repair_pulled_cable() { ip -n "$HUB" link set "v-$holder" up; }

# The bridge drops the frames, so that the machine sees neither an error nor a lost carrier.
drop() {
    ip netns exec "$HUB" nft -f - <<END
table bridge fault {
    chain lost {
        type filter hook $1 priority 0
        $2 "v-$3" drop
    }
}
END
}
drop_nothing() { ip netns exec "$HUB" nft delete table bridge fault; }

cannot_send() { drop prerouting iifname "$holder"; }
repair_cannot_send() { drop_nothing; }
cannot_receive() { drop postrouting oifname "$holder"; }
repair_cannot_receive() { drop_nothing; }

# The leader's frames enter the bridge 400 ms late, through another port. Both ports are isolated,
# so that the leader does not receive its own broadcasts.
slow_leader() {
    slow=$(leader)
    echo "$slow is the slow leader, and $holder has the address"
    ip -n "$HUB" link add late up type veth peer name v-late
    ip -n "$HUB" link set v-late master br0 up
    bridge -n "$HUB" link set dev v-late learning off isolated on
    bridge -n "$HUB" link set dev "v-$slow" isolated on
    read -r < <(exec setpriv --pdeathsig=KILL ip netns exec "$HUB" chrt --fifo 1 \
        python3 "$here/delay.py" "v-$slow" late 0.4)
    delay=$!
    drop prerouting iifname "$slow"
}
repair_slow_leader() {
    drop_nothing
    # The frames that are under way still arrive.
    sleep 0.4
    kill "$delay"
    ip -n "$HUB" link delete late
    bridge -n "$HUB" link set dev "v-$slow" isolated off
}

# Only processes can be frozen. The kernel would still answer, and would let addresses expire, so
# the machine is taken off the bridge, and gets its address back with the lifetime that was left.
stopped_host() {
    freezer=$(findmnt -nf -t cgroup2 -o TARGET)/qd-$holder-$ID/cgroup.freeze
    ip -n "qd-$holder-$ID" address save >"$RUN/address"
    cut_off "$holder"
    echo 1 >"$freezer"
    event halts "$holder"
}
repair_stopped_host() {
    ip -n "qd-$holder-$ID" address restore <"$RUN/address" &>/dev/null
    heal "$holder"
    event runs "$holder"
    echo 0 >"$freezer"
}

# Not even SIGKILL ends a process that waits for a frozen file system. A process in another session
# therefore releases it when the pipe closes: at the repair, or when this script and its `sleep`
# have ended in any way.
hang_disks() {
    local name
    for name; do mountpoint -q "$RUN/$name"; done
    # shellcheck disable=SC2016 # The inner shell expands it.
    local guard='for it; do fsfreeze -f "$0/$it"; done; read _
        for it; do fsfreeze -u "$0/$it"; done'
    exec {disk}> >(exec setsid sh -c "$guard" "$RUN" "$@")
    disk_guard=$!
}
release_disks() {
    [ -n "${disk:-}" ] || return 0
    exec {disk}>&-
    disk=
    wait "$disk_guard"
}

hung_disk() { hang_disks "$holder"; }
repair_hung_disk() { release_disks; }
storage_stall() { hang_disks "${MACHINES[@]}"; }
repair_storage_stall() { release_disks; }

# The processes and their sockets remain, so that only a request shows the fault.
hung_service() { inside "$holder" systemctl kill --signal=STOP "$server"; }
repair_hung_service() {
    inside "$holder" systemctl kill --signal=CONT "$server" ||
        ! inside "$holder" systemctl is-active "$server"
}

# systemd restarts the units whose packages ask for it, and the repair starts the others.
killed_daemon() { kill_daemons "${UNITS[0]}"; }
repair_killed_daemon() { repair_killed_both; }
killed_supervisor() { kill_daemons "${UNITS[-1]}"; }
repair_killed_supervisor() { repair_killed_both; }
killed_both() { kill_daemons "${UNITS[@]}"; }
repair_killed_both() { inside "$holder" systemctl start "${UNITS[@]}"; }

# Stops all processes of the units first, so that none of them cleans up after another.
kill_units() {
    inside "$holder" systemctl kill --signal=STOP "$@"
    inside "$holder" systemctl kill --signal=KILL "$@"
}
