# quorumd from its package, with a service file that has a virtual IP and a check. The check has the
# same times as for keepalived, and all else is the default. The host that fails is a follower in
# the cluster. With nginx on every host, the service file is that of examples/web-server.
# shellcheck shell=bash disable=SC2034,SC2154 # Shares its variables with `cluster`.

CYCLE_SECONDS=2 UNITS=(quorumd quorumd-service@web)

# A hung disk outlasts the watchdog of the daemon, which notices it only after a write.
fault_seconds() { if [ "$1" = hung-disk ]; then echo 20; else echo 12; fi; }

set_up() {
    cp "$here/../../target/quorumd.deb" "$RUN/shared"
    for name in "${MACHINES[@]}"; do
        local place=(--name "$name" --listen "$(address_of "$name"):7400")
        inside "$name" dpkg -i /shared/quorumd.deb
        if [ "$name" = web1 ]; then
            inside web1 quorumd init "${place[@]}"
        else
            inside web1 quorumctl token create --role voter |
                inside "$name" quorumd join --token-file - --voter "${place[@]}"
        fi
        "configure_${service//-/_}" | write "$name" /etc/quorumd/services/web.yaml
        # Renewals need no disk, so an idle cluster would not notice that one hangs.
        write "$name" /etc/systemd/system/writes.service <<END
[Service]
ExecStart=sh -c 'while sleep 5; do quorumctl put %H alive >/dev/null; done'
[Install]
WantedBy=multi-user.target
END
        inside "$name" systemctl enable --quiet --now "${UNITS[@]}" writes
        wait_until get "$name" readyz
    done
}

configure_responder() {
    cat <<END
addresses: [$ADDRESS/24]
interface: eth0
check: {command: [/shared/failover, check], interval: 2s, timeout: 1s, failures: 3}
END
}

configure_nginx() {
    cat <<END
units: [nginx]
addresses: [$ADDRESS]
interface: eth0
check: {command: [curl, -fsS, -o, /dev/null, "http://localhost/"]}
END
}

configure_web_server() { sed "s/10.0.0.100/$ADDRESS/" "$here/../../examples/web-server/web.yaml"; }

get() { inside "$1" curl -fs --max-time 2 --unix-socket /run/quorumd/quorumd.sock "http://q/$2"; }

healthy() {
    for name in "${MACHINES[@]}"; do get "$name" readyz || return; done
    get web1 v1/members | jq -e '[.members[] | select(.role == "voter")] | length == 3' &&
        get web1 v1/elections/service%2Fweb |
        jq -e '[.leader, .candidates[]] | map(.node) | sort == ["web1", "web2", "web3"]' &&
        inside web1 quorumctl members transfer-leader "$(wanted_leader)"
}

leader() { get web1 v1/status | jq -er .leader; }
wanted_leader() { printf '%s\n' "${MACHINES[@]}" | grep -vx "$holder" | shuf -n 1; }

kill_daemons() { kill_units "$@"; }
