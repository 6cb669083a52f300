# Other mount namespaces have copies of the mount, which keep the file system mounted after `umount`.

# add_bystanders GUEST DIRECTORY: starts two idle units, each with a copy of the directory's mount.
add_bystanders() {
    on "$1" "mkdir -p $2
        systemd-run --quiet --unit=sandboxed -p ProtectSystem=strict -p ReadWritePaths=$2 sleep infinity
        systemd-run --quiet --unit=private unshare --mount sleep infinity"
    await 60 "the bystanders have their namespaces" bystanders_run "$1"
}
bystanders_run() { is 2 "on $1 'pgrep --count --full --exact \"(/usr/bin/)?sleep infinity\"'"; }

# leave_beside_bystanders COMMAND...: the command makes vm1 give up the disk.
leave_beside_bystanders() {
    add_bystanders vm1 /srv/backups
    on vm1 'echo "not synced" >/srv/last'
    "$@"
    takeover_without_reset

    prints '^not synced$' debugfs -R 'cat last' "$RUN/takeover.disk"
    lacks needs_recovery dumpe2fs -h "$RUN/takeover.disk"
    bystanders_run vm1
    shown "the next host finds a clean file system with the last write, and the bystanders still run"
}

copied_mount() {
    resume_cluster
    run_service "$1"
    leave_beside_bystanders ctl move db --wait 90s
}

# A new mount would share the caches of the old one, although another host may have written since.
stale_mount() {
    resume_cluster
    on vm1 'mount /dev/mapper/data /srv'
    add_bystanders vm1 /srv/backups
    on vm1 'umount /srv'
    supervise vm1 reboot
    await 120 "vm1 refuses to start db" listed '^vm1 .*stale mount'
    is 0 "property vm1 writer ExecMainStartTimestampMonotonic"
    shown "$(ctl services db | grep ^vm1)"

    on vm1 'systemctl stop sandboxed private'
    await_running vm1
    shown "db starts when the copies are gone"
}
