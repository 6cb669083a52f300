# Everyday operations, none of which may reset the host.

# undisturbed_by COMMAND...: db keeps running on vm1, with an armed watchdog.
undisturbed_by() {
    "$@"
    throughout "$WATCHDOG_WINDOW" "vm1 keeps the lease" keeps_lease
    await_running vm1
    is active "watchdog vm1 state"
    shown "db keeps running after: $*"
}

orderly_operations() {
    resume_cluster
    run_service watchdog
    is active "watchdog vm1 state"
    is 5 "watchdog vm1 timeout"
    undisturbed_by on vm1 'systemctl restart --no-block quorumd-fence'
    undisturbed_by install_package vm1

    ctl move db --wait 90s
    takeover_without_reset
    shown "a move disarms the watchdog"

    remove_standby
    await_running vm1
    is active "watchdog vm1 state"
    add_standby
    on vm1 'systemctl stop quorumd-service@db'
    takeover_without_reset
    throughout "$TTL" "vm1 outlives its last deadline" is_up vm1
    shown "a stop of the supervisor disarms the watchdog"
}

orderly_reboot() {
    resume_cluster
    # A watchdog that is no longer fed has time to fire while the writer stops, and after quorumd has.
    put_file vm1 writer.service.d/slow.conf '[Service]' "ExecStop=sleep $WATCHDOG_WINDOW"
    put_file vm1 last.service '[Unit]' DefaultDependencies=no 'After=shutdown.target umount.target' \
        Before=final.target '[Service]' Type=oneshot "ExecStart=sleep $WATCHDOG_WINDOW" \
        '[Install]' WantedBy=final.target
    # As in the example, the mount is directly on the iSCSI disk.
    put_file vm1 srv.mount.d/iscsi.conf '[Mount]' What=/dev/disk/by-label/pgdata Options=_netdev
    use_plain_disk vm1
    on vm1 'iscsiadm --mode node --op update --name node.startup --value automatic
        systemctl start open-iscsi
        systemctl enable --quiet last quorumd quorumd-service@db'
    run_service watchdog

    send vm1 'systemctl reboot'
    await 240 "vm1 has shut down" is_reset vm1
    is reset "power vm1"
    prints 'Finished last.service' cat "$RUN/vm1/console"
    prints 'reboot: Restarting system' tail "$RUN/vm1/console"
    is up power_at_takeover
    cmp "$RUN/takeover.disk" "$DISK"
    lacks needs_recovery dumpe2fs -h "$DISK"
    shown "vm1 hands over a clean file system, and completes a slow shutdown"

    boot vm1
    await 180 "vm1 is a standby" listed '^vm1 +standby'
    is inactive "watchdog vm1 state"
    cmp "$RUN/takeover.disk" "$DISK"
    lacks 'ordering cycle' cat "$RUN/vm1/console"
    shown "vm1 returns as a standby, without an armed watchdog"
}

killed_supervisor() {
    resume_cluster
    run_service "$1"
    on vm1 'systemctl kill --signal=KILL --kill-whom=main quorumd-service@db'
    takeover_without_reset
    throughout "$TTL" "vm1 outlives its last deadline" is_up vm1
    listed '^vm1 +standby'
    shown "vm1 is a standby again, without a reset"
}

# The fencer has to start during the stop, to probe the disk.
stop_without_fence() {
    resume_cluster
    run_service none
    on vm1 'systemctl stop quorumd-fence; systemctl stop quorumd-service@db'
    takeover_without_reset
}

stop_with_fencer() {
    resume_cluster
    put_file vm1 writer.service.d/slow.conf '[Service]' "ExecStop=sleep $WATCHDOG_WINDOW"
    run_service watchdog
    on vm1 'systemctl stop quorumd-fence quorumd-service@db'
    takeover_without_reset
    # The kernel says this when the fencer has left an armed watchdog alone, however briefly.
    lacks 'watchdog did not stop' cat "$RUN/vm1/console"
}

killed_fencer() {
    resume_cluster
    run_service watchdog
    undisturbed_by on vm1 'systemctl kill --signal=KILL quorumd-fence'
}

# systemd stops only the main process. Its child ignores SIGTERM, and writes to the raw device.
leftover_process() {
    resume_cluster
    put_file vm1 /opt/parent '(trap "" TERM; exec perl /opt/writer /dev/mapper/data) &' wait
    put_file vm1 parent.service '[Service]' KillMode=process 'ExecStart=sh /opt/parent'
    UNITS=parent run_service watchdog
    ctl move db --wait 90s
    takeover_without_reset
    lacks /opt/writer on vm1 'ps -e -o args'
}

unmanaged_watchdog() {
    resume_cluster
    run_service watchdog
    ctl unmanage db --wait 90s
    is inactive "watchdog vm1 state"

    on vm1 'systemctl stop quorumd.socket quorumd'
    throughout $((TTL + WATCHDOG_WINDOW)) "vm1 keeps the service without its daemon" keeps_lease
    await_writes
    shown "unmanage turns the watchdog off"

    on vm1 'systemctl start quorumd'
    undisturbed_by ctl manage db
    pull_cable vm1
    takeover_after_reset
}

manage_is_refused() {
    local status=0
    ctl manage db --wait 10s || status=$?
    is 4 "echo $status"
}

# No other host may get a disk that the operator has left mounted elsewhere.
unmanaged_disk() {
    resume_cluster
    supervise vm1 reboot
    await_running vm1
    ctl unmanage db --wait 90s
    on vm1 'systemctl stop writer srv.mount && mkdir -p /mnt && mount /dev/mapper/data /mnt'
    manage_is_refused
    on vm1 'umount /mnt'
    await_running vm1
    shown "the holder confirms manage when the disk is unmounted"

    ctl pause db
    ctl unmanage db --wait 90s
    await 60 "vm1 keeps its hands off" listed '^vm1 .*unmanaged'
    on vm1 'mount /dev/mapper/data /mnt'
    manage_is_refused
    on vm1 'umount /mnt'
    ctl manage db
    shown "so does a standby"
}
