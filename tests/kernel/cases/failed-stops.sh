# vm1 keeps renewing its lease, but cannot stop the service.

CHECK='check: {command: [test, "!", -e, /run/sick], interval: 5s, timeout: 20s, failures: 1, grace: 1h}'
# `fence: watchdog` resets a host 50 s after the report of a failed stop, or not at all.
RESET_WINDOW=70

# await_obstacle PATTERN: waits for the stop to begin, and then for the report of its failure.
await_obstacle() {
    await 60 "the stop begins" listed '^vm. +stopping'
    await 30 "the problem names the obstacle" listed "^problem: .*cannot stop.*($1)"
    shown "$(ctl services db | grep ^problem)"
}

# The writer hangs with the disk, and the health check fails.
break_storage() {
    hang_data_disk "$1"
    await 30 "the writer hangs" on "$1" 'pgrep --runstates D perl'
    on "$1" 'touch /run/sick'
}

# resolve FENCE SECONDS: the watchdog resets vm1. With the other fence, vm1 keeps the lease until
# the disk is repaired after this time.
resolve() {
    if [ "$1" = watchdog ]; then
        takeover_after_reset
    else
        throughout "$2" "vm1 keeps the lease" keeps_lease
        heal vm1
        takeover_without_reset
    fi
}

# systemd keeps waiting for the writer.
hung_data_disk() {
    resume_cluster
    run_service "$1" "$CHECK"
    break_storage vm1
    await_obstacle 'writer|perl'
    fails_with 'cannot stop' ctl doctor
    resolve "$1" $RESET_WINDOW
}

# There is no check, and an operator restarts the unit that hangs.
hung_manual_restart() {
    resume_cluster
    run_service reboot
    break_storage vm1
    on vm1 'systemctl restart --no-block writer'
    await_obstacle 'writer|perl'
    heal vm1
    takeover_without_reset
}

# systemd gives up on `umount`, and no longer lists the mount.
hung_unmount() {
    resume_cluster
    put_file vm1 srv.mount.d/test.conf '[Mount]' TimeoutSec=5s
    put_file vm1 idle.service '[Service]' 'ExecStart=sleep infinity'
    UNITS='srv.mount, idle' supervise vm1 "$1"
    await 120 "db runs on vm1" listed '^vm1 +running'
    add_standby

    on vm1 'echo synced >/srv/file; sync'
    hang_data_disk vm1
    on vm1 'echo "not synced" >>/srv/file; systemctl kill idle'
    await_obstacle 'srv|umount|/dev/'
    await 60 "systemd gives up" is failed "property vm1 srv.mount ActiveState"
    resolve "$1" "$TTL"
}

# systemd gives up on a process that writes to the raw device, so only its cgroup shows it.
unkillable_process() {
    resume_cluster
    put_file vm1 writer.service.d/test.conf '[Service]' Environment=FILE=/dev/mapper/data TimeoutStopSec=2s
    UNITS=writer run_service "$1" "$CHECK"
    break_storage vm1
    await_obstacle 'writer|perl'
    await 60 "systemd gives up" is failed "property vm1 writer ActiveState"
    resolve "$1" "$TTL"
}

no_standby() {
    resume_cluster
    supervise vm1 watchdog "$CHECK"
    await_running vm1
    break_storage vm1
    await_obstacle 'writer|perl'
    throughout $RESET_WINDOW "vm1 is not reset" is_up vm1
    shown "vm1 is not reset while no other host could take over"

    add_standby
    takeover_after_reset
}

no_majority() {
    resume_cluster
    ctl members promote vm1
    run_service watchdog "$CHECK"
    break_storage vm1
    await_obstacle 'writer|perl'
    throughout $RESET_WINDOW "vm1 keeps the lease" keeps_lease
    shown "vm1 is not reset while it is one of two voters"
}

# The storage fails for one host after the other.
storage_outage() {
    resume_cluster
    add_guest vm2
    add_units vm2
    supervise vm1 watchdog "$CHECK"
    await_running vm1
    on vm2 'touch /run/sick'
    supervise vm2 watchdog "$CHECK"
    await 60 "vm2 is a standby" listed '^vm2 +standby'

    break_storage vm1
    await 120 "vm1 is reset" is_reset vm1
    await 120 "vm2 starts the writer" is active "property vm2 writer ActiveState"
    listed '^vm2 +starting'
    shown "vm1 is reset, and db does not pass its check on vm2"

    add_standby
    break_storage vm2
    on vm2 'systemctl restart --no-block quorumd-service@db'
    await_obstacle 'writer|perl'
    throughout $RESET_WINDOW "vm2 is not reset" is_up vm2
    listed '^outside +standby'
    shown "vm2 is not reset, because db has not run since the reset of vm1"

    remove_standby
    on vm2 'rm /run/sick'
    heal vm2
    await_running vm2
    add_standby
    break_storage vm2
    await 120 "vm2 is reset" is_reset vm2
    shown "after db has run again, a failed stop resets vm2"
}

# run_pool STOP_COMMAND: runs db with a unit that attaches the disk itself, as for ZFS or DRBD.
run_pool() {
    resume_cluster
    put_file vm1 pool.service '[Service]' Type=oneshot RemainAfterExit=yes \
        'ExecStart=mount /dev/mapper/data /mnt' "ExecStop=$1"
    put_file vm1 writer.service.d/pool.conf '[Service]' Environment=FILE=/mnt/log
    UNITS='pool, writer' run_service reboot
}

failed_stop_command() {
    run_pool 'umount /mnt'
    on vm1 'systemd-run --quiet --unit=shell sh -c "cd /mnt && exec sleep infinity"
        systemctl stop --no-block quorumd-service@db'
    await_obstacle 'ExecStop= of pool.service has exited with 32.*rm /run/quorumd-service/db/failed-stop'

    on vm1 'systemctl reset-failed; systemctl daemon-reload
        systemctl kill --signal=KILL --kill-whom=main quorumd-service@db'
    throughout "$TTL" "the guard keeps the lease, although systemd has forgotten" keeps_lease
    on vm1 'systemctl stop shell; umount /mnt; rm /run/quorumd-service/db/failed-stop'
    takeover_without_reset
}

# Because of the prefix, systemd counts this stop as a success.
killed_stop_command() {
    run_pool '-sleep infinity'
    pull_cable vm1
    takeover_after_reset
}

# Like `docker start`, the command has the work done outside its unit. It returns with /run/go.
begin_container_start() {
    resume_cluster
    put_file vm1 writer.service.d/raw.conf '[Service]' Environment=FILE=/dev/mapper/data
    put_file vm1 container.service '[Service]' Type=oneshot RemainAfterExit=yes \
        'ExecStart=-sh -c "systemctl start writer; until [ -e /run/go ]; do sleep 1; done"' \
        'ExecStop=systemctl stop writer' TimeoutStopSec=10s
    UNITS=container supervise vm1 reboot
    await 120 "the container runs" is active "property vm1 writer ActiveState"
    await_writes
    add_standby
}

stop_during_start() {
    begin_container_start
    on vm1 'systemctl stop --no-block quorumd-service@db'
    await 90 "the stop ends, or names the start" \
        eval "test -e $RUN/takeover || listed '^problem: .*container.service is activating'"
    on vm1 'touch /run/go'
    takeover_without_reset
}

lease_ends_during_start() {
    begin_container_start
    pull_cable vm1
    takeover_after_reset
}
