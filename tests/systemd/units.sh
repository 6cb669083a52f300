# The parts of `scenario` about what a supervisor concludes from the states of its units.

lease_of() { inside "$1" cat "/run/quorumd-service/$2/environment"; }
crash() { inside "$1" systemctl kill --signal=KILL --kill-whom=main "$2"; }

restarted_unit() {
    local before
    # The start lasts until the check has failed five times.
    worker_unit warm RuntimeDirectory=warm 'ExecStartPost=/bin/sh /etc/warm-up'
    put_file /etc/warm-up 'while [ -e /cold ]; do sleep 0.1; done; touch /run/warm/ready'
    put_file /etc/check-warm 'test -e /run/warm/ready || { logger -t check-warm cold; exit 1; }'
    service_file warm 'units: [warm]' 'check: {command: [sh, /etc/check-warm], interval: 200ms}'
    start_service warm
    until_so 10 "warm works" works warm
    before=$(lease_of "$holder" warm)

    inside "$holder" touch /cold
    inside "$holder" systemctl restart --no-block warm
    until_so 15 "the restart is listed" listed "^$holder +starting.*is activating" warm
    until_so 15 "the check fails" at_least 5 "journal $holder -t check-warm | wc -l"
    inside "$holder" rm /cold
    until_so 15 "warm runs again" listed "^$holder +running" warm
    is "$before" "lease_of $holder warm"
    end_service warm
    shown "a restart gets the grace period again, is listed as starting, and moves nothing"
}

crashed_unit() {
    worker_unit dying "ExecStopPost=/bin/sh -c 'while [ -e /linger ]; do sleep 0.1; done'"
    service_file dying 'units: [dying]' "ttl: ${TTL}s"
    start_service dying
    until_so 10 "dying works" works dying
    inside "$holder" touch /linger
    crash "$holder" dying
    until_so $((TTL + 15)) "the crash is a problem" listed '^problem: .*is deactivating' dying
    is "" "holders dying"
    shown "a crashed unit that is still deactivating: $(ctl services dying | grep ^problem)"
    inside "$holder" rm /linger
    moves dying "its stop has ended"
    end_service dying

    elect napping Restart=always RestartSec=1h
    crash "$holder" napping
    moves napping "it waits for RestartSec="
    retire napping
}

fstab_mounts() {
    local name
    put_file /etc/fstab 'tmpfs /srv/far tmpfs _netdev 0 0' 'tmpfs /srv/near tmpfs defaults 0 0'
    put_file unrelated.service '[Unit]' {Requires,After}={local,remote}-fs.target \
        '[Service]' 'ExecStart=/bin/sleep 1000'
    put_file reader.service '[Unit]' RequiresMountsFor=/srv/far '[Service]' 'ExecStart=/bin/sleep 1000'
    service_file mounts 'units: [srv-far.mount, srv-near.mount]' 'fence: none'
    start_service mounts
    on_all systemctl start unrelated reader
    one_holder reader

    # Each host looks for strays before it starts the units, and later stops them.
    for name in $(others "$(holders srv-far.mount)"); do
        exits 0 ctl move mounts --to "$name"
        is "$name" "holders srv-far.mount"
    done
    is "" "holders reader"
    end_service mounts
    for name in unrelated {local,remote}-fs.target; do is "$MACHINES" "holders $name | xargs"; done
    on_all systemctl stop unrelated
    put_file /etc/fstab
    on_all systemctl daemon-reload
    shown "a mount from fstab stops with its users, but not with those of remote-fs or local-fs.target"
}

unknown_units() {
    MACHINES=web1 worker_unit rare
    service_file rare 'units: [rare]'
    inside web3 systemctl mask --quiet rare
    VIA=web2 prints 'rare.service.*not-found.*warning' ctl service rare --check
    on_all systemctl enable --quiet --now quorumd-service@rare
    until_so 20 "web1 runs the service" listed '^web1 +running' rare
    until_so 20 "web2 is unfit" listed '^web2 +unfit.*not-found' rare
    until_so 20 "web3 is unfit" listed '^web3 +unfit.*masked' rare
    listed '^problem: .*no other host' rare

    inside web3 systemctl unmask --quiet rare
    worker_unit rare
    on_all systemctl daemon-reload
    until_so 20 "both recover" has_standbys rare 2
    shown "a host with an unknown or masked unit is unfit, and recovers without a restart"

    on_all rm /etc/systemd/system/rare.service
    on_all systemctl daemon-reload
    until_so 20 "both are unfit again" is 2 "ctl services rare | grep -cE '^web. +unfit'"
    listed '^web1 +running' rare
    end_service rare
    shown "a unit file that disappears makes the standbys unfit, and leaves the holder alone"
}
