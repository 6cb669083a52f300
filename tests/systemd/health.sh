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
    VIA=web2 known_jobs quiet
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

# systemd skips the ExecStop= of a unit that is stopped during its start or a reload.
skipped_stop_command() {
    local linger='while [ -e /run/slow ]; do sleep 0.1; done' action
    put_file box.service '[Service]' Type=oneshot RemainAfterExit=yes \
        'ExecStart=test ! -e /run/refuse' "ExecStart=-sh -c 'touch /run/box; $linger'" \
        "ExecReload=-sh -c '$linger'" 'ExecStop=rm /run/box' TimeoutStartSec=5min TimeoutStopSec=5s
    put_file lid.service '[Unit]' Requires=box.service '[Service]' Type=oneshot \
        RemainAfterExit=yes 'ExecStart=-sleep infinity' ExecStop=true
    service_file box 'units: [box]' 'fence: reboot' 'ttl: 60s'

    inside web2 touch /run/slow
    inside web2 systemctl start --no-block box
    until_so 30 "the unit has done its work" inside web2 test -e /run/box
    inside web3 systemctl start quorumd-service@box
    until_so 30 "web3 runs the service" listed '^web3 +running' box
    inside web2 systemctl start quorumd-service@box
    until_so 30 "the list names the stray" listed '^web2 +unfit.*box.service is activating' box
    inside web2 rm /run/slow
    until_so 30 "the stray is stopped" inside web2 test ! -e /run/box
    inside web2 timeout 30 systemctl stop quorumd-service@box
    inside web3 timeout 30 systemctl stop quorumd-service@box
    shown "a start without a lease is reported while it lasts, and then undone"

    for action in start reload; do
        begin_slow $action
        inside web2 systemctl stop --no-block quorumd-service@box
        until_so 20 "the stop begins" listed '^web2 +stopping' box
        [ $action = reload ] || until_so 40 "no reset is due" listed 'its TimeoutStartSec=' box
        inside web2 rm /run/slow
        inside web2 timeout 30 systemctl stop quorumd-service@box
        inside web2 test ! -e /run/box

        begin_slow $action
        inside web2 systemctl stop box
        end_failed_stop "box.* incomplete $action"
        shown "the supervisor lets a $action finish, and notices if somebody else does not"
    done

    inside web2 systemctl start quorumd-service@box
    until_so 30 "web2 runs the service" listed '^web2 +running' box
    inside web2 systemctl start --no-block lid
    until_so 20 "the start lasts" is start 'inside web2 systemctl show -P SubState lid'
    inside web2 systemctl stop lid
    inside web2 systemctl stop --no-block quorumd-service@box
    end_failed_stop 'lid.* incomplete start'
    shown "a follower that no other unit names is judged too"

    inside web2 touch /run/refuse
    inside web2 systemctl start quorumd-service@box
    until_so 30 "the start fails" listed 'box.service could not be started' box
    inside web3 systemctl start quorumd-service@box
    until_so 30 "web3 runs the service" listed '^web3 +running' box
    on_all systemctl stop quorumd-service@box
    shown "a start whose first command fails still fails over"
}

# Like `docker start`, the start exits with 1 both after SIGTERM and if it cannot do its work.
container_service() {
    local linger='while [ -e /run/slow ]; do sleep 0.1; done'
    on_all rm -f /run/refuse
    put_file box.service '[Service]' Type=oneshot RemainAfterExit=yes \
        "ExecStart=sh -ec 'trap \"exit 1\" TERM; [ ! -e /run/box ]; [ ! -e /run/refuse ]; touch /run/box; $linger'" \
        "ExecReload=-sh -c '$linger'" 'ExecStop=test ! -e /run/busy' 'ExecStop=rm /run/box'
    service_file box 'units: [box]' 'fence: reboot' 'ttl: 60s'
    on_all systemctl daemon-reload
}

# unobserved SCRIPT: runs the script on web2 while the supervisor of box is frozen. Its guard judges
# the result, after systemd has forgotten the commands.
unobserved() {
    inside web2 timeout 30 sh -ec 'signal="systemctl kill --kill-whom=main quorumd-service@box --signal"
        $signal STOP; eval "$0"; systemctl daemon-reload; $signal KILL || true' "$1"
}

interrupted_start() {
    local action
    container_service
    for action in stop restart; do
        begin_slow start
        inside web2 systemctl $action --no-block box
        end_failed_stop 'box.* incomplete start'
        shown "a start that exits with 1 because of a $action is a failed stop"
    done

    inside web2 touch /run/refuse
    inside web2 systemctl start quorumd-service@box
    until_so 30 "the start fails" listed 'box.service could not be started' box
    inside web2 timeout 30 systemctl stop quorumd-service@box
    shown "a start that exits with 1 by itself is not"
}

interrupted_reload() {
    container_service
    inside web2 systemctl start quorumd-service@box
    until_so 30 "web2 runs the service" listed '^web2 +running' box
    unobserved 'touch /run/slow; systemctl reload --no-block box
        until [ "$(systemctl show -P SubState box)" = reload ]; do sleep 0.01; done
        systemctl stop box'
    end_failed_stop 'box.* incomplete reload'
    shown "a daemon-reload does not hide a stop during a reload that the supervisor has not seen"

    inside web2 systemctl start quorumd-service@box
    until_so 30 "web2 runs the service" listed '^web2 +running' box
    unobserved 'systemctl reload box; systemctl stop box'
    inside web2 timeout 30 systemctl stop quorumd-service@box
    inside web2 test ! -e /run/box
    shown "nor does it make a clean stop fail"
}

failed_stray_stop() {
    container_service
    inside web2 touch /run/busy
    inside web2 systemctl start box
    inside web3 systemctl start quorumd-service@box
    until_so 30 "web3 runs the service" listed '^web3 +running' box
    inside web2 systemctl start quorumd-service@box
    until_so 30 "the list names the failure" listed '^web2 +unfit.*ExecStop= of box' box
    inside web2 rm /run/box /run/quorumd-service/box/failed-stop
    until_so 30 "web2 is a standby" has_standbys box 1
    on_all systemctl stop quorumd-service@box
    shown "a standby that cannot stop a stray is unfit until the operator has done so"

    inside web2 systemctl daemon-reload
    inside web2 systemctl start box
    inside web2 systemctl start quorumd-service@box
    until_so 30 "web2 has the lease" listed '^web2 +stopping' box
    inside web3 systemctl start quorumd-service@box
    until_so 30 "the stop has failed" listed 'cannot stop on web2: the ExecStop= of box' box
    inside web3 test ! -e /run/box
    inside web2 rm /run/busy /run/box /run/quorumd-service/box/failed-stop
    until_so 30 "web3 runs the service" listed '^web3 +running' box
    on_all systemctl stop quorumd-service@box
    shown "without another holder, that host keeps the others from starting"
}

unusual_containers() {
    container_service
    put_file box.service.d/post.conf '[Service]' 'ExecStopPost=systemctl daemon-reload'
    inside web2 systemctl daemon-reload
    inside web2 systemctl start quorumd-service@box
    until_so 30 "web2 runs the service" listed '^web2 +running' box
    inside web2 timeout 30 systemctl stop quorumd-service@box
    begin_slow reload
    inside web2 systemctl stop box
    end_failed_stop 'box.* incomplete reload'
    on_all rm -r /etc/systemd/system/box.service.d
    shown "a unit that reloads systemd after each stop is judged like any other"

    put_file box.service '[Service]' Type=forking RemainAfterExit=yes User=nobody \
        ProtectSystem=strict 'ExecStart=test ! -e /run/refuse' ExecStop=true
    inside web2 systemctl daemon-reload
    inside web2 systemctl start quorumd-service@box
    until_so 30 "web2 runs the service" listed '^web2 +running' box
    unobserved 'touch /run/refuse; systemctl restart box || true
        grep -q code=exited /run/quorumd-service/box/ends/box.service/ExecStart'
    inside web2 timeout 30 systemctl stop quorumd-service@box
    inside web2 rm /run/refuse
    shown "a sandboxed init script that stops cleanly and refuses to start again has stopped"
}

# begin_box LINE...: runs the service box with these settings on web2, and a standby on web3.
begin_box() {
    service_file box 'units: [box]' "$@"
    on_all systemctl daemon-reload
    inside web2 systemctl start quorumd-service@box
    until_so 30 "web2 runs the service" listed '^web2 +running' box
    inside web3 systemctl start quorumd-service@box
    until_so 20 "web3 is a standby" has_standbys box 1
}

fails_over() {
    until_so 30 "web3 runs the service" listed '^web3 +running' box
    on_all timeout 30 systemctl stop quorumd-service@box
    shown "$1"
}

unfenced_container() {
    local token
    put_file box.service '[Service]' Type=oneshot RemainAfterExit=yes 'ExecStart=touch /run/box' \
        'ExecStop=test ! -e /run/busy' 'ExecStop=rm /run/box'
    begin_box
    inside web2 touch /run/busy
    fails_with 'box' ctl move box --wait 2s
    until_so 30 "the stop has failed" listed 'cannot stop on web2: the ExecStop= of box' box
    fails_with 'cannot stop on web2' ctl doctor
    token=$(ctl elect service/box --list -o json | grep -oP '"token": ?\K[0-9]+' | sort -n | head -n 1)
    fails_with 'it would run twice' ctl elect service/box --resign "$token" --yes
    inside web2 systemctl kill --signal=KILL --kill-whom=main quorumd-service@box
    until_so 30 "the guard has taken over" prints 'quorumctl has ended' journal web2 -u quorumd-service@box
    inside web3 test ! -e /run/box
    shown "without fence, a failed stop keeps the service, and is a problem"

    cut_off web2
    until_so 60 "the lease of web2 expires" inside web3 test -e /run/box
    heal web2
    until_so 60 "web2 is ready" ready web2
    until_so 60 "the list names the leftover" listed 'it may still run on web2' box
    inside web2 rm /run/box /run/quorumd-service/box/failed-stop
    until_so 30 "web2 is a standby" has_standbys box 1
    fails_over "that lasts as long as the lease, and stays a problem afterwards"

    begin_box 'fence: none'
    ctl move box >/dev/null
    inside web2 rm /run/busy /run/box
    fails_over "with fence: none, the service moves anyway"
}

unfenced_daemons() {
    put_file box.service '[Service]' 'ExecStart=sleep infinity' 'ExecStop=sleep infinity' \
        TimeoutStopSec=1s
    begin_box
    ctl move box >/dev/null
    fails_over "without fence, a hung daemon has stopped when its process is gone"

    put_file box.service '[Service]' Type=forking RemainAfterExit=yes GuessMainPID=no \
        "ExecStart=sh -c 'sleep infinity &'" ExecStop=false
    begin_box 'check: {command: [pgrep, -fx, sleep infinity], interval: 200ms}'
    inside web2 systemctl kill --signal=KILL box
    fails_over "so has the crashed daemon of an init script"

    put_file box.service '[Service]' RemainAfterExit=yes 'ExecStart=sleep infinity' \
        'ExecReload=sleep infinity' ExecStop=false TimeoutStartSec=1h
    begin_box
    inside web2 systemctl reload --no-block box
    until_so 20 "the reload lasts" is reload 'inside web2 systemctl show -P SubState box'
    ctl move box >/dev/null
    fails_over "a daemon's stop does not wait for a reload that hangs"
}

# The stop needs the user, the variables and the specifiers of its unit, and must precede the unit's
# own ExecStopPost=.
failed_starts() {
    local fence
    on_all install -d -o nobody /run/state
    put_file box.service '[Service]' Type=oneshot RemainAfterExit=yes User=nobody \
        Environment=DIRECTORY=/run/state \
        "ExecStart=sh -c 'touch /run/state/%N; test ! -e /run/refuse'" \
        "ExecStop=sh -c 'id -un >>/run/state/stops' ; rm \${DIRECTORY}/%N" 'ExecStop=test ! -e /run/refuse' \
        'ExecStopPost=test ! -e /run/state/%N'
    for fence in '' 'fence: reboot'; do
        service_file box 'units: [box]' "$fence"
        on_all systemctl daemon-reload
        inside web2 touch /run/refuse
        inside web2 systemctl start quorumd-service@box
        until_so 30 "the start fails" listed 'box.service could not be started' box
        inside web3 systemctl start quorumd-service@box
        fails_over "a failed start fails over, although its stop fails too (${fence:-no fence})"

        inside web2 test ! -e /run/state/box
        is nobody 'inside web2 sort -u /run/state/stops'
        is nobody 'inside web3 cat /run/state/stops'
        on_all rm -f /run/refuse /run/state/stops
        shown "that stop has removed what the start had left, and a clean stop runs only once"
    done
}

# end_failed_stop PATTERN: waits for this failure of the service box on web2, and stops the service.
end_failed_stop() {
    local note=/run/quorumd-service/box/failed-stop
    until_so 30 "the stop has failed" inside web2 grep -qs "$1" $note
    inside web2 systemctl stop --no-block quorumd-service@box
    inside web2 systemctl stop box
    inside web2 rm -f /run/slow /run/box $note
    inside web2 timeout 30 systemctl stop quorumd-service@box
}

# begin_slow start|reload: starts the service box on web2, and leaves its unit in this state.
begin_slow() {
    [ "$1" = reload ] || inside web2 touch /run/slow
    inside web2 systemctl start quorumd-service@box
    until_so 30 "the unit has done its work" inside web2 test -e /run/box
    if [ "$1" = reload ]; then
        until_so 30 "web2 runs the service" listed '^web2 +running' box
        inside web2 touch /run/slow
        inside web2 systemctl reload --no-block box
    fi
    until_so 20 "the $1 lasts" is "$1" 'inside web2 systemctl show --value --property=SubState box'
}
