# The parts of `scenario` about hosts with an agent. web4 belongs to the rule `shop`.

AGENT_TOKEN=/etc/quorumd/agent.token
AGENT_USERS="billing quorumd-files quorumd-once@report orders order-1"

agent_run() { property web4 quorumd-agent.service InvocationID; }
billed_tokens() { journal web4 -u billing | sed -n 's/^billing with token //p'; }

# Installs and starts the program and the unit of the guide for applications.
start_billing() {
    local MACHINES=web4
    put_file /opt/shop/billing.py "$(recipe guides/plain-requests.md billing.py)"
    put_file billing.service "$(recipe guides/applications.md billing.service)"
    inside web4 useradd --system shop
    inside web4 systemctl enable --quiet --now billing
    bills_again
}

bills_again() {
    local before
    before=$(billed_tokens | wc -l)
    # The first line may belong to an earlier step.
    until_so 30 "billing works" at_least $((before + 2)) 'billed_tokens | wc -l'
}

billing_keeps_its_token() {
    bills_again
    is 1 'billed_tokens | sort -u | wc -l'
}

# keeps_leaders EVENT
keeps_leaders() {
    local unit
    billing_keeps_its_token
    for unit in report orders; do
        MACHINES=web4 works $unit
        is 1 "starts $unit"
    done
    shown "the leader keeps its token, and the job and the elected command keep running: $1"
}

agent_host() {
    blank_machine web4
    upgrade web4 >/dev/null
    inside web4 systemctl start quorumd-agent
    prints "ConditionPathExists=$AGENT_TOKEN" journal web4 -u quorumd-agent
    follow_page guides/agents.md 'Add an agent'
    inside web4 systemd-analyze security --threshold=14 --no-pager quorumd-agent.service >/dev/null

    unreadable_token
    member_skips_agent
    team_with_archive
    units_behind_agent
    agent_restarts
    follow_page guides/agents.md 'Replace a token'
    keeps_leaders "a replaced token"
    agent_upgrades
    agent_reboots
    agent_removal
}

unreadable_token() {
    follow_page guides/agents.md 'Stop an agent'
    fails_with 'run: systemctl status quorumd-agent' inside web4 quorumctl doctor
    inside web4 chown root $AGENT_TOKEN
    fails_with 'quorumd-agent.service failed' inside web4 systemctl start quorumd-agent
    until_so 10 "the unit says why" fails_with 'Permission denied' inside web4 systemctl status quorumd-agent
    inside web4 chown quorumd $AGENT_TOKEN
    inside web4 systemctl start quorumd-agent
    until_so 30 "web4 is ready" ready web4
    shown "doctor names a stopped agent, and a token that it cannot read fails its start"
}

member_skips_agent() {
    inside web1 install --owner=quorumd --mode=600 /home/shop.token $AGENT_TOKEN
    inside web1 systemctl enable --quiet --now quorumd-agent
    not_active web1 quorumd-agent.service
    not_active web1 quorumd-agent.socket
    prints '^node: +web1,' ctl status
    shown "a member skips the agent's units, even if it has a token"
}

team_with_archive() {
    blank_machine web5
    install_archive web5
    follow_page guides/agents.md 'Add a team'

    # The agent is stopped too late.
    ctl token create | inside web5 quorumd join --token-file - --name web5 --listen "$NET.15:7400" >/dev/null
    inside web5 systemctl start quorumd
    inside web5 systemctl stop quorumd-agent.socket quorumd-agent.service
    prints '^node: +web5,' inside web5 quorumctl status --wait 30s
    ctl members remove web5 >/dev/null
    power_off web5
    shown "a host with an agent becomes a member, and the stopping agent leaves its socket alone"
}

units_behind_agent() {
    local MACHINES=web4 unit
    # Otherwise the order of the shutdown could be right by chance.
    for unit in $AGENT_USERS; do
        put_file "$unit.service.d/slow.conf" '[Service]' 'ExecStopPost=/bin/sleep 1'
    done
    put_file /etc/quorumd/files.yaml "$(recipe guides/files.md /etc/quorumd/files.yaml)"
    put_file quorumd-once@report.timer.d/when.conf '[Timer]' OnCalendar=2020-01-01 OnActiveSec=1s
    known_jobs report
    worker_unit report
    command_unit orders elect
    command_unit order-1 lock --slots 2
    ctl put app/motd hello >/dev/null

    start_billing
    inside web4 systemctl enable --quiet --now quorumd-{files,once@report.timer} orders order-1
    agent_users_work
    fails_with 'Permission denied' inside web4 runuser -u shop quorumctl status
    shown "the guide's unit, files, a job, an election and a lock work behind the agent; other users cannot connect"
}

agent_users_work() {
    local MACHINES=web4
    until_so 30 "the file is written" is hello "inside web4 cat /run/quorumd-files/motd"
    until_so 30 "the job runs" works report
    until_so 30 "the elected command runs" works orders
    until_so 30 "the lock is held" works order-1
}

agent_restarts() {
    MACHINES=web4 put_file quorumd-agent.service.d/options.conf \
        "$(recipe guides/agents.md 'systemctl edit quorumd-agent')"
    inside web4 systemctl daemon-reload
    inside web4 systemctl restart quorumd-agent
    is hi "inside web4 runuser -u quorumd-files -- curl -fsS --noproxy '*' 127.0.0.1:7401/v1/kv/shop/greeting"
    keeps_leaders "a restart that opens the loopback port"

    crash web4 quorumd-agent
    is hi "inside web4 curl -fsS --unix-socket /run/quorumd/quorumd.sock http://q/v1/kv/shop/greeting"
    keeps_leaders "a crash, during which a request waits"
}

agent_upgrades() {
    local before own=/etc/systemd/system/quorumd-agent.service
    before=$(agent_run)
    inside web4 install --mode=600 /home/shop.2.token $AGENT_TOKEN
    fails_with 'agent.token.*Permission denied' upgrade web4
    inside web4 install --owner=quorumd --mode=600 /home/shop.token $AGENT_TOKEN
    fails_with revoked inside web4 dpkg --configure quorumd
    is "$before" agent_run
    shown "an upgrade fails, and leaves the agent running, if its file has an unreadable or revoked token"

    inside web4 install --owner=quorumd --mode=600 /home/shop.2.token $AGENT_TOKEN
    inside web4 dpkg --configure quorumd >/dev/null
    is /usr/bin/quorumd "inside web4 readlink /proc/$(property web4 quorumd-agent MainPID)/exe"
    is 1 "inside web4 pgrep --count --exact quorumd"
    keeps_leaders "an upgrade"

    before=$(agent_run)
    inside web4 cp /lib/systemd/system/quorumd-agent.service $own
    prints 'restart it yourself' upgrade web4
    is "$before" agent_run
    inside web4 rm $own
    inside web4 systemctl daemon-reload
    shown "an upgrade leaves the operator's own unit of that name alone"
}

agent_reboots() {
    local unit since=@$((EPOCHSECONDS + 1))
    bills_again
    shut_down web4
    is None "json_of web1 'it[\"leader\"]' elect billing --list"
    journalctl --directory="$(on_disk web4 /var/log/journal)" --since="$since" -o cat >"$RUN/shutdown"
    prints '^Stopping quorumd-agent.service' cat "$RUN/shutdown"
    for unit in $AGENT_USERS; do
        prints "^Stopped $unit.service" sed '/^Stopping quorumd-agent.service/q' "$RUN/shutdown"
    done
    shown "at a shutdown, all units stop before the agent, and the leader resigns"

    for unit in $MACHINES; do cut_off "$unit"; done
    boot web4 "$(number web4)"
    says web4 quorumd-agent 'looking for a member' >/dev/null
    active web4 billing
    for unit in $MACHINES; do heal "$unit"; done
    bills_again
    agent_users_work
    shown "the host boots without the voters, and all units work once the voters are back"
}

agent_removal() {
    inside web4 systemctl stop billing orders order-1
    inside web4 dpkg --purge quorumd >/dev/null 2>&1
    lacks '^quorum' inside web4 ps -eo comm
    is "" "inside web4 find /etc/quorumd /etc/systemd/system -name '*agent*' ! -type d"
    shown "purging the package stops the agent, and deletes its token"
}

# wants_agent TOKEN LISTED_TOKEN...: gives web4 one of web1's tokens, and the rule the keys of others.
wants_agent() {
    local file keys=''
    for file in "${@:2}"; do keys+="\"$(inside web1 quorumd agent-token "/home/$file")\", "; done
    mkdir -p "$RUN/ansible/group_vars"
    echo "quorumd_agent_rules: {shop: {keys: [$keys], campaign: billing, max_rate: 100}}" \
        >"$RUN/ansible/group_vars/all.yml"
    ANSIBLE_HOME=$RUN/ansible/home LC_ALL=C.UTF-8 ansible-vault encrypt_string \
        --stdin-name quorumd_agent_token <"$(on_disk web1 "/home/$1")" \
        >"$RUN/ansible/group_vars/shop.yml" 2>"$RUN/ansible/last"
}

# The cluster was installed by hand.
role_manages_agents() {
    local MACHINES="$MACHINES web4" file before
    local -x ANSIBLE_VAULT_PASSWORD_FILE=$RUN/ansible/password
    prepare_ansible
    echo secret >"$ANSIBLE_VAULT_PASSWORD_FILE"
    blank_machine web4
    printf '%s\n' '[shop]' web4 '[quorumd_agents:children]' shop >"$RUN/ansible/agents.ini"
    for file in old new; do
        inside web1 quorumd agent-token /home/$file --members web1,web2,web3 >/dev/null
    done
    printf '%s\n' agents: '  listen: ":7404"' '# none yet' '' '  rules: {}' '# by hand' \
        'shutdown_grace: 9s' >>"$RUN/web2/etc/quorumd.yaml"

    wants_agent old old
    previews 4 --tags agents
    play_succeeds --tags agents
    is '# by hand shutdown_grace: 9s' "grep -A 1 'by hand' $RUN/web2/etc/quorumd.yaml | xargs"
    ctl doctor >&2
    start_billing
    play_changes_nothing --tags agents
    shown "the role opens the port, writes the rule and installs an agent, and a second run changes nothing"

    wants_agent new old
    play_fails 'was not installed: no rule lists its key' --limit web4
    cmp "$(on_disk web1 /home/old)" "$RUN/web4/etc/agent.token"
    shown "the role installs no token that would be refused"

    before=$(agent_run && daemon_run web1)
    wants_agent new old new
    previews 1 --limit web4
    play_succeeds --tags agents
    wants_agent new new
    play_succeeds --tags agents --limit '!web4'
    cmp "$(on_disk web1 /home/new)" "$RUN/web4/etc/agent.token"
    lacks "$(inside web1 quorumd agent-token /home/old)" cat "$RUN"/web[123]/etc/quorumd.yaml
    is "$before" 'agent_run && daemon_run web1'
    billing_keeps_its_token
    shown "the role replaces the token without a restart, and the leader keeps its fencing token"

    journal web4 -o export >"$RUN/ansible/journals"
    is "" "matches -lF qa1. $RUN/ansible/{log,journals} $RUN/shared/arguments"
    shown "no token is in Ansible's verbose output, in a journal or on a command line"
}
