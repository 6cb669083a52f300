# The parts of `scenario` that follow the instructions in examples/, as the package installs them.

# follow EXAMPLE: adapts the example's files to each machine, and runs the commands of its README.
follow() {
    local name
    for name in $MACHINES; do
        inside "$name" cp -r "/usr/share/doc/quorumd/examples/$1" /srv
        inside "$name" find "/srv/$1" -type f -exec sed -i \
            "s/web1/$name/; s/10\.0\.0\.1:/$NET.$(number "$name"):/; s/10\.0\.0\./$NET./" {} +
        inside "$name" env --chdir="/srv/$1" SYSTEMD_LOG_LEVEL=warning sh -ec \
            "$(inside "$name" sed -n '/^```sh/,/^```/{/^```/!p}' "/srv/$1/README.md")"
    done
}

# site_moved FORMER: succeeds if another machine than FORMER serves the site. Sets `holder`.
site_moved() {
    holder=$(inside "$(other_than "$1")" curl -fs --noproxy '*' --max-time 0.5 "$NET.100") &&
        [ "$holder" != "$1" ]
}

web_server() {
    local former
    on_all sh -c 'uname -n >/var/www/html/index.html'
    follow web-server
    until_so 15 "the site answers" site_moved nobody

    former=$holder
    inside "$former" systemctl kill --signal=KILL nginx
    until_so 15 "the site leaves $former" site_moved "$former"
    is "" "inside $former ip -o address show to $NET.100"
    inside "$former" systemctl start nginx
    until_so 15 "$former asks for the address again" active "$former" quorumd-address@web
    shown "examples/web-server: nginx is killed on $former, and $holder serves the site"

    former=$holder
    cut_off "$former"
    power_off "$former"
    until_so 15 "the site leaves $former" site_moved "$former"
    boot_again "$former"
    until_so 15 "$former asks for the address again" active "$former" quorumd-address@web
    site_moved "$former"
    shown "$former loses power, and $holder serves the site, also after $former is back"
    on_all systemctl disable --quiet --now quorumd-address@web nginx
    on_all rm -r /etc/quorumd/addresses/web.yaml /etc/systemd/system/quorumd-address@web.service.d
}

# sql MACHINE STATEMENT: sends a statement from a machine to the address of the primary.
sql() {
    inside "$1" env LC_ALL=C psql -qAtc "$2" \
        "host=$NET.101 user=postgres password=change-this connect_timeout=2"
}

# primary_moved FORMER: succeeds if the address leads to another primary than FORMER. Sets `holder`.
primary_moved() {
    local host="trim(E'\n' from pg_read_file('/proc/sys/kernel/hostname'))"
    holder=$(sql "$(other_than "$1")" "select $host where not pg_is_in_recovery()") &&
        [ -n "$holder" ] && [ "$holder" != "$1" ]
}

# Succeeds if two replicas follow `holder`, and Patroni knows a synchronous one. Sets `standby`.
replicated() {
    [ "$(sql "$holder" "select count(*) from pg_stat_replication where state = 'streaming'")" = 2 ] &&
        standby=$(inside "$holder" quorumctl get /service/main/sync | grep -oP 'sync_standby": ?"\K\w+')
}

postgresql() {
    local former standby
    on_all cp -p /etc/quorumd/quorumd.yaml /srv/without-patroni.yaml
    on_all env LC_ALL=C pg_dropcluster --stop 15 main
    follow patroni
    until_so 90 "the primary answers" primary_moved nobody
    until_so 90 "two replicas follow" replicated
    sql web1 "create table orders as select 1 as id"

    former=$holder
    inside web1 patronictl -c /etc/patroni/config.yml switchover --force --candidate "$standby" >/dev/null
    until_so 60 "the primary leaves $former" primary_moved "$former"
    is "" "inside $former ip -o address show to $NET.101"
    until_so 90 "two replicas follow" replicated
    sql web1 "insert into orders values (2)"
    shown "examples/patroni: the address follows a switchover from $former to $holder"

    former=$holder
    cut_off "$former"
    power_off "$former"
    until_so 60 "the primary leaves $former" primary_moved "$former"
    is 2 "sql $holder 'select count(*) from orders'"
    shown "$former loses power, and the address leads to the new primary $holder, which has all rows"
    boot_again "$former"
    on_all systemctl disable --quiet --now quorumd-address@postgres patroni
    on_all rm /etc/quorumd/addresses/postgres.yaml
    on_all cp -p /srv/without-patroni.yaml /etc/quorumd/quorumd.yaml
    on_all systemctl restart quorumd
    for former in $MACHINES; do until_so 20 "$former is ready" ready "$former"; done
}
