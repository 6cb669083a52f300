# keepalived with its default interval. `nopreempt` saves a second move when a host returns.
# `higher_prio_send_advert` is what keepalived.conf(5) offers against the stale ARP entries that two
# masters leave behind.

FAULT_SECONDS=10 CYCLE_SECONDS=1 UNITS=keepalived

set_up() {
    for name in $MACHINES; do
        write "$name" /etc/keepalived/keepalived.conf <<END
vrrp_instance service {
    state BACKUP
    nopreempt
    interface eth0
    virtual_router_id 51
    priority $((250 - 50 * ${name#web}))
    advert_int 1
    higher_prio_send_advert true
    virtual_ipaddress {
        $ADDRESS/24
    }
}
END
        inside "$name" systemctl enable --quiet --now $UNITS
    done
}

healthy() {
    for name in $MACHINES; do inside "$name" systemctl is-active $UNITS || return; done
}

kill_daemons() { kill_units; }
