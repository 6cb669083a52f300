# examples/active-passive as the package installs it, on two guests.

sql() {
    PGPASSWORD=secret PGCONNECT_TIMEOUT=60 LC_ALL=C tool psql --host=10.0.0.101 --username=postgres \
        --quiet --tuples-only --no-align --command="$1"
}

# Runs the commands of the README, with the version of PostgreSQL that the guest has.
follow_example() {
    on "$1" 'version=$(ls /usr/lib/postgresql)
        # Under emulation, the Perl wrapper of Debian alone would use up the timeout of the check.
        ln -sf /usr/lib/postgresql/$version/bin/pg_isready /usr/bin
        cp -r /usr/share/doc/quorumd/examples/active-passive /opt
        cd /opt/active-passive
        sed -i -E "s/\b15([-/ ]main)/$version\1/" *
        export SYSTEMD_LOG_LEVEL=warning
        sh -ec "$(sed -n "/^\`\`\`sh/,/^\`\`\`/p" README.md | grep -v "^\`")"'
}

# commit_rows: checks the rows that were committed before, and commits 100 more.
commit_rows() {
    is "$rows" "sql 'select count(distinct id) from orders'"
    sql "create table orders_$rows () inherits (orders);
        insert into orders_$rows select generate_series($rows + 1, $rows + 100)"
    rows=$((rows + 100))
}

# move_database FROM TO
move_database() {
    await 120 "$2 is a standby" listed "^$2 +standby"
    add_bystanders "$1" /var/lib/postgresql/backups
    ctl move db --to "$2"
    is vda "on $1 'ls /proc/fs/ext4'" || failed "both guests have mounted the disk"
    bystanders_run "$1"
    commit_rows
    shown "the database moves from $1 to $2 with every committed row"
}

postgresql() {
    local rows=0 version
    version=$(ls "$TREE/usr/lib/postgresql")
    resume_cluster
    chmod 1777 "$TOOLS/dev/shm"
    tool setpriv --reuid=postgres --regid=postgres --init-groups "/usr/lib/postgresql/$version/bin/postgres" \
        --single -D "/etc/postgresql/$version/main" <<<"alter user postgres password 'secret'" &>"$RUN/postgres.log"
    format_disk -d "$TOOLS/var/lib/postgresql"

    use_plain_disk vm1
    add_guest vm2
    follow_example vm1
    await 180 "db runs on vm1" listed '^vm1 +running'
    follow_example vm2
    sql 'create table orders (id integer)'
    commit_rows

    move_database vm1 vm2
    move_database vm2 vm1

    await 120 "vm2 is a standby" listed '^vm2 +standby'
    pull_cable vm1
    await 120 "vm2 takes over" listed '^vm2 +(starting|running)'
    is_reset vm1
    await 180 "db runs on vm2" listed '^vm2 +running'
    commit_rows
    shown "vm1 is partitioned and resets itself, and vm2 has every committed row"

    ctl pause db
    e2fsck -fn "$DISK"
    shown "the file system is consistent"
}
