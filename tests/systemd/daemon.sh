# The parts of `scenario` about the daemon and its units.

access() {
    is 660 "inside web1 stat -c %a /run/quorumd/quorumd.sock"
    is root:quorumd "inside web1 stat -c %U:%G /run/quorumd/quorumd.sock"
    inside web1 useradd --groups quorumd app
    inside web1 useradd stranger
    inside web1 setpriv --reuid=app --init-groups --reset-env quorumctl put app/x 1 >/dev/null
    fails_with '[Pp]ermission denied' inside web1 setpriv --reuid=stranger --init-groups quorumctl get app/x
    shown "members of the group quorumd are served, others are not"
}

# make_lease NAME JSON: grants a lease through a machine, and prints its id.
make_lease() {
    inside "$1" curl -fsS --unix-socket /run/quorumd/quorumd.sock http://q/v1/leases -d "$2" |
        grep -oP '"lease":"\K[0-9a-f]+'
}
has_lease() { inside "$1" quorumctl lease get "$2" -o json; }

restarts() {
    local lease bound holder
    lease=$(make_lease web1 '{"ttl":"20s"}')
    inside web1 systemd-run --quiet --unit=bound-one sleep 600
    holder=$(property web1 bound-one.service MainPID)
    bound=$(make_lease web1 "{\"ttl\":\"20s\",\"bind\":\"process\",\"pid\":$holder}")
    inside web1 systemctl restart quorumd.service
    until_so 20 "web1 is ready again" ready web1
    has_lease web1 "$lease" >/dev/null
    shown "a restart loses no lease"
    sleep 1
    has_lease web1 "$bound" >/dev/null || failed "the bound lease is gone after a restart"
    inside web1 systemctl stop bound-one.service
    until_so 5 "the bound lease ends with its process" fails_with lease_not_found has_lease web1 "$bound"
    shown "a lease that is bound to a process outlives a restart, and ends with the process"
}

reloads() {
    inside web1 systemctl reload quorumd.service
    echo 'no_such_key: 1' >>"$RUN/web1/etc/quorumd.yaml"
    fails_with 'Job for quorumd.service failed' inside web1 systemctl reload quorumd.service
    active web1 quorumd.service
    sed -i '$d' "$RUN/web1/etc/quorumd.yaml"
    inside web1 systemctl reload quorumd.service
    inside web3 systemctl reload quorumd.service
    shown "systemctl reload applies a valid configuration, and refuses one with a mistake"
}

renewed() { journal "$1" -u quorumd.service | matches -c 'certificate of this node has been renewed'; }
ca() { inside web1 curl -fsS --unix-socket /run/quorumd/quorumd.sock http://q/v1/ca; }
pin() { ca | sed -n 's/.*[{,]"pin":"\([^"]*\)".*/\1/p' | grep .; }
# rotated PIN: succeeds if the authority with this pin has been replaced.
rotated() {
    local seen
    seen=$(ca) || return
    case $seen in *'"phase"'* | *"\"pin\":\"$1\""*) return 1 ;; esac
    [[ $seen == *'"pin":"'* ]]
}

# Writes through web2 until the file `stop` exists, and records the errors.
write_on() {
    rm -f "$RUN/stop" "$RUN/refused"
    until [ -e "$RUN/stop" ]; do
        inside web2 quorumctl put served "$SECONDS" >/dev/null 2>>"$RUN/refused" ||
            echo "exit status $?" >>"$RUN/refused"
        sleep 0.2
    done
}

renewals() {
    local name fix old writer etc=/etc/quorumd
    # An old version of the package gave this directory to root, and no certificate could be
    # renewed.
    inside web3 chown root:quorumd $etc/tls
    fix=$(inside web3 sh -c "! quorumd check --config $etc/quorumd.yaml" |
        sed -n 's/.*run `\(.*\)`.*/\1/p')
    [ -n "$fix" ] || failed "quorumd check does not see that tls cannot be written"
    inside web3 sh -c "$fix"
    is quorumd "inside web3 stat -c %U $etc/tls"
    shown "quorumd check prints the command that makes the directory of certificates writable"

    write_on &
    writer=$!
    for name in $MACHINES; do
        until_so 200 "$name renews its certificate three times" at_least 3 "renewed $name"
    done
    shown "certificates that live for $LIFE were renewed three times on each machine"

    sed -i "s/certificate_life: \"$LIFE\"/certificate_life: \"1h\"/" "$RUN/web1/etc/quorumd.yaml"
    inside web1 systemctl restart quorumd.service
    until_so 20 "web1 is ready" ready web1
    old=$(pin)
    inside web1 quorumctl ca rotate >/dev/null
    until_so 60 "the authority is rotated" rotated "$old"
    touch "$RUN/stop"
    wait "$writer"
    [ ! -s "$RUN/refused" ] || failed "writes failed: $(head -3 "$RUN/refused")"
    shown "the authority is rotated; no write failed in all that time"
}

activation() {
    inside web2 systemctl stop quorumd.service 2>/dev/null
    active web2 quorumd.socket
    inside web2 curl -fsS --max-time 20 --unix-socket /run/quorumd/quorumd.sock http://q/healthz >/dev/null
    active web2 quorumd.service
    until_so 20 "web2 is ready" ready web2
    shown "a connection starts the daemon if it does not run, and is served"
}

watchdog_timeouts() { journal "$1" -u quorumd.service | matches -cF 'Watchdog timeout'; }

watchdog() {
    local thread restarts timeouts begun
    cp "$here/hang-thread" "$RUN/shared"
    for thread in replica writer; do
        restarts=$(property web3 quorumd.service NRestarts)
        timeouts=$(watchdog_timeouts web3)
        inside web3 systemd-run --quiet --service-type=notify \
            /shared/hang-thread "$(property web3 quorumd.service MainPID)" "$thread"
        begun=$SECONDS
        until_so 20 "the watchdog kills the daemon" at_least $((timeouts + 1)) "watchdog_timeouts web3"
        shown "only the $thread thread hangs: the watchdog kills the daemon after $((SECONDS - begun)) s"
        until_so 20 "systemd starts the daemon again" \
            eval "at_least $((restarts + 1)) 'property web3 quorumd.service NRestarts' && ready web3"
    done
    shown "systemd starts the daemon again after that"
}

files() {
    MACHINES=web1 put_file /etc/quorumd/loud.j2 '{{ key("app/motd") | upper }}'
    MACHINES=web1 put_file /etc/quorumd/files.yaml 'files_directories: [/run/quorumd-files]' \
        'files:' \
        '  motd: {path: /run/quorumd-files/motd, key: app/motd, mode: "0644"}' \
        '  loud: {path: /run/quorumd-files/loud, template: loud.j2, keys: [app/motd]}'
    inside web2 quorumctl put app/motd hello >/dev/null
    inside web1 systemctl start quorumd-files
    until_so 10 "the file is written" is hello "inside web1 cat /run/quorumd-files/motd"
    until_so 10 "the template is rendered" is HELLO "inside web1 cat /run/quorumd-files/loud"
    inside web1 systemctl reload quorumd-files
    shown "quorumd-files writes a file, and renders and checks a template, in its sandbox"
}

wrong_configuration() {
    local since count
    inside web2 systemctl stop quorumd.service 2>/dev/null
    echo 'no_such_key: 1' >>"$RUN/web2/etc/quorumd.yaml"
    since=@$EPOCHSECONDS
    # The request starts the daemon, and either times out or loses its connection.
    fails_with '^curl: \((28|52|55|56)\)' ready web2
    until_so 30 "systemd gives up" is failed "property web2 quorumd.socket ActiveState"
    count=$(journal web2 -u quorumd.service --since "$since" | grep -c '^Starting')
    [ "$count" -le 15 ] || failed "the daemon was started $count times"
    sed -i '$d' "$RUN/web2/etc/quorumd.yaml"
    inside web2 systemctl start quorumd.service
    until_so 20 "web2 is ready" ready web2
    active web2 quorumd.socket
    shown "a wrong configuration ends after $count starts, and one start brings back daemon and socket"
}

backups() {
    local calendar
    on_all timeout 30 systemctl start quorumd-backup.service
    is 1 "on_all find /var/lib/quorumd-backup -type f | wc -l"
    shown "quorumd-backup returns at once on all machines, and one of them has the backup"
    calendar=$(inside web1 systemctl cat quorumd-backup.timer | sed -n 's/^OnCalendar=//p')
    inside web1 env TZ=CET-1CEST,M3.5.0,M10.5.0/3 systemd-analyze calendar \
        --base-time='2027-03-27 12:00:00' "$calendar" | grep 'Next elapse: Sun 2027-03-28' >/dev/null
    shown "its timer elapses in the night in which summer time begins"
}

many_leases() {
    local count=2500
    cat >"$RUN/shared/lease-holders" <<'SCRIPT'
for _ in $(seq "$1"); do
    sleep 1000 >/dev/null &
    printf '%s\n' next unix-socket=/run/quorumd/quorumd.sock url=http://q/v1/leases \
        "data={\"ttl\":\"5min\",\"bind\":\"process\",\"pid\":$!}"
done | tail -n +2 | curl --no-progress-meter --parallel --config - >/dev/null
SCRIPT
    inside web1 systemd-run --quiet --unit=lease-holders --service-type=oneshot --remain-after-exit \
        --property=TasksMax=infinity bash /shared/lease-holders $count
    is $count bound_leases
    inside web1 systemctl restart quorumd.service
    until_so 20 "web1 is ready again" ready web1
    is $count bound_leases
    inside web1 systemctl stop lease-holders
    until_so 60 "the leases end with their processes" is 0 bound_leases
    shown "the daemon restarts while $count processes hold leases, and follows them afterwards"
}
bound_leases() {
    inside web1 quorumctl lease list -o json | matches -o '"bind":"process"' | wc -l
}

messages() {
    inside web3 systemctl stop quorumd.socket quorumd.service
    until_so 20 "the journal says which peer is missing, and why" \
        eval "journal web1 -u quorumd | grep 'no link to peer.*web3.*reason='"
    # curl connects to the peer port, but gets no HTTP response.
    fails_with '^curl: \((1|52|56)\)' inside web3 curl -sS --noproxy '*' http://web1:7400
    until_so 20 "the journal says who was refused, and why" \
        eval "journal web1 -u quorumd | grep 'refused.*$NET.13' | grep reason="
    inside web3 systemctl start quorumd.service
    until_so 20 "web3 is ready" ready web3
    shown "journalctl shows who and why"
}

# The machines share the clock of this host, so libfaketime changes that of one daemon.
slow_clock() {
    local pid
    cp /usr/lib/*/faketime/libfaketimeMT.so.1 "$RUN/shared/faketime.so"
    echo -1d >"$RUN/shared/clock"
    MACHINES=web2 put_file quorumd.service.d/clock.conf '[Service]' \
        'Environment=LD_PRELOAD=/shared/faketime.so FAKETIME_TIMESTAMP_FILE=/shared/clock' \
        'Environment=FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1'
    inside web2 systemctl daemon-reload
    inside web2 systemctl restart quorumd.service
    pid=$(property web2 quorumd.service MainPID)
    until_so 20 "web2 names its clock" eval "inside web2 quorumctl status -o json | grep clock_behind"
    echo +0 >"$RUN/shared/clock"
    until_so 60 "web2 is ready" ready web2
    is "$pid" "property web2 quorumd.service MainPID"
    shown "a daemon whose clock is a day slow waits, and is ready when the clock is right"
    inside web2 systemctl revert --quiet quorumd.service 2>/dev/null
    inside web2 systemctl restart quorumd.service
    until_so 20 "web2 is ready" ready web2
}
