# keepalived with its default interval. `nopreempt` saves a second move when a host returns.
# `higher_prio_send_advert` is what keepalived.conf(5) offers against the stale ARP entries that two
# masters leave behind. The timeout of the check is below its interval, because keepalived would
# otherwise skip a run, except with the times of examples/web-server. keepalived starts no units, so
# nginx runs on every host.
# shellcheck shell=bash disable=SC2034,SC2154 # Shares its variables with `cluster`.

CYCLE_SECONDS=2 UNITS=(keepalived)

fault_seconds() { echo 12; }

set_up() {
    for name in "${MACHINES[@]}"; do
        write "$name" /etc/keepalived/keepalived.conf <<END
global_defs {
    enable_script_security
    script_user nobody nogroup
}
vrrp_script answers {
    script "$CHECK"
    interval $INTERVAL
    timeout 1
    fall 3
    rise 3
}
vrrp_instance service {
    state BACKUP
    nopreempt
    interface eth0
    virtual_router_id 51
    priority $((250 - 50 * ${name#web}))
    advert_int 1
    higher_prio_send_advert true
    track_script {
        answers
    }
    virtual_ipaddress {
        $ADDRESS/24
    }
}
END
        inside "$name" systemctl enable --quiet --now "$server" "${UNITS[@]}"
    done
}

# A host whose check has not yet recovered is in the state FAULT.
healthy() {
    for name in "${MACHINES[@]}"; do
        inside "$name" systemctl is-active "${UNITS[@]}" || return
        inside "$name" journalctl -b -u keepalived -o cat -n 1 -g 'Entering \w+ STATE' |
            grep -E 'MASTER|BACKUP' || return
    done
}

leader() { echo "$holder"; }

kill_daemons() { kill_units "$@"; }
