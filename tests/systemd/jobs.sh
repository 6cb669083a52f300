# The part of `scenario` about jobs that run once, and about reboot slots.

cluster_jobs() {
    timed_jobs
    interrupted_jobs
    reboot_slots
}

history_of() { inside "$1" quorumctl once "$2" --history; }

timed_jobs() {
    local log=$RUN/shared/report
    put_file report.service '[Service]' Type=oneshot \
        EnvironmentFile=/run/quorumd-once/report/environment \
        'ExecStart=/bin/sh -c "echo $$QUORUMD_DUE >>/shared/report"'
    put_file quorumd-once@report.timer.d/when.conf '[Timer]' 'OnCalendar=*:*:0/6' 'OnCalendar=*:*:3/6'
    on_all systemctl enable --quiet --now quorumd-once@report.timer
    until_so 40 "three runs have ended" at_least 3 'history_of web1 report | matches -c "ok$"'
    is "" "sort $log | uniq -d"
    on_all systemctl disable --quiet --now quorumd-once@report.timer
    shown "three timers run report.service once for each due time: $(xargs <"$log")"

    put_file broken.service '[Service]' 'ExecStart=/bin/sh -c "sleep 0.5; exit 3"'
    put_file remains.service '[Service]' Type=oneshot RemainAfterExit=yes ExecStart=/bin/true
    put_file quorumd-once@.timer.d/when.conf '[Timer]' OnCalendar=2020-01-01
    known_jobs broken missing remains retried picky choosy long
    inside web2 systemctl start quorumd-once@{broken,missing,remains}
    until_so 20 "broken has failed" eval 'history_of web1 broken | grep failed'
    until_so 20 "missing has failed" listed "could not be started" job/missing
    lacks web2 history_of web1 missing
    until_so 20 "remains has ended" eval 'history_of web1 remains | grep "ok$"'
    is inactive "property web2 remains ActiveState"
    shown "the history has the result of services that fail or remain after exit, and lacks a missing one"

    put_file retried.service '[Service]' Type=oneshot Restart=on-failure \
        'ExecStart=/bin/sh -c "test -e /run/retried || ! touch /run/retried"'
    put_file picky.service '[Unit]' ConditionHost=web3 '[Service]' Type=oneshot ExecStart=/bin/true
    put_file choosy.service '[Service]' Type=oneshot 'ExecCondition=/bin/test %H = web3' \
        ExecStart=/bin/true
    put_file quorumd-once@picky.service.d/once.conf '[Service]' Environment=OPTIONS=--at-most-once
    inside web2 systemctl start quorumd-once@{retried,picky,choosy}
    until_so 20 "retried has succeeded" eval 'history_of web1 retried | grep "ok$"'
    local job
    for job in picky choosy; do
        until_so 20 "web2 has skipped $job" is inactive "property web2 quorumd-once@$job ActiveState"
        listed "condition of its unit is not met" "job/$job"
        inside web3 systemctl start "quorumd-once@$job"
        until_so 20 "web3 has run $job" eval "history_of web1 $job | grep 'web3.*ok$'"
        lacks web2 history_of web1 "$job"
    done
    shown "a restarted service counts by its last attempt, and a skipped one is left to another host"
}

interrupted_jobs() {
    local unit=quorumd-once@long former holder
    put_file long.service '[Service]' 'ExecStart=/shared/worker %N'
    put_file $unit.service.d/test.conf '[Service]' "Environment=TTL=${TTL}s"
    on_all systemctl start $unit
    until_so 20 "one machine runs the job" works long
    inside "$holder" systemctl kill --signal=STOP --kill-whom=main $unit
    moves long "quorumctl once hangs"
    former=$holder
    cut_off "$former"
    moves long "the machine is cut off"
    heal "$former"
    on_all systemctl stop $unit
    is "" "holders long"
    is 3 "history_of $holder long | grep -c interrupted"
    until_so 30 "$former is ready" ready "$former"
    on_all systemctl reset-failed
}

# fleetlock MACHINE ENDPOINT
fleetlock() {
    inside "$1" curl -fsS -H 'fleet-lock-protocol: true' \
        -d '{"client_params": {"group": "default", "id": "1"}}' "http://127.0.0.1:7433/v1/$2"
}

# The command that reboots only leaves a file, and this script then cuts the power.
reboot_slots() {
    put_file /etc/default/quorumd-reboot 'REBOOT="touch /shared/down.$(uname -n)"' \
        'CHECK="systemctl is-system-running --quiet && test -e /shared/healthy"'
    inside web1 systemctl start quorumd-reboot
    until_so 30 "web1 has the slot" test -e "$RUN/shared/down.web1"
    inside web2 systemctl start quorumd-reboot
    power_off web1
    boot web1 "$(number web1)"
    until_so 30 "web1 checks its health" eval 'journal web1 -u quorumd-reboot-finish | grep "check has failed"'
    until_so 20 "web2 waits" eval 'inside web3 quorumctl status | grep "waiting to reboot: web2"'
    test ! -e "$RUN/shared/down.web2"
    touch "$RUN/shared/healthy"
    until_so 20 "web2 has the slot" test -e "$RUN/shared/down.web2"
    shown "web2 reboots only after web1 has booted and is healthy"

    inside web3 systemctl start quorumd-fleetlock
    until_so 10 "FleetLock refuses" fails_with 'error: 423' fleetlock web3 pre-reboot
    inside web3 quorumctl reboot release web2 >/dev/null
    fleetlock web3 pre-reboot
    fleetlock web3 steady-state
    is "no host reboots" "inside web1 quorumctl reboot list"
    shown "quorumd-fleetlock takes and returns the same slot"
}
