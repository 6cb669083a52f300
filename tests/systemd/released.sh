# The parts of `scenario` that begin with the package of the last release: the upgrades that the new
# package refuses, and a service whose supervisors have different versions.

# Sets up a cluster of the released package. `FORMAT` limits the format of its debug programs.
released_cluster() {
    local name
    cp "$QUORUMD_RELEASED_DEB" "$RUN/shared/released.deb"
    for name in $MACHINES; do
        blank_machine "$name"
        inside "$name" dpkg -i /shared/released.deb >"$RUN/$name/dpkg" 2>&1 ||
            failed "dpkg on $name: $(cat "$RUN/$name/dpkg")"
    done
    differences
    [ -z "${FORMAT:-}" ] || put_file quorumd.service.d/format.conf '[Service]' "Environment=QUORUMD_FORMAT=$FORMAT"
    on_all systemctl daemon-reload
    for name in $MACHINES; do
        case $name in web1) first_node ;; *) join_cluster "$name" ;; esac
        inside "$name" systemctl enable --quiet --now quorumd.service
        until_so 30 "$name is ready" ready "$name"
    done
    until_so 20 "all three vote" is 3 voters
}

# Makes web4 an agent with the released package and the released manual, which shows its output.
add_released_agent() {
    blank_machine web4
    inside web4 dpkg -i /shared/released.deb >/dev/null 2>&1
    git -C "$here/../.." archive 8f4fdd4 docs | tar --extract --directory="$RUN"
    DOCS=$RUN/docs follow_page guides/agents.md 'Add an agent'
}

# Prints what changes if the package is unpacked, or if a unit is stopped, started or restarted.
installation_of() {
    inside "$1" dpkg-query --show --showformat='${db:Status-Status} ${Version}\n' quorumd &&
        inside "$1" stat --format=%i /usr/bin/quorumd /usr/bin/quorumctl &&
        inside "$1" systemctl show --property=Id,InvocationID --state=active 'quorumd*' 'old*' |
        matches . | sort
}

# refuses MACHINE PATTERN...: the upgrade must fail with all these lines, and change nothing.
refuses() {
    local before pattern output
    before=$(installation_of "$1")
    exits 1 upgrade "$1"
    for pattern in "${@:2}" '^Nothing was stopped'; do prints "$pattern" echo "$output"; done
    is "$before" "installation_of $1"
}

# accepts MACHINE [VARIABLE=VALUE]: runs only the check, so that the machine keeps the released package.
accepts() {
    dpkg-deb --info "$PACKAGE" preinst >"$RUN/shared/preinst"
    inside "$1" env "${@:2}" sh /shared/preinst upgrade "$(installed_version "$1")"
}

older_unit_files() {
    worker_unit old
    put_file /etc/quorumd/addresses/old.yaml "address: $VIP" 'interface: eth0'
}

released_units() {
    local kind
    older_unit_files
    accepts web1
    for kind in elect lock address; do
        inside web1 systemctl enable --quiet quorumd-$kind@old
        refuses web1 "quorumd-$kind@old.service is enabled"
        inside web1 systemctl disable --quiet quorumd-$kind@old
        inside web1 systemctl start quorumd-$kind@old
        until_so 20 "quorumd-$kind@old runs" listed '^old .* running'
        [ $kind != elect ] || until_so 10 "its unit works" works old
        refuses web1 "quorumd-$kind@old.service is active"
        inside web1 systemctl stop quorumd-$kind@old
        until_so 20 "the entry has ended" lacks ^old ctl services
    done
    is 1 "starts old"
    shown "an older unit that is enabled or active refuses the upgrade, and keeps running"

    inside web2 systemctl start quorumd-lock@old
    until_so 20 "web2 has the lock" active web2 quorumd-lock@old
    inside web1 systemctl start quorumd-lock@old
    until_so 20 "web1 waits" active web1 quorumd-lock-keeper@old
    refuses web1 'quorumd-lock-keeper@old.service is active'
    on_all systemctl stop quorumd-lock@old
    shown "so does a lock for which this host only waits"

    MACHINES=web1 put_file bound.service.d/lock.conf '[Unit]' After=quorumd-lock@old.service
    MACHINES=web1 put_file /etc/fstab 'tmpfs /srv/old tmpfs x-systemd.after=quorumd-lock@old.service 0 0'
    MACHINES=web1 put_file own.service '[Service]' 'ExecStart=/usr/bin/quorumctl lock own --as-unit %n'
    refuses web1 'lock.conf uses one' '/etc/fstab uses one' 'own.service uses one'
    inside web1 rm /etc/systemd/system/bound.service.d/lock.conf
    MACHINES=web1 put_file /etc/fstab '# was x-systemd.after=quorumd-lock@old.service'
    MACHINES=web1 put_file own.service '[Service]' 'ExecStart=/usr/bin/quorumctl lock own -- systemd-run --unit=a true'
    inside web1 systemctl daemon-reload
    accepts web1
    shown "so do a unit and a mount that are bound to a lock, and a unit with --as-unit"
}

released_files() {
    local MACHINES=web1 followed
    service_file db 'units: [old]' 'replaces: [quorumd-lock@data]'
    refuses web1 'db.yaml: remove "replaces"'
    service_file db '{units: [old], "replaces": []}'
    refuses web1 'db.yaml: remove "replaces"'

    service_file db 'units: [old]' "address: $VIP" 'interface: eth0' '# replaces: [quorumd-lock@data]'
    for followed in 'election: db' 'lock: db' 'election: old' 'election: address/db'; do
        service_file follower 'units: [other]' "follows: {$followed}"
        refuses web1 'follower.yaml: follow the election service/db$'
    done
    shown "a service file with replaces, or one that follows the name of an older unit, refuses the upgrade"

    for followed in 'election: service/db' 'election: follower' 'lock: old' 'key: db'; do
        service_file follower 'units: [other]' "follows: {$followed}"
        accepts web1
    done
    inside web1 rm /etc/quorumd/services/{db,follower}.yaml
    shown "a service may follow another service, a key, or an application, even one with its own name"
}

released_cluster_units() {
    local id
    older_unit_files
    inside web3 systemctl start quorumd-{elect,lock,address}@old
    until_so 20 "all three run" is 3 "ctl services | grep -c '^old .* running'"
    refuses web1 ' election/old on web3' ' lock/old on web3' ' address/old on web3'
    shown "older units on another host refuse the upgrade"

    MACHINES=web1 service_file new 'units: [old]'
    inside web1 systemctl start quorumd-service@new
    until_so 20 "the service waits" listed '^web1 .*which this service replaces' new
    refuses web1 'service/new on web1 waits for one'
    power_off web3
    until_so 30 "the service runs" listed '^web1 +running' new
    refuses web1 ' election/old on web3' ' lock/old on web3' ' address/old on web3'
    shown "so do those of a host that is down, which could return beside the service"

    for id in {election,lock,address}/old; do
        until_so 30 "$id is forgotten" ctl services remove "$id"
    done
    accepts web1
    boot_again web3
    MACHINES=web1 end_service new

    command_unit reports elect
    command_unit crawler lock --slots 2 --info crawler # as in the changelog
    inside web2 systemctl start reports crawler
    inside web2 curl -fsS --unix-socket /run/quorumd/quorumd.sock -X POST 'http://q/v1/lead/steps?for=1m&id=web2' >/dev/null
    until_so 20 "the commands and the application run" is 3 "ctl services | grep -c ' running '"
    accepts web1
    shown "commands and applications under elections and locks do not refuse the upgrade"

    command_unit plain lock
    inside web2 systemctl start plain
    until_so 20 "the command runs" listed '^plain .* running'
    refuses web1 ' lock/plain on web2' QUORUMD_HOSTS_CHECKED=yes
    accepts web1 QUORUMD_HOSTS_CHECKED=yes
    accepts web2
    inside web2 systemctl stop reports crawler plain
    shown "a command that looks like an older unit needs the operator's word on the other hosts"
}

released_agent_units() {
    local MACHINES=web1
    MACHINES="web1 web2 web3" add_released_agent
    MACHINES="web1 web4" worker_unit orders
    service_file orders 'units: [orders]'
    inside web1 systemctl start quorumd-service@orders
    until_so 20 "the service runs" works orders
    accepts web2

    inside web4 systemctl start quorumd-elect@orders
    until_so 20 "the older unit waits" prints 'token .*@shop' ctl elect orders --list
    refuses web2 ' election/orders behind the agents of @shop waits for a service'
    inside web4 systemctl stop quorumd-elect@orders
    accepts web2
    end_service orders
    shown "an older unit that has only waited behind an agent refuses the upgrade"
}

released_silence() {
    cut_off web1
    refuses web1 'cannot read from a quorum'
    heal web1
    until_so 30 "web1 is ready" ready web1
    shown "a daemon without a quorum refuses the upgrade"

    MACHINES=web2 put_file quorumd.service.d/hung.conf '[Service]' Type=exec WatchdogSec=0 ExecStart= \
        'ExecStart=/bin/sleep 1000'
    inside web2 systemctl daemon-reload
    inside web2 systemctl restart quorumd.service
    refuses web2 'does not report a format'
    inside web2 systemctl revert --quiet quorumd.service 2>/dev/null
    stop_daemon web2
    start_daemon web2
    shown "so does a daemon that does not respond"

    MACHINES=web1 service_file new 'units: [old]'
    inside web1 systemctl stop quorumd.service
    refuses web1 'its daemon is not running'
    exits 0 inside web1 env QUORUMD_HOSTS_CHECKED=yes dpkg -i /shared/quorumd.deb
    is inactive "property web1 quorumd.service ActiveState"
    start_daemon web1
    shown "a stopped daemon with service files needs the operator's word, and its socket does not start it"
}

cluster_format() { json_of web1 'it["format"]' status; }

released_format() {
    local name
    add_released_agent
    refuses web4 'the cluster has format 7'
    shown "a cluster with format 7 refuses the upgrade of its agent"

    ctl put app/color blue >/dev/null
    # With its format and this version number, web3 stands for a member that was never upgraded.
    inside web3 sed -i 's/0\.7\.0/0.6.0/g' /usr/bin/quorumd
    MACHINES="web1 web2" on_all rm /etc/systemd/system/quorumd.service.d/format.conf
    for name in $MACHINES; do
        stop_daemon "$name"
        inside "$name" systemctl daemon-reload
        start_daemon "$name"
    done
    until_so 30 "all members respond" is 3 "ctl status --cluster | grep -cE ' 0\.[67]\.0'"
    refuses web1 'the cluster has format 7' ' web3 holds the format back: it runs 0.6.0'
    fails_with 'has format 7' accepts web1 QUORUMD_HOSTS_CHECKED=yes
    stop_daemon web3
    refuses web1 ' web3 holds the format back: it does not respond'
    stop_daemon web2
    refuses web1 'the cluster has format 7'
    shown "a running cluster with format 7 refuses the upgrade, and names the member that holds it back"

    stop_daemon web1
    inside web3 rm /etc/systemd/system/quorumd.service.d/format.conf
    for name in $MACHINES; do prints 'were not checked' upgrade "$name"; done
    MACHINES="web1 web2" on_all systemctl start --no-block quorumd.service
    until_so 30 "web1 is ready" ready web1
    is 8 cluster_format
    start_daemon web3
    is blue 'inside web3 quorumctl get app/color'
    until_so 30 "the cluster has the newest format" is 9 cluster_format
    shown "stopped members are upgraded together, a quorum serves, and the last member catches up"

    until_so 30 "the agent is ready" ready web4
    exits 0 upgrade web4
    shown "then the agent is upgraded too"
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
