# quorumd from its package, with all defaults. The host that fails is a follower in the cluster.

# A fault outlasts the watchdog of the daemon, which notices a hung disk only after a write.
FAULT_SECONDS=20 CYCLE_SECONDS=1 UNITS="quorumd quorumd-address@service"
[ "$fault" != stopped_host ] || FAULT_SECONDS=12

set_up() {
    cp "$here/../../target/quorumd.deb" "$RUN/shared"
    for name in $MACHINES; do
        local place="--name $name --listen $(address_of "$name"):7400"
        inside "$name" dpkg -i /shared/quorumd.deb
        if [ "$name" = web1 ]; then
            inside web1 quorumd init $place
        else
            inside web1 quorumctl token create --role voter |
                inside "$name" quorumd join --token-file - --voter $place
        fi
        write "$name" /etc/quorumd/addresses/service.yaml <<END
address: $ADDRESS/24
interface: eth0
END
        # Renewals need no disk, so an idle cluster would not notice that one hangs.
        write "$name" /etc/systemd/system/writes.service <<END
[Service]
ExecStart=sh -c 'while sleep 5; do quorumctl put %H alive >/dev/null; done'
[Install]
WantedBy=multi-user.target
END
        inside "$name" systemctl enable --quiet --now $UNITS writes
        wait_until get "$name" readyz
    done
}

get() { inside "$1" curl -fs --max-time 2 --unix-socket /run/quorumd/quorumd.sock "http://q/$2"; }

healthy() {
    for name in $MACHINES; do get "$name" readyz || return; done
    get web1 v1/members | jq -e '[.members[] | select(.role == "voter")] | length == 3' &&
        get web1 v1/elections/address%2Fservice |
        jq -e '[.leader, .candidates[]] | map(.node) | sort == ["web1", "web2", "web3"]' &&
        inside web1 quorumctl members transfer-leader "$(wanted_leader)"
}

wanted_leader() { printf '%s\n' $MACHINES | grep -vx "$holder" | shuf -n 1; }

kill_daemons() { kill_units; }
