# The parts of `scenario` about routine administration: upgrades, reboots, network managers and a
# reinstalled host. None of it may cause an outage.

upgrade() { inside "$1" timeout 180 dpkg -i /shared/quorumd.deb; }
daemon_run() { property "$1" quorumd.service InvocationID; }
has_no_slots() { is "no host reboots" "ctl reboot list"; }
misses_a_peer() { prints '"connected":false' inside "$1" quorumctl status -o json; }
stop_daemon() { inside "$1" systemctl stop quorumd.socket quorumd.service; }
start_daemon() {
    inside "$1" systemctl start quorumd.service
    until_so 30 "$1 is ready" ready "$1"
}

checked_upgrades() {
    local before output configuration=$RUN/web3/etc/quorumd.yaml
    cp "$configuration" "$RUN/valid.yaml"
    before=$(daemon_run web3)
    echo 'no_such_key: 1' >>"$configuration"
    exits 1 upgrade web3
    prints no_such_key echo "$output"
    is "$before" "daemon_run web3"
    ready web3 >/dev/null
    shown "an invalid configuration fails the upgrade, and the daemon keeps running"

    cp "$RUN/valid.yaml" "$configuration"
    inside web3 useradd leaver
    echo 'access: {app: {user: leaver, read: ["*"]}}' >>"$configuration"
    inside web3 systemctl reload quorumd.service
    inside web3 userdel leaver
    exits 0 inside web3 dpkg --configure quorumd
    is_not "$before" "daemon_run web3" || failed "web3 runs the old program"
    prints 'matches nobody.*leaver' inside web3 quorumctl status
    cp "$RUN/valid.yaml" "$configuration"
    inside web3 systemctl reload quorumd.service
    shown "dpkg --configure completes it, and a rule for a deleted user is only reported"

    before=$(daemon_run web3)
    MACHINES=web3 put_file /usr/sbin/policy-rc.d '#!/bin/sh' 'exit 101'
    inside web3 chmod +x /usr/sbin/policy-rc.d
    exits 0 upgrade web3
    is "$before" "daemon_run web3"
    inside web3 rm /usr/sbin/policy-rc.d
    shown "$(grep policy-rc.d <<<"$output")"
}

upgrades_in_turn() {
    local before output waiting
    stop_daemon web3
    until_so 20 "web1 misses web3" misses_a_peer web1
    before=$(daemon_run web1)
    upgrade web1 >"$RUN/web1/dpkg" 2>&1 &
    waiting=$!
    until_so 60 "web1 waits for web3" grep 'needs this voter.*web3' "$RUN/web1/dpkg"
    exits 0 upgrade web3
    is inactive "property web3 quorumd.service ActiveState"
    is "$before" "daemon_run web1"
    start_daemon web3
    wait "$waiting" || failed "dpkg on web1: $(cat "$RUN/web1/dpkg")"
    is_not "$before" "daemon_run web1" || failed "web1 runs the old program"
    shown "a voter that the majority needs waits with its restart, and a stopped daemon is upgraded and stays stopped"

    # This stands for a new version that cannot start on web3.
    MACHINES=web3 put_file quorumd.service.d/broken.conf '[Service]' ExecStart= \
        "ExecStart=/bin/sh -c 'exit 3'"
    exits 1 upgrade web3
    prints 'No other host upgrades' echo "$output"
    before=$(daemon_run web1)
    upgrade web1 >"$RUN/web1/dpkg" 2>&1 &
    waiting=$!
    until_so 60 "web1 waits for web3" grep 'taken, by web3' "$RUN/web1/dpkg"
    inside web3 systemctl stop quorumd.socket
    until_so 20 "the daemon has failed" is failed "property web3 quorumd.service ActiveState"
    exits 0 upgrade web3
    prints 'was down before the upgrade' echo "$output"
    is "$before" "daemon_run web1"
    shown "a daemon that does not return fails its upgrade and stops the rollout, but not the next upgrade of its host"

    inside web3 rm /etc/systemd/system/quorumd.service.d/broken.conf
    exits 0 upgrade web3
    ready web3 >/dev/null
    wait "$waiting" || failed "dpkg on web1: $(cat "$RUN/web1/dpkg")"
    has_no_slots
    shown "an upgrade that repairs it starts the daemon, and the rollout continues"
}

# Prints what changes if one of these units is restarted on web1.
invocations() { inside web1 systemctl show --value --property=InvocationID "$@"; }

library_upgrade() {
    local MACHINES=web1 before output
    local units=(quorumd quorumd-{service@calm,service@calm-ip,once@batch} batch)
    put_file calm.service '[Service]' 'ExecStart=/bin/sleep 1000'
    service_file calm 'units: [calm]'
    service_file calm-ip "address: $VIP" 'interface: eth0'
    put_file batch.service '[Service]' Type=oneshot 'ExecStart=/bin/sleep 1000'
    put_file quorumd-once@batch.timer.d/when.conf '[Timer]' OnCalendar=2020-01-01
    known_jobs batch
    put_file ordinary.service '[Service]' 'ExecStart=/bin/sleep 1000'
    inside web1 systemctl start "${units[@]:1:3}" ordinary
    until_so 20 "the job runs" is activating "property web1 batch ActiveState"
    before=$(invocations "${units[@]}")
    inside web1 sh -ec 'cd /usr/lib/*-linux-gnu* && cp -p libc.so.6 libc.new && mv libc.new libc.so.6'
    exits 0 inside web1 needrestart -r a -l
    prints '^ systemctl restart .*ordinary.service' echo "$output"
    is "$before" 'invocations "${units[@]}"' || failed "needrestart has restarted a unit: $output"
    inside web1 systemctl stop "${units[@]:1:3}" ordinary
    inside web1 rm /etc/quorumd/services/{calm,calm-ip}.yaml
    ctl services remove job/batch >/dev/null
    shown "after an upgrade of libc, needrestart restarts an ordinary service, but no unit of quorumd and no job"
}

standby_package() {
    local unit=quorumd-service@nginx output
    put_file proxied.service '[Unit]' {Requires,After}=nginx.service '[Service]' 'ExecStart=/bin/sleep 1000'
    on_all systemctl enable --quiet nginx
    service_file nginx 'units: [nginx]'
    inside web2 systemctl enable --quiet --now $unit
    until_so 20 "web2 runs nginx" active web2 nginx
    inside web1 systemctl enable --quiet --now $unit
    exits 0 inside web1 dpkg-reconfigure --frontend=noninteractive nginx-common nginx
    skipped web1 start proxied
    is web2 "holders nginx"
    end_service nginx
    is "" "holders nginx"
    on_all systemctl disable --quiet nginx
    shown "the package of nginx is configured on a standby, and starts nothing"
}

# A skipped start satisfies Requires=, in each of the ways in which a unit can be named.
dependents() {
    local MACHINES="web1 web2" unit run=('[Service]' 'ExecStart=/bin/sleep 1000')
    put_file store@.service "${run[@]}"
    put_file db@.service "${run[@]}"
    put_file cache.service "${run[@]}"
    on_all ln -s cache.service /etc/systemd/system/memory.service
    put_file by-alias.service '[Unit]' {Requires,After}=memory.service "${run[@]}"
    put_file by-link.service '[Unit]' After=cache.service "${run[@]}"
    put_file by-instance.service '[Unit]' {Requires,After}=store@one.service "${run[@]}"
    put_file dump@.service '[Unit]' {Requires,After}=db@%i.service "${run[@]}"
    put_file indirect.service '[Unit]' {Requires,After}=by-alias.service "${run[@]}"
    on_all systemctl add-requires --quiet by-link.service cache.service
    service_file db 'units: [store@one, db@main, cache]'
    inside web2 systemctl start quorumd-service@db
    until_so 20 "web2 runs the service" listed '^web2 +running' db
    inside web1 systemctl start quorumd-service@db
    for unit in by-alias by-link by-instance dump@main indirect; do skipped web1 start $unit; done
    inside web1 systemctl start dump@other
    active web1 dump@other

    inside web2 systemctl stop quorumd-service@db
    until_so 20 "web1 runs the service" listed '^web1 +running' db
    for unit in by-alias by-link by-instance dump@main indirect; do
        inside web1 systemctl start $unit
        active web1 $unit
    done
    end_service db
    shown "a unit that requires a listed one starts only on the active host: by an alias, a link, a template or a third unit"
}

generated_units() {
    local MACHINES="web1 web3" unit generator=/etc/systemd/system-generators/slow
    # Like Podman's, this generator takes longer than that of quorumd.
    put_file $generator '#!/bin/bash' 'sleep 1' \
        'unit() { printf "%s\n" [Unit] "${@:2}" [Service] "ExecStart=/bin/sleep 1000" >"$1.service"; }' \
        'unit "$1/pod"' 'unit "$2/pod-requires" Requires=pod.service' \
        'unit "$3/pod-both" {Requires,After}=pod.service' 'mkdir -p "$1/multi-user.target.wants"' \
        'ln -s ../pod.service ../pod-both.service "$1/multi-user.target.wants"'
    on_all chmod +x $generator
    service_file pod 'units: [pod]'
    inside web1 systemctl enable --quiet --now quorumd-service@pod
    until_so 20 "web1 runs the service" active web1 pod
    inside web3 systemctl enable --quiet --now quorumd-service@pod
    for unit in pod pod-{requires,both}; do
        skipped web3 start "$unit"
        inside web1 systemctl start "$unit"
        is web1 "holders $unit"
    done
    shut_down web3
    boot_again web3
    for unit in pod pod-both; do is web1 "holders $unit"; done
    end_service pod
    on_all rm $generator
    shown "a generated unit that is listed, or requires a listed one, starts only on the active host, also at boot"
}

reboot_waits() { prints "waiting: .*$2" journal "$1" --boot -u quorumd-reboot; }

# reboots_now MACHINE: waits until the machine goes down, and boots it.
reboots_now() {
    until_so 120 "$1 goes down" is_off "$1"
    power_off "$1"
    boot_again "$1"
    until_so 30 "$1 has given its slot back" has_no_slots
}

# reboot_settings LINE...: the default check would fail on the units that other parts leave failed.
reboot_settings() { put_file /etc/default/quorumd-reboot CHECK=true "$@"; }

failing_standbys() {
    local holder
    reboot_settings
    worker_unit fragile
    service_file fragile 'units: [fragile]' "ttl: ${TTL}s" \
        'check: {command: [test, "!", -e, /sick], interval: 200ms, failures: 2, grace: 1s}'
    inside web3 systemctl enable --quiet --now quorumd-service@fragile
    until_so 20 "web3 runs the service" works fragile
    start_service fragile
    MACHINES="web1 web2" on_all touch /crash /sick
    inside web3 systemctl start quorumd-reboot
    until_so 120 "web3 waits" reboot_waits web3 'works on none of its standbys'
    until_so 30 "web3 runs the service again" eval 'works fragile && [ "$holder" = web3 ]'
    shown "the last host on which a service works does not reboot: $(journal web3 -u quorumd-reboot | grep -o 'works on none.*' | sed -n 1p)"

    MACHINES="web1 web2" on_all rm /crash /sick
    until_so 180 "the service works on a standby" works fragile web3
    reboots_now web3
    end_service fragile
    no_overlap fragile
    shown "when the standbys are repaired, the service moves to $holder, and web3 reboots"
}

patient_reboots() {
    local MACHINES=web3 version check=
    reboot_settings
    put_file closing.service '[Service]' Type=oneshot \
        "ExecStart=/bin/sh -c 'until [ -e /run/closed ]; do sleep 0.1; done'"
    put_file quorumd-once@closing.timer.d/when.conf '[Timer]' OnCalendar=2020-01-01
    VIA=web3 known_jobs closing
    put_file inhibitor.service '[Service]' 'ExecStart=systemd-inhibit --what=shutdown --who=APT sleep 1000' \
        "ExecStartPost=/bin/sh -c 'until systemd-inhibit --list | grep -q APT; do sleep 0.1; done'"
    inside web3 systemctl daemon-reload
    inside web3 systemctl start quorumd-once@closing inhibitor
    until_so 20 "the job runs" is activating "property web3 closing ActiveState"
    inside web3 systemctl start quorumd-reboot
    until_so 30 "web3 waits for the inhibitor" reboot_waits web3 inhibits
    inside web3 systemctl stop inhibitor
    until_so 30 "web3 waits for the job" reboot_waits web3 job/closing
    inside web3 touch /run/closed
    reboots_now web3
    prints 'ok$' history_of web1 closing
    ctl services remove job/closing >/dev/null
    shown "a reboot waits for an inhibitor and for a job"

    # Before version 257, systemd refuses root only on request.
    version=$(inside web3 systemctl --version | awk 'NR == 1 { print $2 }')
    [ "$version" -ge 257 ] || check=--check-inhibitors=yes
    reboot_settings "REBOOT='mkdir /run/late && systemctl start inhibitor; systemctl reboot $check'"
    inside web3 systemctl start quorumd-reboot
    until_so 30 "web3 waits for the inhibitor" reboot_waits web3 inhibits
    inside web3 systemctl stop quorumd-reboot
    has_no_slots
    inside web3 systemctl stop inhibitor
    inside web3 rmdir /run/late
    inside web3 systemctl start quorumd-reboot
    until_so 30 "the inhibitor has come again" active web3 inhibitor
    until_so 30 "web3 waits again" is 2 "journal web3 --boot -u quorumd-reboot | grep -c 'waiting: .*inhibits'"
    inside web3 systemctl stop inhibitor
    reboots_now web3
    shown "an inhibitor at the last moment only delays the reboot, and a stop of that wait leaves no slot"
}

retried_reboot() {
    reboot_settings "REBOOT='exit 7'"
    inside web3 systemctl start quorumd-reboot
    until_so 30 "the reboot has failed" is failed "property web3 quorumd-reboot ActiveState"
    is 7 "property web3 quorumd-reboot ExecMainStatus"
    prints '^web3 +default +rebooting' ctl reboot list
    stop_daemon web2
    until_so 20 "web3 misses web2" misses_a_peer web3
    reboot_settings
    inside web3 systemctl start quorumd-reboot
    until_so 30 "web3 waits for web2" reboot_waits web3 'needs this voter.*web2'
    start_daemon web2
    reboots_now web3
    shown "a failed reboot keeps its slot, and its retry waits for a voter that is down"

    boot web5 "$(number web5)"
    prepare web5
    on_all tee -a /etc/hosts <<<"$NET.$(number web5) web5" >/dev/null
    # shellcheck disable=SC2046
    ctl token create | inside web5 quorumd join --token-file - $(place web5) >/dev/null
    start_daemon web5
    inside web5 quorumctl reboot begin >/dev/null
    power_off web5
    ctl members remove web5 >/dev/null
    ctl reboot begin --wait 10s >/dev/null
    ctl reboot release web1 >/dev/null
    has_no_slots
    shown "the slot of a removed host is free"
}

# lone_address LINE...: gives web3 a virtual IP that is written with the prefix of its network.
lone_address() {
    MACHINES=web3 service_file lone "address: $VIP/24" 'interface: eth0' "$@"
    inside web3 systemctl enable --quiet --now quorumd-service@lone
    until_so 20 "web3 has the address" is web3 owners
}
has_own_address() { prints "inet $NET.13/24 (brd \S+ )?scope" inside web3 ip -o address show primary; }

network_manager() {
    inside web3 systemctl start NetworkManager
    inside web3 nmcli --terse connection add type ethernet con-name lan ifname eth0 autoconnect no \
        ipv4.method manual ipv4.addresses "$NET.13/24" ipv4.gateway "$NET.254" ipv6.method ignore >/dev/null
    inside web3 nmcli connection up lan >/dev/null
    lone_address
    ip netns exec "qd-web3-$ID" sysctl --quiet net.ipv4.conf.{all,eth0}.promote_secondaries=0
    for _ in 1 2 3; do
        inside web3 nmcli connection up lan >/dev/null
        until_so 20 "web3 has the address again" is web3 owners
        has_own_address
    done
    MACHINES=web3 end_service lone
    is "" owners
    has_own_address
    prints "^default via $NET.254" inside web3 ip route
    inside web3 systemctl stop NetworkManager
    shut_down web3
    boot_again web3
    shown "after nmcli connection up, the virtual IP leaves without the host's own address and default route"
}

# With this `ttl`, the next renewal would restore the address long after these deadlines.
networkd() {
    local command output mac=02:00:00:00:78:13
    MACHINES=web3 put_file /run/systemd/network/lan.network '[Match]' Name=eth0 '[Network]' "Address=$NET.13/24"
    # networkd 252 fails to take over the address that `boot` has added.
    inside web3 ip -4 address flush dev eth0
    inside web3 systemctl start systemd-networkd
    until_so 20 "networkd has configured eth0" prints 'eth0.*configured' inside web3 networkctl list
    lone_address 'ttl: 5m'
    for command in 'systemctl restart systemd-networkd' 'networkctl reconfigure eth0' \
        "ip address del $VIP/32 dev eth0"; do
        # shellcheck disable=SC2086 # The command has several words.
        inside web3 $command
        until_so 20 "networkd has configured eth0" prints 'eth0.*configured' inside web3 networkctl list
        until_so 3 "the address is back after $command" is web3 owners
        has_own_address
    done
    shown "the virtual IP is back at once after systemd-networkd has restarted or reconfigured the interface"

    # Nothing listens there, but the refused connection fills the neighbour table.
    exits 7 page web1 "$VIP"
    prints lladdr inside web1 ip neighbour show "$VIP"
    inside web3 ip link set eth0 address $mac
    until_so 3 "web1 knows the new MAC address" prints $mac inside web1 ip neighbour show "$VIP"
    MACHINES=web3 end_service lone
    shut_down web3
    boot_again web3
    shown "a new MAC address is announced at once"
}

taken_address() {
    local output
    inside web2 ip address add "$VIP/24" dev eth0
    MACHINES=web3 service_file taken "address: $VIP" 'interface: eth0'
    inside web3 systemctl enable --quiet --now quorumd-service@taken
    until_so 30 "the status has the problem" prints "another machine .* answers for $VIP" ctl status
    exits 4 ctl doctor
    shown "a virtual IP that is another host's fixed address: $(grep -m 1 -o 'another machine.*' <<<"$output")"
    inside web2 ip address del "$VIP/24" dev eth0
    until_so 90 "the problem has ended" lacks "another machine" ctl status
    MACHINES=web3 end_service taken
}

wipe() {
    stop_daemon "$1"
    inside "$1" find /var/lib/quorumd /etc/quorumd/tls -mindepth 1 -delete
    inside "$1" rm -rf /etc/quorumd/{quorumd.yaml,ca}
}

reinstalled_host() {
    local VIA=web2 holder output
    worker_unit single
    service_file single 'units: [single]' "address: $VIP" 'interface: eth0' "ttl: ${TTL}s"
    start_service single
    inside web1 systemctl stop quorumd-service@single
    until_so 20 "another host runs the service" works single web1
    cp -a "$RUN/web1/etc/ca" "$RUN/web2/etc"
    inside web2 chown -R quorumd: /etc/quorumd/ca
    echo 'ca: {dir: ca}' >>"$RUN/web2/etc/quorumd.yaml"
    inside web2 systemctl reload quorumd.service
    wipe web1
    first_node
    record_addresses
    inside web1 systemctl start quorumd.service quorumd-service@single
    until_so 30 "web1 says what has happened" prints 'dials this node as the member web1' inside web1 quorumctl status
    until_so 30 "web2 says what has happened" prints 'web1.*second cluster' ctl status
    until_so 20 "the service waits on web1" says web1 quorumd-service@single drained
    fails_with 'dials this node as the member web1' inside web1 quorumctl lock any --wait 1s -- true
    is "$holder" owners
    no_overlap single
    no_shared_address
    shown "quorumd init on the wiped first host runs no service and grants no lock, and both sides say why"

    inside web1 systemctl stop quorumd-service@single
    wipe web1
    # shellcheck disable=SC2046
    ctl token create --role voter --replace web1 |
        inside web1 quorumd join --token-file - --voter $(place web1) >/dev/null
    start_daemon web1
    until_so 30 "all three vote" is 3 voters
    inside web1 systemctl start quorumd-service@single
    until_so 20 "web1 is a standby again" has_standbys single 2
    end_service single
    no_overlap single
    shown "as its status advises, web1 replaces its former self"
}
