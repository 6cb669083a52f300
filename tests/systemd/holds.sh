# The parts of `scenario` about the units of a service. Each unit runs `worker`, which
# writes its times, and all machines have the same clock.

holders() { machines_where '^active$' systemctl show --value --property=ActiveState "$1"; }
one_holder() { is 1 "holders $1 | wc -l"; }
other_than() { if [ "$1" = web1 ]; then echo web2; else echo web1; fi; }
starts() { cat "$RUN"/shared/log."$1".* | grep -c start; }
last_line() { tail -n 1 "$RUN/shared/log.$1.$2" | cut -d ' ' -f 3; }
says() { property "$1" "$2" StatusText | grep -F -- "$3"; }

# works UNIT [FORMER]: succeeds if one machine runs the unit, and not FORMER. Sets `holder`.
works() {
    holder=$(holders "$1") || return
    [ "$(wc -w <<<"$holder")" = 1 ] && [ "$holder" != "${2:-}" ] && is beat "last_line $1 $holder"
}

# no_overlap UNIT...: fails if two machines ever ran any of these units at once.
no_overlap() {
    local unit
    for unit; do cat "$RUN/shared/log.$unit".* || exit; done | sort -n | awk '
        $3 == "start" { holder = $2 }
        $2 != holder && bad++ < 5 { print "overlap:", $0, "while", holder, "runs" }
        END { exit bad || !NR }
    ' || failed "two machines ran $* at once, or a log is missing"
}

# moves UNIT WHY: waits until the unit works on another machine than `holder`, which it sets.
moves() {
    local former=$holder
    until_so $((TTL * 4)) "$1 leaves $former: $2" works "$1" "$former"
    no_overlap "$1"
    shown "$2: $1 moves from $former to $holder"
}

# skipped MACHINE COMMAND UNIT: fails unless `systemctl COMMAND UNIT` succeeds and starts nothing.
skipped() {
    inside "$1" systemctl "${@:2}"
    is inactive "property $1 '$3' ActiveState" || failed "not skipped: $*"
}

# supervise NAME LINE...: runs a service with these settings. Sets `holder`, which is the machine
# without D-Bus. The unit NAME.service must run `worker`.
supervise() {
    service_file "$1" "ttl: ${TTL}s" "${@:2}"
    inside web2 systemctl enable --quiet --now "quorumd-service@$1"
    until_so 15 "one machine runs $1" works "$1"
    on_all systemctl enable --quiet --now "quorumd-service@$1"
    until_so 10 "web1 says where $1 runs" says web1 "quorumd-service@$1" "runs on web2"
}

# elect NAME LINE...: supervises a single unit with these further lines.
elect() {
    put_file "$1.service" '[Service]' 'ExecStart=/shared/worker %N $BEATS' "${@:2}"
    supervise "$1" "units: [$1]"
}
retire() {
    end_service "$1"
    no_overlap "$1"
    rm "$RUN/shared/log.$1".*
}

boot_again() {
    boot "$1" "$(number "$1")"
    until_so 20 "$1 is ready" ready "$1"
}
shut_down() {
    inside "$1" systemctl start --no-block --job-mode=replace-irreversibly poweroff.target
    until_so 30 "$1 has shut down" is_off "$1"
    power_off "$1"
}

elections() {
    local unit=quorumd-service@backup former
    TTL=15 elect backup EnvironmentFile=/run/quorumd-service/backup/environment
    inside "$holder" grep -qz '^QUORUMD_TOKEN=[0-9]*$' "/proc/$(property "$holder" backup MainPID)/environ"
    until_so 5 "the status shows the unit" says "$holder" $unit "backup.service is active (running)"
    shown "without D-Bus, backup.service runs with its token; web1 says: $(property web1 $unit StatusText)"

    inside "$holder" systemctl restart quorumd.service
    until_so 20 "$holder is ready" ready "$holder"
    inside "$holder" systemctl kill --signal=KILL quorumd.service
    until_so 20 "$holder is ready" ready "$holder"
    is 1 "starts backup"
    inside "$holder" systemctl restart backup.service
    until_so 5 "it has restarted" is 2 "starts backup"
    is "$holder" "holders backup"
    shown "the unit stays when the daemon is restarted or killed, and when it is restarted itself"

    inside "$holder" systemctl kill --signal=KILL backup.service
    moves backup "the unit fails"
    inside "$holder" systemctl kill --signal=KILL --kill-whom=main $unit
    moves backup "quorumctl is killed"
    inside "$holder" systemctl kill --signal=STOP --kill-whom=main $unit
    moves backup "quorumctl is stopped"
    former=$holder
    inside "$holder" systemctl stop $unit
    moves backup "$unit is stopped"
    skipped "$former" start backup.service
    retire backup
}

partitions() {
    local former
    # This service never stops by itself.
    elect stubborn Environment=BEATS=-1 TimeoutStopSec=$((TTL * 10))
    for _ in 1 2 3; do
        former=$holder
        cut_off "$former"
        moves stubborn "its host is cut off"
        heal "$former"
        until_so 20 "$former is ready" ready "$former"
    done
    on_all touch /crash
    retire stubborn
    on_all rm /crash
}

strays() {
    local name=my-db@15-main unit=quorumd-service@db
    worker_unit $name
    put_file needs.service '[Unit]' "Requires=$name.service" '[Service]' 'ExecStart=/bin/sleep 1000'
    service_file db "units: [$name]" "ttl: ${TTL}s"
    inside web2 systemctl enable --quiet --now $unit
    until_so 15 "$name runs" works $name
    start_service db
    skipped web1 start $name
    skipped web1 restart $name
    skipped web1 start needs.service
    is 1 "starts $name"
    shown "$name starts on a waiting host neither by hand nor as a dependency"
    MACHINES="web1 web3 web2" on_all systemctl disable --quiet --now $unit
    no_overlap $name

    inside web1 systemctl daemon-reload
    inside web1 systemctl start $name
    active web1 $name
    inside web1 systemctl stop $name
    inside web2 systemctl start $unit
    until_so 10 "$name runs" works $name
    inside web1 systemctl start $unit
    skipped web1 start $name
    shown "it is free after disable and daemon-reload, and tied again by a supervisor that is started but not enabled"

    MACHINES=web1 put_file $name.service.d/z.conf '[Unit]' ConditionPathExists=
    inside web1 systemctl daemon-reload
    inside web1 systemctl start $name
    until_so 10 "web1 reports the start" says web1 $unit "ran although"
    is web2 "holders $name"
    shown "a start that slips through: $(property web1 $unit StatusText)"
    end_service db
}

is_queued() { is_not "" "property $1 $2 Job"; }

slow_start() {
    put_file slow.service '[Unit]' StopWhenUnneeded=yes '[Service]' Type=oneshot RemainAfterExit=yes \
        "ExecStart=/bin/sh -c 'while [ -e /slow ]; do sleep 0.1; done'" 'ExecStop=/bin/sleep 1'
    elect late '[Unit]' Requires=slow.service After=slow.service
    inside web1 touch /slow
    MACHINES="web3 web2" on_all systemctl stop quorumd-service@late
    until_so 10 "the start on web1 waits for its dependency" is_queued web1 late
    says web1 quorumd-service@late "starting late.service" >/dev/null
    inside web3 systemctl start quorumd-service@late
    holder=web1
    cut_off web1
    moves late "its host is cut off in the middle of a start"
    heal web1
    inside web1 rm /slow
    until_so 10 "the dependency has started" is "" "property web1 slow Job && property web1 late Job"
    [ ! -e "$RUN/shared/log.late.web1" ] || failed "the queued start went on"
    until_so 20 "web1 is ready" ready web1
    retire late
}

crashes() {
    elect crashing Restart=always RestartSec=500ms '[Unit]' StartLimitIntervalSec=0
    inside web2 touch /crash
    moves crashing "it crashes on one host, with Restart=always"
    until_so 5 "web2 says why" listed "^web2 .*was restarted" crashing
    inside web2 rm /crash
    MACHINES="web1 web3" on_all systemctl stop quorumd-service@crashing
    until_so 10 "web2 runs it again" says web2 quorumd-service@crashing "is active (running)"
    retire crashing

    put_file broken.service '[Service]' Type=exec ExecStart=/nowhere
    service_file broken 'units: [broken]'
    inside web2 systemctl start quorumd-service@broken
    until_so 10 "web2 reports the failure" listed "^web2 .*could not be started" broken
    shown "after a failed start: $(ctl services broken | grep ^web2 | tr -s ' ')"
    end_service broken
}

slow_stop() {
    # It needs three seconds, which is more than a fifth of the time to live.
    TTL=12 elect database Environment=BEATS=150 TimeoutStopSec=20
    journal web2 -u quorumd-service@database | grep -F "set ttl: 40s" >/dev/null
    cut_off web2
    TTL=12 moves database "its host is cut off"
    is stopped "last_line database web2"
    shown "a service that needs long to stop is not killed, and the journal names the TTL for it"
    heal web2
    until_so 20 "web2 is ready" ready web2
    retire database
}

reboots() {
    local former
    elect web-server '[Install]' WantedBy=multi-user.target
    put_file front.service '[Unit]' Requires=web-server.service After=web-server.service \
        '[Service]' 'ExecStart=/bin/sleep 1000' '[Install]' WantedBy=multi-user.target
    on_all systemctl enable --quiet web-server front
    for how in power_off shut_down; do
        former=$holder
        $how "$former"
        moves web-server "$how"
        boot_again "$former"
        until_so 10 "$former waits" says "$former" quorumd-service@web-server "runs on $holder"
    done
    is 3 "starts web-server"
    not_active "$former" front || failed "front runs on $former without the service that it requires"
    shown "a host that boots starts neither the enabled service, nor one that requires it"
    on_all systemctl disable --quiet web-server front
    retire web-server
}

# bind OWNER UNIT LINE...: installs and enables a unit that starts and stops with a listed unit.
bind() {
    put_file "$2" '[Install]' "WantedBy=$1" '[Unit]' "BindsTo=$1" "${@:3}"
    on_all systemctl enable --quiet --no-reload "$2"
}

unit_groups() {
    local unit=quorumd-service@data former lease
    worker_unit data
    worker_unit user EnvironmentFile=/run/quorumd-service/data/environment
    supervise data 'units: [data, user]'
    until_so 10 "the second unit works" works user
    is "$holder" "holders data"
    skipped "$(other_than "$holder")" start user
    lease=$(inside "$holder" sed -n 's/QUORUMD_LEASE=//p' /run/quorumd-service/data/environment)
    inside "$holder" quorumctl lease get "$lease" -o json | grep -F "\"ttl_ms\":${TTL}000," >/dev/null
    shown "enable --now returns on all; both units are active only on $holder, whose lease has the file's TTL"

    inside "$holder" systemctl restart $unit
    moves user "the supervisor is restarted"
    is 2 "starts user"
    inside "$holder" systemctl kill --signal=KILL --kill-whom=main $unit
    moves user "quorumctl is killed"
    inside "$holder" systemctl kill --signal=KILL user
    moves user "the second unit fails"
    former=$holder
    cut_off "$former"
    moves user "its host is cut off"
    heal "$former"
    until_so 30 "$former waits again" says "$former" $unit "runs on $holder"
    end_service data
    is "" "holders data && holders user"
    no_overlap data user
    shown "when the supervisors are stopped, nothing runs or waits"
}

bound_units() {
    local supervisor=quorumd-service@on-disk mount='srv-my\x2ddata.mount' former unit
    local worker=('[Service]' 'ExecStart=/shared/worker %N 50')
    put_file "$mount" '[Mount]' What=tmpfs Type=tmpfs Where=/srv/my-data
    put_file echo.socket '[Socket]' ListenStream=/run/echo.sock
    put_file echo.service "${worker[@]}"
    put_file job.timer '[Timer]' OnActiveSec=1ms AccuracySec=1ms
    put_file job.service "${worker[@]}"
    bind "$mount" unordered.service "${worker[@]}"
    # Only the mount connects this unit with the service.
    put_file on-disk.service '[Unit]' RequiresMountsFor=/srv/my-data "${worker[@]}" \
        WorkingDirectory=/srv/my-data '[Install]' "WantedBy=$mount"
    on_all systemctl enable --quiet --no-reload on-disk
    supervise on-disk "units: ['$mount', echo.socket, job.timer]" 'fence: none'
    skipped "$(other_than "$holder")" start job.timer
    skipped "$(other_than "$holder")" start on-disk.service

    inside "$holder" systemctl restart $supervisor
    moves on-disk "the supervisor is restarted"
    for how in shut_down power_off; do
        former=$holder
        $how "$former"
        moves on-disk "$how"
        boot_again "$former"
        until_so 10 "$former waits" says "$former" $supervisor "runs on $holder"
        for unit in local-fs sockets timers multi-user; do active "$former" $unit.target; done
        lacks 'ordering cycle' journal "$former" || failed "$former has an ordering cycle"
    done
    shown "a standby finishes its boot, without an ordering cycle"
    for unit in "$mount" echo.socket job unordered; do is "$holder" "holders '$unit'"; done
    end_service on-disk
    is "" "holders job"
    no_overlap on-disk job unordered
    shown "a mount with a dash, a socket, the service of a timer and a unit without After= move together"
}

busy_mount() {
    local former unit stay='cd /home/busy && exec sleep 1000'
    on_all mkdir -p /var/lib/busy
    put_file home-busy.mount '[Mount]' What=/var/lib/busy Where=/home/busy Type=none Options=bind
    worker_unit on-busy
    supervise on-busy 'units: [home-busy.mount, on-busy]' 'fence: none'
    former=$holder
    inside "$former" systemd-run --quiet --unit=shell --uid=nobody sh -c "$stay"
    inside "$former" systemd-run --quiet --unit=sandboxed --property=PrivateTmp=yes \
        sh -c 'exec sleep 1000 >/home/busy/file'
    inside "$former" systemd-run --quiet --unit=bystander sh -c 'cd /var/lib/busy && exec sleep 1000'
    inside "$former" systemd-run --quiet --unit=listener python3 -c \
        'import socket, time; s = socket.socket(socket.AF_UNIX); s.bind("/home/busy/s"); time.sleep(1000)'
    inside "$former" systemd-run --quiet --unit=impostor \
        sh -c 'cp /bin/sleep /tmp/quorumd && cd /home/busy && exec /tmp/quorumd 1000'
    until_so 10 "the socket is bound" inside "$former" test -S /home/busy/s
    cut_off "$former"
    # The guard has a sandbox of its own, which hides /home.
    inside "$former" systemctl kill --signal=KILL --kill-whom=main quorumd-service@on-busy
    until_so 30 "another host mounts" eval \
        "active $(other_than "$former") home-busy.mount || holders home-busy.mount | grep -v $former"
    not_mounted "$former" /home/busy || failed "two hosts have the mount"
    for unit in shell sandboxed listener impostor; do not_active "$former" $unit || failed "$unit was not killed"; done
    active "$former" bystander
    shown "the users of a busy mount are killed before it moves, but not others on its file system"
    heal "$former"
    inside "$former" systemctl stop bystander
    until_so 20 "$former is ready" ready "$former"
    end_service on-busy
}

hanging_supervisor() {
    local former
    elect stubborn KillSignal=SIGCONT
    former=$holder
    cut_off "$former"
    until_so 10 "the unit is being stopped" says "$former" quorumd-service@stubborn stopping
    # Late enough that a watchdog with a fixed limit would fire after the lease has ended.
    sleep 0.7
    inside "$former" systemctl kill --signal=STOP --kill-whom=main quorumd-service@stubborn
    moves stubborn "quorumctl hangs between SIGTERM and SIGKILL"
    heal "$former"
    # A stop sends SIGCONT, so one SIGSTOP is not enough. The loop ends when the watchdog has killed.
    inside "$holder" timeout 10 sh -c 'pid=$(systemctl show --value -p MainPID "$0")
        [ "$pid" -gt 0 ] && systemctl stop --no-block "$0" || exit
        while kill -STOP "$pid" 2>/dev/null; do sleep 0.01; done' quorumd-service@stubborn ||
        failed "the watchdog has not killed quorumctl"
    inside "$holder" systemctl kill --signal=KILL stubborn
    moves stubborn "quorumctl hangs at the beginning of a stop"
    on_all systemctl disable --quiet --no-reload quorumd-service@stubborn
    on_all systemctl stop --no-block quorumd-service@stubborn
    # This only cleans up, and fails where the unit does not run.
    for former in $MACHINES; do inside "$former" systemctl kill --signal=KILL stubborn || true; done
}
