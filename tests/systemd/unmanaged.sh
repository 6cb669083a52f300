# The parts of `scenario` about `quorumctl unmanage` and `manage`.

# kept_service: runs the fenced service `kept` on web2, with web3 as its standby.
kept_service() {
    on_all mkdir -p /srv/kept
    put_file srv-kept.mount '[Mount]' What=tmpfs Where=/srv/kept Type=tmpfs
    worker_unit kept EnvironmentFile=/run/quorumd-service/kept/environment \
        '[Install]' WantedBy=multi-user.target
    service_file kept 'units: [srv-kept.mount, kept]' "addresses: [$VIP, '$VIP6']" 'interface: eth0' \
        'fence: reboot' 'ttl: 10s' 'check: {command: [test, "!", -e, /run/sick], interval: 200ms}'

    inside web2 systemctl enable --quiet --now quorumd-service@kept
    until_so 30 "web2 runs the service" listed '^web2 +running' kept
    inside web3 systemctl enable --quiet --now quorumd-service@kept
    until_so 20 "web3 is a standby" has_standbys kept 1
}

permanent_addresses() { inside "$1" ip -o address | matches -cE '[.:]100/.*valid_lft forever'; }
fence_deadlines() { inside "$1" find /run/quorumd-fence -path '*/deadlines/*' ! -name '*.new' | wc -l; }

# Returns when a new lease has expired, which is longer than that of the service.
outlast_lease() {
    local lease
    lease=$(ctl lease grant --ttl 12s -o json | grep -oP '"lease": ?"\K\w+')
    ctl put outlasted no --lease "$lease" >/dev/null
    until_so 60 "a lease has expired" lacks outlasted ctl list outlast
}

unmanaged_holder() {
    local MACHINES="web2 web3" run
    kept_service
    prints 'unmanaged on web2' ctl unmanage kept
    is 2 "permanent_addresses web2"
    is 0 "fence_deadlines web2"
    inside web2 touch /run/sick
    inside web2 systemctl restart kept
    run=$(property web2 kept InvocationID)

    cut_off web2
    inside web2 systemctl kill --signal=KILL --kill-whom=main quorumd-service@kept
    inside web2 systemctl stop quorumd-service@kept
    inside web2 systemctl start quorumd-service@kept
    outlast_lease
    is web2 "holders kept"
    is web2 owners
    shown "an unmanaged service outlasts a failing check, its supervisor and a partition"

    heal web2
    inside web2 rm /run/sick
    prints 'managed again' ctl manage kept
    is 0 "permanent_addresses web2"
    is 1 "fence_deadlines web2"
    until_so 30 "web2 supervises the service" listed '^web2 +running' kept
    is "$run" "property web2 kept InvocationID"
    shown "manage arms the fence and the address expiry, and restarts nothing"

    inside web2 systemctl kill --signal=KILL --kill-whom=main quorumd-service@kept
    until_so 30 "web3 takes over" listed '^web3 +running' kept
    is web3 owners
    until_so 30 "web2 is a standby" has_standbys kept 1
    end_service kept
    no_overlap kept
    shown "the guard works again"
}

unmanaged_reboot() {
    local MACHINES="web2 web3"
    kept_service
    inside web2 systemctl enable --quiet kept
    prints 'unmanaged on web2' ctl unmanage kept
    reboots_cleanly web2
    until_so 20 "web2 knows of the maintenance" says web2 quorumd-service@kept unmanaged
    is "" "holders kept && owners"
    inside web2 ip address add "$VIP" dev eth0
    prints 'managed again' ctl manage kept
    is 0 "permanent_addresses web2"
    until_so 30 "the service runs" works kept
    shown "after a reboot, nothing starts before manage"

    until_so 20 "the service has a standby" has_standbys kept 1
    prints 'runs on web2' ctl move kept --to web2
    prints 'unmanaged on web2' ctl unmanage kept
    power_off web2
    fails_with 'until web2 has confirmed' ctl manage kept --wait 1s
    is "" "holders kept"
    prints 'managed again' ctl manage kept --force
    until_so 30 "web3 takes over" listed '^web3 +running' kept
    boot_again web2
    until_so 30 "web2 is a standby" has_standbys kept 1
    inside web2 systemctl disable --quiet kept
    end_service kept
    no_overlap kept
    shown "only --force replaces a host that is off, which returns as a standby"
}

unmanaged_pause() {
    local MACHINES="web2 web3"
    kept_service
    prints 'runs on no host' ctl pause kept --reason 'new disk'
    lacks 'not confirmed' ctl unmanage kept
    inside web3 mount -t tmpfs tmpfs /srv/kept
    inside web3 systemd-run --quiet --collect --unit=shell sh -c 'cd /srv/kept && exec sleep 1000'
    inside web3 systemctl restart quorumd-service@kept
    outlast_lease
    active web3 shell
    shown "the operator works on the disk of a paused and unmanaged service"

    prints 'managed again' ctl manage kept
    not_mounted web3 /srv/kept
    prints 'may run again' ctl resume kept
    until_so 30 "the service runs" works kept
    end_service kept
    shown "manage returns when the disk is unmounted"
}

unmanaged_address() {
    local MACHINES=web2
    service_file kept-ip "address: $VIP" 'interface: eth0' 'ttl: 10s'
    inside web2 systemctl start quorumd-service@kept-ip
    until_so 20 "web2 has the address" listed '^web2 +running' kept-ip
    record_addresses
    prints 'unmanaged on web2' ctl unmanage kept-ip
    inside web2 systemctl restart quorumd-service@kept-ip
    is 1 "permanent_addresses web2"

    prints 'managed again' ctl manage kept-ip
    is 0 "permanent_addresses web2"
    until_so 20 "web2 supervises the address" listed '^web2 +running' kept-ip
    stop_recording
    lacks Deleted cat "$RUN/shared/addresses.web2"
    inside web2 systemctl stop quorumd-service@kept-ip
    is "" owners
    shown "a virtual IP stays up from unmanage to manage"
}
