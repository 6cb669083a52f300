# Runs the service db, and checks that its old host has stopped writing at the takeover.

TTL=30
# Twice the watchdog's timeout: a device that was left armed fires within this time.
WATCHDOG_WINDOW=10

listed() { prints "$1" ctl services db; }

# supervise GUEST FENCE [LINE...]: starts the supervisor of the service db. UNITS overrides its units.
supervise() {
    put_file "$1" /etc/quorumd/services/db.yaml "units: [${UNITS:-srv.mount, writer}]" \
        "fence: $2" "ttl: ${TTL}s" "${@:3}"
    on "$1" 'systemctl start quorumd-service@db'
}

# Also shows that a comparison of the disk notices the guest's writes.
await_writes() {
    local before
    before=$(checksum "$DISK")
    await 60 "the disk changes" is_not "$before" "checksum $DISK"
}

await_running() {
    await 120 "db runs on $1" listed "^$1 +running"
    await_writes
}

# add_standby: queues a candidate on `outside`. When its turn comes, it records
# the state of vm1 and of the disk, which is what the next host would find. It never writes.
add_standby() {
    rm -f "$RUN"/takeover*
    "$PROGRAMS/quorumctl" --socket "$VOTER/socket" elect service/db --ttl 60s -- sh -ec '
        cd "$0"
        cp vm1/qmp.out takeover.qmp
        cp disk takeover.disk
        touch takeover
        exec sleep infinity' "$RUN" &>>"$RUN/standby.log" &
    standby=$!
    await 30 "outside is a standby" listed '^outside +standby'
}
remove_standby() { kill "$standby"; }

# run_service FENCE [LINE...]: runs db on vm1, with a standby.
run_service() {
    supervise vm1 "$@"
    await_running vm1
    add_standby
    shown "db runs on vm1 with fence: $1"
}

keeps_lease() { is_up vm1 && test ! -e "$RUN/takeover"; }
power_at_takeover() { power_state "$RUN/takeover.qmp"; }

# Waits for the takeover, gives vm1 every chance to write, and fails if the disk has changed.
safe_takeover() {
    local state
    await 180 "the standby takes over" test -e "$RUN/takeover"
    state=$(power_at_takeover)

    if [ "$state" = up ]; then
        heal vm1
        send vm1 sync "flush-$standby"
        await 180 "vm1 has flushed its writes, or is reset" \
            eval "grep '^flush-$standby status 0' $RUN/vm1/agent.out || is_reset vm1"
    fi
    cmp "$RUN/takeover.disk" "$DISK" || failed "vm1 has changed the disk after the takeover"

    # An idle file system could still write later. The kernel lists it whichever namespace has it.
    [ "$state" != up ] || is vda "on vm1 'ls /proc/fs/ext4'"
    shown "no byte has changed since the takeover, at which vm1 was $state"
}

takeover_after_reset() {
    safe_takeover
    prints '^reset' power_at_takeover
}

takeover_without_reset() {
    safe_takeover
    is inactive "watchdog vm1 state"
    is_up vm1
}
