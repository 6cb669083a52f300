# The parts of `scenario` about a virtual IP that follows a unit, with the default times.

owners() { machines_where "-- $NET.100\$" cat /proc/net/fib_trie; }
served_by() { works site && [ "$holder" = "$1" ] && is "$1" owners; }
# Prints what changes if the address or the service is interrupted.
incarnations() {
    property web2 quorumd-service@site-ip InvocationID &&
        inside web2 quorumctl elect service/site-ip --list | grep -o 'leader: token [0-9]*' &&
        journal web2 -u quorumd-service@site-ip | matches -c 'gave up' &&
        starts site
}

addresses() {
    local holder before
    worker_unit site
    service_file site-ip "address: $NET.100" 'interface: eth0' 'follows: {election: service/site}'
    service_file site 'units: [site]'
    MACHINES=web2 service_file site 'units: [site]' 'priority: 9' 'preempt: true' 'interface: eth0'
    MACHINES=web3 service_file site 'units: [site]' 'priority: 5'
    on_all systemctl enable --quiet --now quorumd-service@{site,site-ip}
    until_so 20 "web2 takes over" served_by web2
    inside web1 quorumctl status | grep -E "^site-ip +web2 +$NET.100/32" >/dev/null
    inside web1 quorumctl lease list -o json | grep -F '"ttl_ms":8000,' >/dev/null
    shown "the preferred machine runs the service and has its address"

    inside web1 quorumctl pause site >/dev/null
    is "" "holders site"
    until_so 10 "the address is gone" is "" owners
    until_so 10 "web3 says why nothing runs" says web3 quorumd-service@site "is paused"
    inside web1 quorumctl status | grep -E "^site-ip +no host" >/dev/null
    before=$(starts site)
    inside web1 quorumctl resume site >/dev/null
    until_so 20 "web2 serves again" served_by web2
    is $((before + 1)) "starts site"
    shown "a pause stops both on all machines, and only the best one starts after it"

    before=$(incarnations)
    inside web2 systemctl restart quorumd.service
    until_so 20 "web2 is ready" ready web2
    inside web2 dpkg -i /shared/quorumd.deb >/dev/null 2>&1
    is "$before" incarnations
    served_by web2
    shown "a restart of the daemon and an upgrade move neither"

    cut_off web2
    until_so 20 "the second best machine takes over" served_by web3
    heal web2
    until_so 20 "web2 is ready" ready web2
    end_service site-ip
    is "" owners
    retire site
    shown "both leave a machine that is cut off, and the address ends with its unit"
}

# The address of each host is bound to its nginx.
bound_address() {
    local former holder unit=quorumd-service@bound
    on_all sh -c 'uname -n >/var/www/html/index.html'
    service_file bound "address: $NET.100/24" 'interface: eth0'
    put_file $unit.service.d/nginx.conf '[Unit]' {BindsTo,After}=nginx.service \
        '[Install]' WantedBy=nginx.service
    on_all systemctl enable --quiet --now $unit
    until_so 15 "the site answers" site_moved nobody

    former=$holder
    inside "$former" systemctl kill --signal=KILL nginx
    until_so 15 "the site leaves $former" site_moved "$former"
    is "$holder" owners
    inside "$former" systemctl start nginx
    until_so 15 "$former waits for the address again" active "$former" $unit
    shown "$unit is bound to nginx, which is killed on $former, and $holder serves the site"

    former=$holder
    cut_off "$former"
    power_off "$former"
    until_so 15 "the site leaves $former" site_moved "$former"
    boot_again "$former"
    until_so 15 "$former waits for the address again" active "$former" $unit
    site_moved "$former"
    shown "$former loses power, and $holder serves the site, also after $former is back"
    end_service bound
    on_all systemctl disable --quiet --now nginx
    on_all rm -r /etc/systemd/system/$unit.service.d
}
