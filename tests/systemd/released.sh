# The parts of `scenario` that begin with the package of the last release: the upgrade that the new
# package refuses, and a service whose supervisors have different versions.

# Sets up a cluster of the released package.
released_cluster() {
    local name
    cp "$QUORUMD_RELEASED_DEB" "$RUN/shared/released.deb"
    for name in $MACHINES; do
        blank_machine "$name"
        inside "$name" dpkg -i /shared/released.deb >"$RUN/$name/dpkg" 2>&1 ||
            failed "dpkg on $name: $(cat "$RUN/$name/dpkg")"
    done
    differences
    on_all systemctl daemon-reload
    for name in $MACHINES; do
        case $name in web1) first_node ;; *) join_cluster "$name" ;; esac
        inside "$name" systemctl enable --quiet --now quorumd.service
        until_so 30 "$name is ready" ready "$name"
    done
    until_so 20 "all three vote" is 3 voters
}

# Prints what changes if the package is unpacked, or if a unit is stopped, started or restarted.
installation_of() {
    inside "$1" dpkg-query --show --showformat='${db:Status-Status} ${Version}\n' quorumd &&
        inside "$1" stat --format=%i /usr/bin/quorumd /usr/bin/quorumctl &&
        inside "$1" systemctl show --property=Id,InvocationID --state=active 'quorumd*' |
        matches . | sort
}

# With this version number, the package of web3 stands for one that is older than the last release.
released_refusal() {
    local before output
    inside web3 sed -i '/^Package: quorumd$/,/^$/s/^Version: .*/Version: 0.7.0/' /var/lib/dpkg/status
    before=$(installation_of web3)
    exits 1 upgrade web3
    prints 'cannot replace version 0.7.0' echo "$output"
    is "$before" "installation_of web3"
    shown "the package refuses to skip a release, and changes nothing"
}

# runs_on MACHINE: succeeds if only this machine has the service, and the new version lists its virtual IP.
runs_on() {
    works mixed && is "$1" "holders mixed" && is "$1" owners && prints "^mixed +$1 +$VIP\b" ctl status
}

# web1 is upgraded, and web2 is not.
released_supervisor() {
    local MACHINES="web1 web2" name unit=quorumd-service@mixed
    worker_unit mixed
    MACHINES="web1 web2 web3" record_addresses
    supervise mixed 'units: [mixed]' "address: $VIP" 'interface: eth0'
    exits 0 upgrade web1
    inside web1 systemctl restart $unit
    inside web1 cmp /usr/bin/quorumctl "/proc/$(property web1 $unit MainPID)/exe"
    is_not "$(running_version web2)" "running_version web1"
    until_so 20 "web1 is a standby" has_standbys mixed 1
    until_so 10 "web2 runs the service" runs_on web2
    is 1 "starts mixed"
    for name in $MACHINES; do VIA=$name lacks '^(note|problem)' ctl services mixed; done
    shown "the new supervisor is the standby of the released one, and both agree on the file"

    for name in web1 web2; do
        crash "$holder" $unit
        moves mixed "its supervisor is killed"
        until_so 10 "$name has the virtual IP" runs_on $name
        until_so 20 "the other host is a standby" has_standbys mixed 1
    done
    for name in web1 web2; do
        cut_off "$holder"
        moves mixed "its host is partitioned"
        heal "$(other_than $name)"
        until_so 30 "$name has the virtual IP" runs_on $name
        until_so 30 "the other host is a standby" has_standbys mixed 1
    done
    retire mixed
    MACHINES="web1 web2 web3" no_shared_address
    shown "the service has failed over in both directions, and has never run twice"
}
