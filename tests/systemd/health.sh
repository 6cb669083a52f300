# The parts of `scenario` about what the status and the journal say.

# plain_service NAME [LINE...]: runs a service with one unit on web2.
plain_service() {
    worker_unit "$1"
    service_file "$1" "units: [$1]" "${@:2}"
    inside web2 systemctl enable --quiet --now "quorumd-service@$1"
    until_so 30 "web2 runs the service" listed '^web2 +running' "$1"
}

warnings() { inside web2 journalctl --quiet --priority=warning --unit="$1"; }

stopped_supervisor() {
    plain_service forgotten
    ctl unmanage forgotten >/dev/null
    inside web2 systemctl stop quorumd-service@forgotten
    until_so 30 "doctor misses the supervisor" \
        fails_with 'web2: enabled, but not running: quorumd-service@forgotten' ctl doctor
    until_so 30 "the journal says so too" prints supervisor_stopped warnings quorumd

    service_file forgotten 'units: [forgotten]' 'ttl: 40s'
    inside web2 systemctl start quorumd-service@forgotten
    lacks supervisor_stopped inside web2 quorumctl status
    ctl manage forgotten >/dev/null
    until_so 20 "the list names the old TTL" listed 'keeps the earlier .ttl' forgotten

    inside web2 systemctl disable --quiet --now quorumd-service@forgotten
    lacks supervisor_stopped inside web2 quorumctl status
    shown "a supervisor that is stopped is a problem until it is started or disabled"
}

journal_warnings() {
    put_file quiet.service '[Service]' Type=oneshot ExecStart=true
    put_file quorumd-once@quiet.timer.d/when.conf '[Timer]' OnCalendar=daily
    inside web2 systemctl start quorumd-once@quiet.timer quorumd-once@quiet.service
    until_so 30 "the job has run" listed '^web2 +ok' quiet

    plain_service loud 'check: {command: [test, "!", -e, /run/sick], interval: 200ms}'
    inside web2 systemctl restart quorumd-service@loud
    until_so 30 "web2 runs the service again" listed '^web2 +running' loud
    lacks . warnings quorumd-once@quiet.service
    lacks . warnings quorumd-service@loud

    inside web2 touch /run/sick
    until_so 30 "the failure is a warning" prints 'failed on this host' warnings quorumd-service@loud
    inside web2 systemctl disable --quiet --now quorumd-service@loud
    inside web2 rm /run/sick
    shown "a job and a restart log no warning, and a failure does"
}

# The start that follows a failed ExecStop= makes systemd forget that failure.
forgotten_stop_command() {
    put_file pool.service '[Service]' Type=oneshot RemainAfterExit=yes 'ExecStart=mkdir /run/pool' \
        'ExecStop=rmdir /run/pool'
    service_file pool 'units: [pool]' 'fence: reboot'
    inside web2 systemctl start quorumd-service@pool
    until_so 30 "web2 runs the service" listed '^web2 +running' pool
    inside web3 systemctl start quorumd-service@pool
    until_so 20 "web3 is a standby" has_standbys pool 1

    inside web2 touch /run/pool/busy
    inside web2 systemctl restart --no-block pool
    until_so 30 "the stop has failed" listed 'cannot stop on web2: the ExecStop= of pool' pool
    inside web3 test ! -e /run/pool

    inside web2 rm -r /run/pool /run/quorumd-service/pool/failed-stop
    until_so 30 "web3 runs the service" listed '^web3 +running' pool
    on_all systemctl stop quorumd-service@pool
    shown "a pool that a restart has left attached keeps the service on its host until it is detached"
}
