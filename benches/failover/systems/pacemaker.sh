# Pacemaker with Corosync, with their default times and WITHOUT FENCING, because containers have no
# fence device. With fencing, a failover also waits for the reset of the failed host, which then
# cannot keep the address. Stickiness saves a second move when a host returns.
#
# The address runs where a clone of the check succeeds. Pacemaker acts on the first failed check, so
# its timeout is as long as the three runs that quorumd and keepalived wait for. With nginx, the
# address, the unit and the check are a group.
# shellcheck shell=bash disable=SC2034,SC2154 # Shares its variables with `cluster`.

CYCLE_SECONDS=2 UNITS=(corosync pacemaker)

fault_seconds() { echo 20; }

set_up() {
    for name in "${MACHINES[@]}"; do
        write "$name" /etc/corosync/corosync.conf <<END
totem {
    version: 2
    cluster_name: web
}
logging {
    to_syslog: yes
}
quorum {
    provider: corosync_votequorum
}
nodelist {
$(for node in "${MACHINES[@]}"; do
            printf 'node {\nname: %s\nnodeid: %s\nring0_addr: %s\n}\n' \
                "$node" "${node#web}" "$(address_of "$node")"
        done)
}
END
        sed "s|CHECK|$CHECK|" "$here/systems/pacemaker-check" |
            inside "$name" install -D /dev/stdin /usr/lib/ocf/resource.d/local/check
        inside "$name" systemctl enable --quiet --now "${UNITS[@]}"
    done
    wait_until leader
    inside web1 crm_attribute --name stonith-enabled --update false
    inside web1 crm_attribute --type rsc_defaults --name resource-stickiness --update 100
    "configure_${service//-/_}" | inside web1 cibadmin --modify --scope configuration --xml-pipe
}

configure_responder() {
    cat <<END
<configuration>
  <resources>
    <clone id="checks">$(check_resource)</clone>
    $(address_resource)
  </resources>
  <constraints>
    <rsc_colocation id="address-with-check" rsc="address" with-rsc="checks" score="INFINITY"/>
  </constraints>
</configuration>
END
}

configure_web_server() { configure_responder; }

configure_nginx() {
    cat <<END
<configuration>
  <resources>
    <group id="web">
      $(address_resource)
      <primitive id="nginx" class="systemd" type="nginx"/>
      $(check_resource)
    </group>
  </resources>
</configuration>
END
}

check_resource() {
    cat <<END
<primitive id="check" class="ocf" provider="local" type="check">
  <meta_attributes id="check-meta">
    <nvpair id="check-threshold" name="migration-threshold" value="1"/>
  </meta_attributes>
  <operations>
    <op id="check-monitor" name="monitor" interval="${INTERVAL}s" timeout="$((2 * INTERVAL + 1))s"/>
  </operations>
</primitive>
END
}

address_resource() {
    cat <<END
<primitive id="address" class="ocf" provider="heartbeat" type="IPaddr2">
  <instance_attributes id="address-parameters">
    <nvpair id="address-ip" name="ip" value="$ADDRESS"/>
    <nvpair id="address-prefix" name="cidr_netmask" value="24"/>
    <nvpair id="address-nic" name="nic" value="eth0"/>
  </instance_attributes>
  <operations>
    <op id="address-monitor" name="monitor" interval="10s" timeout="20s"/>
  </operations>
</primitive>
END
}

leader() { inside web1 crm_mon --one-shot | grep -oP 'Current DC: \Kweb\d'; }

# A failure bans a host until an operator cleans it up.
healthy() {
    local status
    status=$(inside "$holder" crm_mon --one-shot --failcounts) || return
    if grep -E 'fail-count|Failed Resource Actions' <<<"$status"; then
        inside "$holder" crm_resource --cleanup
        return 1
    fi
    local checked='Started: \[ web1 web2 web3 \]'
    [ "$service" != nginx ] || checked="local:check.*Started $holder"
    grep -F 'Online: [ web1 web2 web3 ]' <<<"$status" && grep -E "$checked" <<<"$status" &&
        grep -E "IPaddr2.*Started $holder" <<<"$status"
}

kill_daemons() { kill_units "$@"; }
