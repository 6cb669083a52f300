# The parts of `scenario` that follow the instructions in examples/, as the package installs them.

# The examples name version 15, which Debian 12 has.
pg_version() { ls "$TREE/usr/lib/postgresql"; }

# follow EXAMPLE: adapts the example's files to each machine, and runs the commands of its README.
follow() {
    local name
    for name in $MACHINES; do
        inside "$name" cp -r "/usr/share/doc/quorumd/examples/$1" /srv
        # A container has no watchdog. `.ci/kernel` runs the example with one.
        inside "$name" find "/srv/$1" -type f -exec sed -i -e 's/^fence: watchdog/fence: reboot/' \
            -e "s/\b15\([-/ ]\(main\|bin\)\)/$(pg_version)\1/" -e \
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
    local former signal
    on_all sh -c 'uname -n >/var/www/html/index.html'
    follow web-server
    until_so 15 "the site answers" site_moved nobody

    for signal in KILL STOP; do
        until_so 15 "web has two standbys" has_standbys web 2
        former=$holder
        inside "$former" systemctl kill --signal=$signal nginx
        until_so 15 "the site leaves $former" site_moved "$former"
        is "$holder" owners
        inside "$former" systemctl restart nginx
        shown "examples/web-server: nginx gets SIG$signal on $former, and $holder serves the site"
    done

    until_so 15 "web has two standbys" has_standbys web 2
    former=$holder
    cut_off "$former"
    power_off "$former"
    until_so 15 "the site leaves $former" site_moved "$former"
    boot_again "$former"
    until_so 15 "$former is a standby" listed "^$former +standby" web
    is "$holder" owners
    shown "$former loses power, and $holder serves the site, also after $former is back"
    end_service web
    on_all systemctl disable --quiet --now nginx
}

# Succeeds if the mock has assigned the address to the only machine that runs nginx. Sets `holder`.
assigned() { holder=$(holders nginx) && [ -n "$holder" ] && is "$holder" "cat $RUN/shared/assigned"; }

cloud_address() {
    local former output
    cp "$here/mock-provider" "$RUN/shared"
    on_all systemd-run --quiet --collect --unit=mock-provider /shared/mock-provider
    for former in $MACHINES; do
        until_so 10 "the mock listens on $former" prints 127.0.0.1:8099 inside "$former" ss -ltn
    done
    follow cloud-address
    until_so 20 "the mock has assigned the address" assigned
    until_so 10 "site has two standbys" has_standbys site 2

    former=$holder
    inside "$former" systemctl kill --signal=STOP nginx
    until_so 30 "the address leaves $former" eval 'assigned && [ "$holder" != "$former" ]'
    is "$holder" "holders cloud-address"
    until_so 10 "the site runs" listed '^service/site: running' site
    inside "$former" assign-address
    until_so 15 "the next call brings the address back" assigned
    shown "examples/cloud-address, against a mock: nginx hangs on $former, and $holder gets the address, even after a late call"

    on_all touch /refuse
    until_so 15 "a repeated call fails" prints 'error: 503' journal "$holder" -u cloud-address
    is "$holder" "holders cloud-address"
    inside "$holder" rm /refuse
    until_so 15 "site has two standbys" has_standbys site 2
    exits 4 ctl move site --to "$former"
    MACHINES=$(others "$holder") on_all rm /refuse
    until_so 30 "the site runs again" eval 'listed "^service/site: running" site && assigned'
    shown "a repeated call that fails stops nothing, and a first one does: $output"
    end_service site
    on_all systemctl stop mock-provider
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

# The machines have no block devices, so a bind mount of a shared directory stands in for the disk.
shared_disk() {
    local former output mount=var-lib-postgresql.mount
    inside web1 cp -a /var/lib/postgresql /shared/disk
    put_file $mount.d/test.conf '[Mount]' What=/shared/disk Type=none Options=bind
    follow active-passive
    until_so 60 "the database runs" listed '^service/db: running' db
    holder=$(holders $mount)
    inside "$holder" env LC_ALL=C runuser -u postgres -- psql -qc "alter user postgres password 'change-this'"
    sql web1 "create table orders as select 1 as id"

    until_so 10 "db has two standbys" has_standbys db 2
    former=$holder
    exits 0 ctl move db
    primary_moved "$former"
    sql "$holder" "insert into orders values (2)"
    shown "examples/active-passive: the mount, PostgreSQL and the address move from $former to $holder"

    former=$holder
    inside "$former" systemctl kill --signal=STOP "postgresql@$(pg_version)-main"
    until_so 60 "the database leaves $former" primary_moved "$former"
    sql "$holder" "insert into orders values (3)"
    shown "PostgreSQL hangs on $former, and $holder takes over"

    until_so 20 "db has two standbys" has_standbys db 2
    former=$holder
    shut_down "$former"
    until_so 20 "the database leaves $former" primary_moved "$former"
    boot_again "$former"
    prints 'database system was shut down at' inside "$holder" tail -n 5 "/var/log/postgresql/postgresql-$(pg_version)-main.log"
    shown "$former shuts down, and $holder starts the database without a crash recovery"

    former=$holder
    cut_off "$former"
    power_off "$former"
    until_so 60 "the database leaves $former" primary_moved "$former"
    is 3 "sql $holder 'select count(*) from orders'"
    boot_again "$former"
    until_so 20 "$former is a standby" listed "^$former +standby" db
    is "$holder" "holders $mount"
    shown "$former loses power, and $holder has all rows; $former does not mount the disk when it boots"
    end_service db
    on_all rm -r /etc/systemd/system/{$mount,$mount.d,"postgresql@$(pg_version)-main.service.d"}
    on_all systemctl daemon-reload
}

# Succeeds if two replicas follow `holder`, and Patroni knows a synchronous one. Sets `standby`.
replicated() {
    prints '^2$' sql "$holder" "select count(*) from pg_stat_replication where state = 'streaming'" &&
        standby=$(inside "$holder" quorumctl get /service/main/sync | grep -oP 'sync_standby": ?"\K\w+')
}

postgresql() {
    local former standby
    on_all cp -p /etc/quorumd/quorumd.yaml /srv/without-patroni.yaml
    on_all env LC_ALL=C pg_dropcluster --stop "$(pg_version)" main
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
    end_service postgres
    on_all systemctl disable --quiet --now patroni
    on_all cp -p /srv/without-patroni.yaml /etc/quorumd/quorumd.yaml
    on_all systemctl restart quorumd
    for former in $MACHINES; do until_so 20 "$former is ready" ready "$former"; done
}
