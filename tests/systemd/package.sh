# The parts of `scenario` that upgrade, remove and purge the package. `package` destroys the cluster,
# so it is the last part of its group.

# Prints when the daemon of a machine last started and was ready, in microseconds since the boot of
# the host, which all machines share.
started() { property "$1" quorumd.service ExecMainStartTimestampMonotonic; }

package() {
    local holder before name writer upgrades="" last=0 at
    # The package also has to restart and stop these two units.
    files >/dev/null
    inside web3 systemctl start quorumd-fleetlock
    elect backup
    holder=$(holders backup)
    before=$(starts backup)
    inside "$holder" quorumctl put keep me >/dev/null
    write_on &
    writer=$!
    for name in $MACHINES; do
        started "$name" >"$RUN/$name/started"
        inside "$name" dpkg -i /shared/quorumd.deb >"$RUN/$name/dpkg" 2>&1 &
        upgrades="$upgrades $!"
    done
    for name in $upgrades; do wait "$name" || failed "dpkg: $(cat "$RUN"/*/dpkg)"; done
    touch "$RUN/stop"
    wait "$writer"
    [ ! -s "$RUN/refused" ] || failed "writes failed: $(head -3 "$RUN/refused")"
    for name in $MACHINES; do
        lacks 'not restarted|has failed' cat "$RUN/$name/dpkg" || failed "$name was not restarted"
        at=$(cat "$RUN/$name/started")
        is_not "$at" "started $name" || failed "$name runs the old program"
    done
    for at in $(for name in $MACHINES; do started "$name"; done | sort -n); do
        [ $((at - last)) -gt 500000 ] || failed "two daemons were restarted at once"
        last=$at
    done
    is "$before" "starts backup" || failed "an upgrade moved the unit"
    shown "an upgrade of all machines at once restarts one daemon after the other: no write failed, and no unit moved"

    inside "$holder" dpkg --remove quorumd >/dev/null 2>&1
    until_so 10 "another machine runs backup.service" one_holder backup
    no_overlap backup
    inside "$holder" test -s /var/lib/quorumd/raft.log
    inside "$holder" test -s /etc/quorumd/quorumd.yaml
    inside "$holder" dpkg -i /shared/quorumd.deb >/dev/null 2>&1
    inside "$holder" systemctl start quorumd.service
    until_so 20 "$holder is ready" ready "$holder"
    is me "inside $holder quorumctl get keep"
    shown "removing the package stops its units and keeps all data; after a new installation the node continues"

    inside "$holder" install -D /dev/null /var/lib/quorumd-backup/old
    inside "$holder" dpkg --purge quorumd >/dev/null 2>&1
    is "" "inside $holder find /var/lib/quorumd /etc/quorumd -type f"
    inside "$holder" test -e /var/lib/quorumd-backup/old
    inside "$holder" test ! -e /etc/needrestart/conf.d/quorumd.conf
    shown "purging the package removes data and configuration, also from mount points, and keeps the backups"
}
