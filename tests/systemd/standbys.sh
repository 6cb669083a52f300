# The parts of `scenario` about what may start on a host that does not run a service.

# ran MACHINE: prints the units of `fstab_service` that have started since the boot.
ran() { inside "$1" find /run -maxdepth 1 -name 'ran.*' -printf '%f\n' | cut -d . -f 2 | sort | xargs; }

# fstab_service: runs the service `vault` on web1, with web3 as its standby. Its mount is in
# /etc/fstab, and several units that the service does not list need that mount.
fstab_service() {
    local job=('[Service]' Type=oneshot 'ExecStart=/bin/touch /run/ran.%p')
    local server=('[Service]' 'ExecStartPre=/bin/touch /run/ran.%p' 'ExecStart=/bin/sleep 1000')
    on_all mkdir -p /srv/vault
    put_file /etc/fstab 'tmpfs /srv/vault tmpfs defaults 0 0' 'tmpfs /srv/vault/wal tmpfs defaults 0 0'
    # The machines have no block devices, so this stands in for a pass number in /etc/fstab.
    put_file srv-vault.mount.d/fsck.conf '[Unit]' {Requires,After}=systemd-fsck@vault.service
    put_file systemd-fsck@vault.service '[Unit]' DefaultDependencies=no "${job[@]}" RemainAfterExit=yes
    put_file prepare.service '[Unit]' RequiresMountsFor=/srv/vault "${job[@]}"
    put_file vault.service '[Unit]' RequiresMountsFor=/srv/vault {Requires,After}=prepare.service "${server[@]}"
    put_file front.service "${server[@]}"
    put_file copy@.service '[Unit]' RequiresMountsFor=/srv/%I "${job[@]}"
    put_file named.service '[Unit]' {Requires,After}=srv-vault.mount "${job[@]}"
    put_file query.service '[Unit]' {Requires,After}=vault.service "${job[@]}"
    put_file report.service '[Unit]' {Requires,After}=query.service "${job[@]}"
    put_file tidy.service "${job[@]}" WorkingDirectory=/srv/vault
    service_file vault 'units: [srv-vault.mount, vault, front]' 'fence: none'

    inside web1 systemctl enable --quiet --now quorumd-service@vault
    until_so 30 "web1 runs the service" active web1 front
    inside web3 systemctl enable --quiet --now quorumd-service@vault
    until_so 20 "web3 is a standby" has_standbys vault 1
}

end_fstab_service() {
    put_file /etc/fstab
    end_service vault
    on_all find /run -maxdepth 1 -name 'ran.*' -delete
}

# avoids_disk MACHINE: fails unless each start that needs the mount succeeds, and runs nothing.
avoids_disk() {
    local unit
    for unit in srv-vault.mount srv-vault-wal.mount vault copy@vault named query report tidy; do
        skipped "$1" restart $unit
    done
    is "" "ran $1"
    not_mounted "$1" /srv/vault
}

# reboots_cleanly MACHINE: fails if a guarded mount has kept the boot from reaching a target.
reboots_cleanly() {
    shut_down "$1"
    boot_again "$1"
    until_so 30 "$1 has booted" active "$1" multi-user.target
    active "$1" local-fs.target
    lacks 'Assertion failed|Dependency failed' journal "$1" --boot
}

unlisted_jobs() {
    local MACHINES="web1 web3"
    fstab_service
    avoids_disk web3
    inside web1 systemctl start copy@vault named report tidy
    is "copy front named prepare query report systemd-fsck tidy vault" "ran web1"
    shown "unlisted jobs that need a service's mount run on the active host, and a standby skips them"

    reboots_cleanly web3
    avoids_disk web3
    shown "a standby boots with the mount in /etc/fstab"
    end_fstab_service
}

former_candidate() {
    local MACHINES="web1 web3"
    fstab_service
    inside web3 systemctl disable --quiet --now quorumd-service@vault
    inside web3 systemctl daemon-reload
    avoids_disk web3
    inside web3 systemctl start front
    active web3 front
    shown "a host that has left a service does not mount its disk, but can start its other units"

    MACHINES=web3 service_file vault 'units: [srv-'
    reboots_cleanly web3
    avoids_disk web3
    shown "the same holds after a reboot, with an invalid service file"

    MACHINES=web3 service_file vault 'units: [srv-vault.mount, vault, front]' 'fence: none'
    inside web3 systemctl daemon-reload
    inside web3 systemctl start quorumd-service@vault
    skipped web3 start front
    inside web3 systemctl stop quorumd-service@vault
    shown "a start of the supervisor guards all units again"

    inside web3 mv /etc/quorumd/services/vault.yaml /run
    inside web3 systemctl daemon-reload
    inside web3 systemctl start vault
    active web3 srv-vault.mount
    inside web3 systemctl stop srv-vault.mount
    shown "without the service file, the host can mount the disk"

    inside web3 rm -r /var/lib/quorumd-service/vault
    inside web3 mv /run/vault.yaml /etc/quorumd/services
    inside web3 systemctl daemon-reload
    inside web3 systemctl start srv-vault.mount
    active web3 srv-vault.mount
    inside web3 systemctl stop srv-vault.mount
    shown "so can a host that has the file, but has never been a candidate"

    inside web3 tee -a /etc/fstab <<<'tmpfs /var/lib/quorumd-service tmpfs noauto 0 0' >/dev/null
    inside web3 systemctl daemon-reload
    skipped web3 start srv-vault.mount
    shown "while its state is not mounted, a host counts as a former candidate"
    end_fstab_service
}
