# The parts of `scenario` that follow the procedures of docs/operations/. Each part starts with empty
# machines, causes what a procedure is for, and checks what the page does not show.

# new_hosts MACHINE...: boots empty machines, to which the reader has copied the package.
new_hosts() {
    local name
    for name; do
        blank_machine "$name"
        inside "$name" tee -a /etc/hosts <<<"$NET.$(number web5) web5" >/dev/null
        inside "$name" ln -s /shared/quorumd.deb /home
    done
}

three_new_voters() {
    new_hosts web1 web2 web3
    follow_page operations/install.md 'Install three voters'
}

lose_data() {
    local name
    for name; do
        stop_daemon "$name"
        inside "$name" find /var/lib/quorumd -mindepth 1 -delete
    done
}

# Starts the daemons, which have lost their data. No earlier step may let them form a cluster.
empty_voters_wait() {
    on_all systemctl start quorumd
    fails_with 'quorumctl bootstrap' ctl status --wait 10s
    fails_with 'quorumctl backup restore' ctl doctor
    exits 5 ctl get app/color
    shown "empty voters serve nothing, and name the commands that start a cluster"
}

manual_routine() {
    three_new_voters
    ctl members transfer-leader web3 >/dev/null
    until_so 30 "web3 leads" prints '^leader: +web3' ctl status --wait
    follow_page operations/cluster.md 'Check the cluster'

    stop_daemon web3
    until_so 30 "web1 has dialed web3" prints 'connection refused' ctl status --wait
    follow_page troubleshooting.md 'Start with `doctor`'
    start_daemon web3

    new_hosts web5
    start_prometheus
    follow_page operations/monitoring.md 'Set up Prometheus'
    power_off web5

    new_hosts web4
    upgrade web4 >/dev/null
    follow_page guides/agents.md 'Add an agent'
    follow_page operations/cluster.md 'Rotate the CA'
    inside web4 systemctl restart quorumd-agent
    until_so 30 "the agent starts with its renewed token" ready web4
    lose_data web1
    start_daemon web1
    is blue 'ctl get app/color'
    shown "with the new secret, a voter returns by itself after the loss of its data"

    inside web1 rm /home/shop.new.token
    until_so 30 "all voters are back" prints 'no problems found' ctl doctor
    ctl ca rotate --force >/dev/null 2>&1
    until_so 30 "the rotation has ended" lacks '^rotation:' ctl ca status
    until_so 30 "the agent's token is outdated" prints '^web4@shop .* outdated' ctl agents
    follow_page guides/agents.md 'After a change of the CA'
    inside web4 systemctl restart quorumd-agent
    until_so 30 "the agent starts with its renewed token" ready web4
}

# Runs the Prometheus of this host on web5, with an empty configuration.
start_prometheus() {
    local MACHINES=web5
    cp "$(command -v prometheus)" "$(command -v promtool)" "$(on_disk web5 /usr/bin)"
    put_file /etc/prometheus/prometheus.yml
    put_file prometheus.service '[Service]' 'ExecReload=kill -HUP $MAINPID' \
        'ExecStart=prometheus --config.file=/etc/prometheus/prometheus.yml'
    inside web5 systemctl start prometheus
    until_so 30 "Prometheus is ready" inside web5 curl -fsS --noproxy '*' localhost:9090/-/ready
}

manual_members() {
    three_new_voters
    new_hosts web4
    follow_page operations/install.md Learners
    follow_page operations/cluster.md 'Replace a join token'
    ctl members remove web4 >/dev/null
    lose_data web4
    start_daemon web4
    shown "the new token admits a learner"
    learner_returns

    ctl members remove web4 >/dev/null
    new_hosts web4 web5
    follow_page operations/cluster.md 'Add voters'
    is blue 'inside web5 quorumctl get app/color'
    follow_page operations/cluster.md 'Remove a host'
}

learner_returns() {
    ctl members remove web4 >/dev/null
    lose_data web4
    ctl token create --ephemeral 5s >"$RUN/web4/etc/join.token"
    start_daemon web4
    prints "web4 *learner *$NET.14:7400" ctl members
    stop_daemon web4
    until_so 30 "web4 is removed" lacks web4 ctl members
    start_daemon web4
    shown "an ephemeral learner is removed while it is down, and returns"
}

manual_recovery() {
    three_new_voters
    new_hosts web5
    upgrade web5 >/dev/null
    follow_page operations/backup.md 'Save a backup'
    follow_page operations/backup.md 'Nightly backups'
    ctl put app/color red >/dev/null
    follow_page operations/backup.md 'Drill a restore'
    is red 'ctl get app/color'
    power_off web5
    follow_page operations/backup.md Restore
    follow_page operations/recovery.md 'Raise the tokens'

    new_hosts web3
    follow_page operations/recovery.md 'Replace a voter of a declared cluster'
    lose_data web2 web3
    follow_page operations/recovery.md 'Quorum lost for good'
    lose_data web1 web2 web3
    empty_voters_wait
    follow_page operations/recovery.md 'In a declared cluster'
    fails_with '^quorumctl: ' ctl bootstrap
    is blue 'ctl get app/color'
    shown "a bootstrap of the restored cluster is refused"

    lose_data web1 web2 web3
    empty_voters_wait
    follow_page operations/recovery.md 'Without a backup'
    fails_with 'no key is named' ctl get app/color
}

manual_address() {
    local name voters="web1=$NET.11:7400,web2=$NET.12:7400,web3=$NET.13:7400"
    three_new_voters
    on_all sed -i "s/^voters:.*/voters: [$voters]/" /etc/quorumd/quorumd.yaml
    # A voter listens on the IP address of its entry, which takes a restart.
    for name in $MACHINES; do
        stop_daemon "$name"
        start_daemon "$name"
    done
    ctl members set --voters "$voters" >/dev/null 2>&1

    inside web2 ip address delete "$NET.12/24" dev eth0
    inside web2 ip address add "$NET.19/24" dev eth0
    follow_page operations/cluster.md 'Change the address of a host'
    is blue 'inside web2 quorumctl get app/color'
}

# copy_volumes MACHINE...: gives web6 a snapshot of web1's data, web7 one of web2's, and so on. All
# snapshots are of the same moment.
copy_volumes() {
    local name MACHINES=$*
    on_all systemctl kill --signal=STOP quorumd.service
    for name; do cp -aT "$RUN/$name/lib" "$RUN/web$((${name#web} + 5))/lib"; done
    on_all systemctl kill --signal=CONT quorumd.service
}

manual_copies() {
    local name
    three_new_voters
    # Unlike `new_hosts`, these do not get the addresses of the voters in /etc/hosts.
    for name in web6 web7 web8; do
        boot "$name" "$(number "$name")"
        upgrade "$name" >/dev/null 2>&1
    done
    copy_volumes web1 web2 web3
    ctl put app/color green >/dev/null
    follow_page operations/backup.md 'Try out snapshots of volumes'
    is green 'ctl get app/color'
    power_off web8

    let_copies_reach_web3
    follow_page operations/recovery.md 'A copy has reached a member'
    inside web3 grep -qa 'app/color..red' /home/web3.backup
    follow_page operations/recovery.md 'Raise the tokens'
}

# Makes web3 follow copies of web1 and web2, and then meet the originals again.
let_copies_reach_web3() {
    local name
    stop_daemon web3
    # The copies must have all that web3 has applied, or it would stop serving instead.
    ctl put app/color blue >/dev/null
    is blue 'inside web2 quorumctl get app/color'
    copy_volumes web1 web2
    for name in web6 web7; do
        cp -a "$RUN/web1/etc/cluster.secret" "$RUN/$name/etc"
        inside "$name" ip route delete blackhole "$NET.13"
        inside "$name" systemctl start quorumd
    done
    until_so 30 "the copies are ready" ready web6
    inside web6 quorumctl put app/color red >/dev/null

    for name in web1 web2; do inside web3 ip route add blackhole "$NET.$(number $name)"; done
    start_daemon web3
    is red 'inside web3 quorumctl get app/color'
    until_so 30 "web3 has met both copies" prints '2 of 2 peers' property web3 quorumd.service StatusText
    inside web3 ip route flush type blackhole
    until_so 30 "web1 has met web3" fails_with "met a copy of web1's volume" ctl doctor
}

manual_init() {
    new_hosts web1 web2 web3
    on_all dpkg -i /shared/quorumd.deb >/dev/null 2>&1
    follow_page operations/init-and-join.md 'Create the cluster'
    new_hosts web3
    follow_page operations/init-and-join.md 'Replace a host with a join token'
    is 3 voters

    ctl put app/color blue >/dev/null
    ctl backup save /home/today.backup >/dev/null
    lose_data web1 web2 web3
    empty_voters_wait
    follow_page operations/init-and-join.md 'Rebuild the cluster'
    follow_page operations/init-and-join.md 'Copy the CA key to a second voter'

    inside web2 sed -i '/^ca:/d' /etc/quorumd/quorumd.yaml
    inside web2 rm -r /etc/quorumd/ca
    inside web2 systemctl reload quorumd
    power_off web1
    until_so 30 "the others have a leader" inside web2 quorumctl list
    follow_page operations/recovery.md 'The CA key is lost'
}

manual_upgrade() {
    cp "$QUORUMD_RELEASED_DEB" "$RUN/shared/quorumd.deb"
    new_hosts web1 web2 web3
    on_all dpkg -i /shared/quorumd.deb >/dev/null 2>&1
    declare_released_cluster
    inside web1 cp /shared/quorumd.deb /home/previous.deb
    cp "$PACKAGE" "$RUN/shared/quorumd.deb"

    upgrade web1 >/dev/null
    follow_page operations/upgrades.md 'Undo an upgrade'
    is 1 "on_all quorumctl status -o yaml | grep ^version | sort -u | wc -l"
    follow_page operations/upgrades.md 'Upgrade the cluster'
    is blue 'ctl get app/color'
}
