# The parts of `scenario` about stalls that must stop nothing: paused processes and frozen disks.
# Each `sleep` is the length of a fault.

# unit_runs UNIT...: prints what changes when one of the units starts or stops on any machine.
unit_runs() {
    local name
    for name in $MACHINES; do
        inside "$name" systemctl show -p Id,InvocationID,ActiveState "$@" || return
    done
}
signal_main() { inside "$1" systemctl kill --signal="$2" --kill-whom=main "${@:3}"; }

paused_hosts() {
    local before former name units=(quorumd.service quorumd-service@{calm,bare}.service)
    worker_unit calm TimeoutStopSec=5s
    service_file calm 'units: [calm]' 'ttl: 30s'
    service_file bare "addresses: [$VIP]" 'interface: eth0' 'ttl: 30s'
    start_service calm
    start_service bare
    until_so 10 "calm works" works calm

    # systemd goes on counting, as it does if the clock of a paused virtual machine catches up.
    before=$(unit_runs calm "${units[@]}" && owners)
    for name in $MACHINES; do signal_main "$name" STOP "${units[@]}"; done
    sleep 11
    for name in $MACHINES; do signal_main "$name" CONT "${units[@]}"; done
    until_so 10 "the cluster accepts writes" ctl put paused 1
    is "$before" "unit_runs calm ${units[*]} && owners"
    shown "daemons, holders and standbys pause for 11 s under a TTL of 30 s, and nothing stops"
    end_service bare

    former=$holder
    signal_main "$former" STOP quorumd-service@calm
    until_so 40 "calm leaves $former" works calm "$former"
    lacks 'killing what is left' journal "$former" -u quorumd-service@calm
    shown "the guard of a supervisor that stays stopped ends the unit without SIGKILL"

    # The SIGCONT of a stop does not end this hang.
    former=$holder
    cp "$here/hang-thread" "$RUN/shared"
    inside "$former" systemd-run --quiet --service-type=notify \
        /shared/hang-thread "$(property "$former" quorumd-service@calm MainPID)" main
    sleep 14
    inside "$former" systemctl stop --no-block quorumd-service@calm
    until_so 40 "calm leaves $former" works calm "$former"
    inside "$former" systemctl start quorumd-service@calm
    until_so 20 "calm has two standbys" has_standbys calm 2
    end_service calm
    no_overlap calm
    shown "a stop does not give a hung supervisor its whole limit again"
}

# Moves the data of a daemon to a file system that can be frozen, and that ends with its machine.
move_to_own_disk() {
    local device status=0
    inside "$1" systemctl stop quorumd.socket quorumd.service
    mkfs.ext4 -q -d "$RUN/$1/lib" "$RUN/$1/disk" 1G >/dev/null
    device=$(losetup --find --show "$RUN/$1/disk")
    inside "$1" sh -c "mknod /dev/data b $(stat -c '%Hr %Lr' "$device") &&
        mount /dev/data /var/lib/quorumd" || status=$?
    # The kernel detaches the device when its last mount is gone.
    losetup --detach "$device"
    [ $status = 0 ]
    inside "$1" systemctl start quorumd.socket quorumd.service
    until_so 20 "$1 is ready" ready "$1"
}

stalled_disks() {
    local before name units=(steady quorumd.service quorumd-service@steady)
    for name in $MACHINES; do move_to_own_disk "$name"; done
    worker_unit steady
    service_file steady 'units: [steady]' "addresses: [$VIP]" 'interface: eth0'
    start_service steady
    before=$(unit_runs "${units[@]}" && owners)

    (
        trap 'on_all fsfreeze --unfreeze /var/lib/quorumd' EXIT
        on_all fsfreeze --freeze /var/lib/quorumd
        on_all systemctl kill --signal=STOP systemd-journald.service
        exits 124 inside web1 timeout 2 quorumctl put stalled 1
        sleep 45
        on_all systemctl kill --signal=CONT systemd-journald.service
        is "$before" "unit_runs ${units[*]} && owners"
    )
    until_so 20 "the cluster accepts writes" ctl put stalled 2
    is "$before" "unit_runs ${units[*]} && owners"
    shown "all disks and journals stall for 45 s, and nothing stops"
    end_service steady
}
