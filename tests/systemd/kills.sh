# The parts of `scenario` about SIGKILL for the daemon and for the supervisor of a virtual IP. The
# lease lasts an hour, so nothing here happens by expiry. benches/failover measures the times.

# kill_units MACHINE UNIT...: stops the processes first, so that none reacts to the end of another.
kill_units() {
    inside "$1" systemctl kill --signal=STOP --kill-whom=main "${@:2}"
    inside "$1" systemctl kill --signal=KILL --kill-whom=main "${@:2}"
}

# runs_with_standby ID MACHINE: succeeds if this machine has the address, and another one waits.
runs_with_standby() {
    listed "^$2 +running" "$1" && is "$2" owners && is 2 "ctl elect $1 --list | grep -c ' lease '"
}
leading_token() { ctl elect "$1" --list | grep -o 'leader: token [0-9]*'; }

# survives_kills ID UNIT: kills each program of the holder, with and without a standby.
survives_kills() {
    local id=$1 unit=$2 token pid
    record_addresses
    inside web2 systemctl start "$unit"
    until_so 30 "web2 runs $id" listed '^web2 +running' "$id"
    inside web3 systemctl start "$unit"
    until_so 20 "web3 waits" runs_with_standby "$id" web2

    token=$(leading_token "$id")
    pid=$(property web2 quorumd MainPID)
    kill_units web2 quorumd
    until_so 20 "the daemon is back" eval "ready web2 && is_not $pid 'property web2 quorumd MainPID'"
    is "$token" "leading_token $id"
    lacks Deleted cat "$RUN/shared/addresses.web2"
    shown "$id stays where it is when its daemon is killed"

    kill_units web2 "$unit"
    until_so 20 "web3 takes over" runs_with_standby "$id" web3
    shown "it moves when its supervisor is killed"

    ctl members transfer-leader web3 >/dev/null
    kill_units web3 quorumd "$unit"
    until_so 20 "web2 takes over" runs_with_standby "$id" web2
    shown "it moves when both are killed on the cluster's leader"

    inside web3 systemctl stop "$unit"
    token=$(leading_token "$id")
    kill_units web2 "$unit"
    until_so 20 "web2 runs $id under a new lease" \
        eval "is_not '$token' 'leading_token $id' && listed '^web2 +running' $id && is web2 owners"
    shown "without a standby, the next supervisor does not wait for the old lease"

    inside web2 systemctl stop "$unit"
    is "" owners
    no_shared_address
}

killed_service() {
    service_file bare "addresses: [$VIP]" 'interface: eth0' 'ttl: 1h'
    survives_kills service/bare quorumd-service@bare
    end_service bare
}

killed_with_units() {
    worker_unit laden
    service_file laden 'units: [laden]' "addresses: [$VIP]" 'interface: eth0' 'ttl: 1h'
    survives_kills service/laden quorumd-service@laden
    end_service laden
    no_overlap laden
}

# A request that waits at the socket counts towards the socket's limit at each start.
crashing_daemon() {
    local request
    MACHINES=web2 put_file quorumd.service.d/crash.conf '[Service]' ExecStart= ExecStart=/bin/false
    inside web2 systemctl daemon-reload
    kill_units web2 quorumd
    inside web2 curl -fsS --max-time 120 --unix-socket /run/quorumd/quorumd.sock http://q/healthz >/dev/null &
    request=$!
    until_so 60 "the daemon has crashed often" at_least 25 "property web2 quorumd NRestarts"
    active web2 quorumd.socket

    inside web2 systemctl revert --quiet quorumd.service 2>/dev/null
    wait "$request"
    until_so 20 "web2 is ready" ready web2
    shown "the socket and its waiting request outlast a daemon that crashes at each start"
}
