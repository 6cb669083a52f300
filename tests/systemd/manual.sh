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

    new_hosts web3
    follow_page operations/recovery.md 'Replace a voter of a declared cluster'
    lose_data web2 web3
    follow_page operations/recovery.md 'Quorum lost for good'
    lose_data web1 web2 web3
    follow_page operations/recovery.md 'In a declared cluster'
}

manual_init() {
    new_hosts web1 web2 web3
    on_all dpkg -i /shared/quorumd.deb >/dev/null 2>&1
    follow_page operations/install.md 'With `init` and `join`'
    new_hosts web3
    follow_page operations/recovery.md 'Replace a host with a join token'
    is 3 voters
    follow_page operations/cluster.md 'Copy the CA key to a second voter'

    inside web2 sed -i '/^ca:/d' /etc/quorumd/quorumd.yaml
    inside web2 rm -r /etc/quorumd/ca
    inside web2 systemctl reload quorumd
    power_off web1
    until_so 30 "the others have a leader" inside web2 quorumctl list
    follow_page operations/recovery.md 'The CA key is lost'
}

manual_upgrade() {
    cp "$QUORUMD_RELEASED_DEB" "$RUN/shared/quorumd.deb"
    three_new_voters
    inside web1 cp /shared/quorumd.deb /home/previous.deb
    cp "$PACKAGE" "$RUN/shared/quorumd.deb"

    upgrade web1 >/dev/null
    follow_page operations/upgrades.md 'Undo an upgrade'
    is 1 "on_all quorumctl status -o yaml | grep ^version | sort -u | wc -l"
    follow_page operations/upgrades.md 'Upgrade the cluster'
    is blue 'ctl get app/color'
}
