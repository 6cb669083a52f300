# PostgreSQL under Patroni, with etcd and vip-manager. All times are the defaults.
# vip-manager 1, which Debian 12 has, speaks only version 2 of etcd's protocol.
# shellcheck shell=bash disable=SC2034,SC2154 # Shares its variables with `cluster`.

CYCLE_SECONDS=10 UNITS=(etcd patroni vip-manager@main)

fault_seconds() { echo 45; }

set_up() {
    for name in "${MACHINES[@]}"; do
        local own
        own=$(address_of "$name")
        write "$name" /etc/default/etcd <<END
ETCD_INITIAL_CLUSTER=web1=http://$NET.11:2380,web2=http://$NET.12:2380,web3=http://$NET.13:2380
ETCD_LISTEN_PEER_URLS=http://$own:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://$own:2380
ETCD_LISTEN_CLIENT_URLS=http://$own:2379
ETCD_ADVERTISE_CLIENT_URLS=http://$own:2379
ETCD_ENABLE_V2=true
END
        write "$name" /etc/patroni/config.yml <<END
scope: main
name: $name
etcd: {hosts: "$NET.11:2379,$NET.12:2379,$NET.13:2379"}
restapi: {listen: "$own:8008", connect_address: "$own:8008"}
bootstrap:
  dcs: {ttl: 30, loop_wait: 10, retry_timeout: 10, postgresql: {use_pg_rewind: true}}
  initdb: [data-checksums, wal-segsize: "1"]
postgresql:
  listen: 0.0.0.0:5432
  connect_address: $own:5432
  data_dir: /var/lib/postgresql/patroni
  bin_dir: $(inside "$name" sh -c 'echo /usr/lib/postgresql/*/bin')
  remove_data_directory_on_rewind_failure: true
  pg_hba: [host all all all trust, host replication all all trust]
  authentication:
    superuser: {username: postgres, password: unused}
    replication: {username: replicator, password: unused}
END
        write "$name" /etc/patroni/main.vip <<END
VIP_IP=$ADDRESS
VIP_NETMASK=24
VIP_INTERFACE=eth0
VIP_TRIGGER_KEY=/service/main/leader
VIP_TRIGGER_VALUE=$name
VIP_DCS_ENDPOINTS=http://$NET.11:2379,http://$NET.12:2379,http://$NET.13:2379
END
        inside "$name" systemctl enable --quiet --now --no-block "${UNITS[@]}"
    done
}

healthy() {
    local get="ip netns exec $HUB curl -fs --noproxy $NET.0/24 --max-time 2"
    $get "$(address_of "$holder"):8008/primary" | grep 'streaming.*streaming' || return
    for name in "${MACHINES[@]}"; do $get "$(address_of "$name"):2379/health" || return; done
}

# The leader of etcd.
leader() {
    for name in "${MACHINES[@]}"; do
        inside "$name" curl -fs --noproxy '*' "$(address_of "$name"):2379/v2/stats/self"
    done | jq -er --slurp '.[] | select(.state == "StateLeader").name'
}

# Patroni checks PostgreSQL and cannot check the responder, so both hang.
hung_service() { signal_services STOP; }
repair_hung_service() { signal_services CONT; }
signal_services() {
    inside "$holder" pkill "-$1" -x postgres || [ "$1" = CONT ]
    inside "$holder" systemctl kill --signal="$1" responder
}

# PostgreSQL is in Patroni's unit, and is spared.
kill_daemons() { inside "$holder" systemctl kill --signal=KILL --kill-whom=main "$@"; }
