# The parts of `scenario` about service files: checks, fencing, `move`, `drain`, and
# `quorumctl services`.

VIP=$NET.100
VIP6=fd00:78::100

ctl() { inside "${VIA:-web1}" quorumctl "$@"; }
# known_jobs NAME...: lets these jobs run for an old due time, which a new job would skip.
known_jobs() {
    local name
    for name; do ctl once "$name" --calendar 2199-01-01 --skip; done
}
listed() { prints "$1" ctl services "${@:2}"; }
others() { tr ' ' '\n' <<<"$MACHINES" | grep -vx "$1" | xargs; }
has_standbys() { is "$2" "ctl services $1 | grep -cE '^web. +standby'"; }
worker_unit() { put_file "$1.service" '[Service]' 'ExecStart=/shared/worker %N' "${@:2}"; }
service_file() { put_file "/etc/quorumd/services/$1.yaml" "${@:2}"; }

# command_unit NAME elect|lock [OPTION...]: installs a unit that runs `worker` under quorumctl.
command_unit() {
    put_file "$1.service" '[Unit]' 'After=quorumd.service quorumd-agent.service' '[Service]' KillMode=mixed \
        "ExecStart=/usr/bin/quorumctl ${*:2} $1 --restart -- /shared/worker $1" SuccessExitStatus=143 \
        '[Install]' WantedBy=multi-user.target
}

# start_service NAME: starts the service on all machines, and waits until it runs with two standbys.
start_service() {
    on_all systemctl enable --quiet --now "quorumd-service@$1"
    until_so 30 "$1 runs" listed "^service/$1: running" "$1"
    until_so 10 "$1 has two standbys" has_standbys "$1" 2
}

# end_service NAME: stops the service everywhere, which must also end its entry.
end_service() {
    on_all systemctl disable --quiet --now "quorumd-service@$1"
    on_all rm "/etc/quorumd/services/$1.yaml"
    on_all systemctl daemon-reload
    until_so 10 "$1 is no longer listed" fails_with "there is no service" ctl services "service/$1"
}

# Records each address that the kernel of a machine adds or removes.
record_addresses() {
    on_all systemd-run --quiet --collect --unit=addresses --nice=-20 --service-type=exec \
        sh -c 'exec ip -tshort -oneline monitor address >"/shared/addresses.$(uname -n)"'
}

# Fails if a recorder has ended early, because its record would be incomplete.
stop_recording() {
    on_all systemctl is-active --quiet addresses && on_all systemctl stop addresses
}

# Ends the record, and fails if two machines ever had the same virtual IP at once.
no_shared_address() {
    local name
    stop_recording
    for name in $MACHINES; do sed "s/ / $name /" "$RUN/shared/addresses.$name" || exit; done | sort | awk '
        !match($0, /inet6? [^ ]*[.:]100\//) { next }
        { ip = substr($0, RSTART, RLENGTH); seen++ }
        $3 == "Deleted" { delete owner[ip]; next }
        (ip in owner) && owner[ip] != $2 && bad++ < 5 { print "overlap:", $0, "and", owner[ip] }
        { owner[ip] = $2 }
        END { exit bad || !seen }
    ' || failed "two machines had a virtual IP at once"
}

owners6() { machines_where inet6 ip -o address show to "$VIP6"; }
page() { inside "$1" curl -fs --noproxy '*' --max-time 1 "http://$2/"; }

# serves MACHINE: succeeds if only this machine has both virtual IPs, and responds at both.
serves() {
    is "$1" owners && is "$1" owners6 &&
        is "$1" "page $(other_than "$1") $VIP" && is "$1" "page $(other_than "$1") '[$VIP6]'"
}

hung_server() {
    local former name signal
    for name in $MACHINES; do
        inside "$name" ip address add "fd00:78::$(number "$name")/64" dev eth0 nodad
    done
    on_all sh -c 'uname -n >/var/www/html/index.html'
    worker_unit shop
    service_file shop 'units: [shop, nginx]' "addresses: [$VIP, '$VIP6']" 'interface: eth0' \
        'check: {command: [curl, -fsS, "http://127.0.0.1/"], interval: 1s, timeout: 1s}' "ttl: ${TTL}s"
    record_addresses
    start_service shop
    until_so 10 "shop works" works shop
    until_so 10 "$holder responds at both addresses" serves "$holder"
    inside "$(other_than "$holder")" systemctl start nginx
    is "$holder" "holders nginx"
    shown "$holder runs both units of a service at its IPv4 and IPv6 address, and a standby skips a start by hand"

    former=$holder
    inside "$former" systemctl kill --signal=STOP nginx
    moves shop "nginx hangs"
    until_so 10 "$holder responds at both addresses" serves "$holder"
    is "$holder" "holders nginx"
    until_so 10 "the failover has its cause" listed " $former +failed.*did not end within 1s" shop
    shown "nginx and both addresses have moved with it: $(ctl services shop | tail -n 1 | tr -s ' ')"

    for signal in KILL STOP; do
        until_so 20 "shop has two standbys" has_standbys shop 2
        inside "$holder" systemctl kill --signal=$signal --kill-whom=main quorumd-service@shop
        moves shop "the supervisor gets SIG$signal"
        until_so 10 "$holder responds at both addresses" serves "$holder"
    done
    end_service shop
    is "" "owners && owners6 && holders nginx"
    no_overlap shop
    no_shared_address
    shown "no two machines have had the units or an address at once"
}

pauses() { journal "$1" -u "quorumd-service@$2" | grep -oP 'yielding to other hosts for \K\w+' | uniq | xargs; }

failing_check() {
    local name output
    worker_unit sick
    service_file sick 'units: [sick]' "ttl: ${TTL}s" \
        'check: {command: [sh, /etc/check-sick], interval: 200ms, failures: 2, grace: 500ms}'
    put_file /etc/check-sick 'test ! -e /sick || { echo "$(id -un) finds $(uname -n) sick"; exit 3; }'
    start_service sick
    exits 0 ctl doctor
    on_all touch /sick
    for name in $MACHINES; do
        until_so 60 "the pauses of $name grow" prints '^1s 2s 4s' pauses "$name" sick
        listed "^$name .*status 3 .see the log" sick
        prints "status 3: nobody finds $name sick" journal "$name" -u quorumd-service@sick
    done
    exits 4 ctl doctor
    prints 'sick.*status 3' echo "$output"
    shown "a check fails everywhere: the pauses grow ($(pauses web1 sick)), each host logs its output, and doctor fails"

    on_all rm /sick
    until_so 60 "the service has recovered" listed '^service/sick: running' sick
    until_so 60 "doctor finds no problem" ctl doctor
    until_so 10 "sick works" works sick
    end_service sick
    no_overlap sick
    shown "when the check passes again, the service runs and doctor passes, without a command"
}

check_without_units() {
    local name
    for name in $MACHINES; do
        MACHINES=$name service_file vip "address: $VIP" 'interface: eth0' 'preempt: true' \
            "priority: $((20 - $(number "$name")))" \
            'check: {command: [test, "!", -e, /sick], interval: 200ms, failures: 2}'
    done
    record_addresses
    start_service vip
    until_so 10 "the preferred machine has the address" is web1 owners
    inside web2 touch /sick
    until_so 10 "the standby web2 is unfit" listed '^web2 +unfit.*status 1' vip
    inside web1 touch /sick
    until_so 10 "the address skips web2" is web3 owners
    inside web3 touch /sick
    until_so 10 "no machine has the address" is "" owners
    until_so 10 "the service is down" listed '^service/vip: down' vip
    on_all rm /sick
    until_so 10 "the address returns" is web1 owners
    end_service vip
    no_shared_address
    shown "without units, the check runs on every host, and only a healthy one has the address"
}

# disk_service NAME FENCE: starts a service with the mount /srv/NAME and a worker. Sets `holder`.
disk_service() {
    on_all mkdir -p "/var/lib/$1"
    put_file "srv-$1.mount" '[Mount]' "What=/var/lib/$1" "Where=/srv/$1" Type=none Options=bind
    worker_unit "$1"
    service_file "$1" "units: [srv-$1.mount, $1]" "fence: $2" "ttl: $((TTL * 2))s"
    start_service "$1"
    until_so 10 "$1 works" works "$1"
}

# stand_in MACHINE DIRECTORY: starts the unit `shell`, which keeps the directory busy.
stand_in() {
    inside "$1" systemd-run --quiet --collect --unit=shell --uid=nobody --service-type=exec \
        --setenv=DIR="$2" sh -c 'cd "$DIR" && exec sleep 1000'
    until_so 10 "the shell is in $2" is "$2" "inside $1 readlink /proc/$(property "$1" shell MainPID)/cwd"
}

# time_of MACHINE UNIT PROPERTY: prints a timestamp of systemd as `worker` would.
time_of() {
    local time
    time=$(inside "$1" systemctl show --timestamp=us+utc --value --property="$3" "$2") || return
    # `date` would read an empty value as midnight, which is before everything else.
    [ -n "$time" ] || mismatch "$2 has no $3 on $1" || return
    date +%s.%6N -d "$time"
}

# unmounted_at MACHINE UNIT: reads the journal, because systemd forgets the timestamps of an inactive
# unit that nothing refers to.
unmounted_at() {
    inside "$1" journalctl --quiet --output=short-unix UNIT="$2" JOB_TYPE=stop JOB_RESULT=done |
        tail -n 1 | cut -d ' ' -f 1
}

is_before() { awk -v first="$1" -v second="$2" 'BEGIN { exit !(first > 0 && first < second) }'; }

busy_service() {
    local former
    disk_service used reboot
    former=$holder
    stand_in "$former" /srv/used
    cut_off "$former"
    TTL=$((TTL * 2)) moves used "its host is partitioned, with a shell in the mount"
    ! is_off "$former" || failed "$former was reset"
    not_active "$former" shell || failed "the shell was not killed"
    not_mounted "$former" /srv/used || failed "two hosts have the mount"
    is_before "$(unmounted_at "$former" srv-used.mount)" \
        "$(time_of "$holder" srv-used.mount InactiveExitTimestamp)"
    heal "$former"
    until_so 20 "$former is ready" ready "$former"
    until_so 30 "$former is a standby again" has_standbys used 2
    is "" "inside $former find /var/lib/quorumd-service/used -name '*fenced*'"
    end_service used
    shown "the shell is killed and the mount is gone before $holder mounts, so $former is not reset"
}

# In a PID namespace, reboot(2) only kills its first process, and systemd-nspawn exits with 133.
fencing() {
    local former status=0 last_beat
    disk_service stuck reboot
    former=$holder
    # A file descriptor in the queue of a socket keeps the mount busy, and no process has it.
    inside "$former" systemd-run --quiet --unit=pin python3 -c 'if True:
        import os, socket, time
        pair, file = socket.socketpair(), os.open("/srv/stuck", os.O_RDONLY)
        socket.send_fds(pair[0], [b"x"], [file])
        os.close(file)
        open("/run/pinned", "w")
        time.sleep(1000)'
    inside "$former" systemd-run --quiet /shared/worker alive
    until_so 10 "the mount is pinned" inside "$former" test -e /run/pinned
    cut_off "$former"
    # The former holder cannot be probed, because it resets itself.
    MACHINES=$(others "$former") TTL=$((TTL * 2)) moves stuck "its host is partitioned, and cannot unmount"
    is_off "$former" || failed "$former still runs"
    wait "$(cat "$RUN/$former/nspawn")" || status=$?
    is 133 "echo $status"
    last_beat=$(tail -n 1 "$RUN/shared/log.alive.$former" | cut -d ' ' -f 1)
    is_before "$last_beat" "$(time_of "$holder" srv-stuck.mount InactiveExitTimestamp)"
    shown "$former has reset itself before $holder began to mount"

    power_off "$former"
    boot_again "$former"
    until_so 20 "the status says fenced" listed "^$former +standby.*was fenced: srv-stuck.mount" stuck
    is "$holder" "holders srv-stuck.mount"
    shown "after its boot: $(ctl services stuck | grep "^$former" | tr -s ' ')"
    end_service stuck
    no_overlap stuck
}

moving() {
    local before output
    disk_service moved none
    inside web1 tee -a /etc/quorumd/services/moved.yaml <<<$'priority: 100\npreempt: true' >/dev/null
    inside web1 systemctl restart quorumd-service@moved
    until_so 30 "web1 preempts" eval 'works moved && [ "$holder" = web1 ] && has_standbys moved 2'

    VIA=web2 exits 0 ctl move moved --to web3
    is web3 "holders moved"
    is web3 "holders srv-moved.mount"
    before=$(starts moved)
    until_so 10 "moved has two standbys" has_standbys moved 2
    inside web1 systemctl restart quorumd-service@moved
    until_so 10 "web1 waits again" says web1 quorumd-service@moved "runs on web3"
    # If web1 could preempt, web3 would yield within this time.
    until_so 30 "web3 has worked for another ${TTL}s" worked_until moved web3 $((EPOCHSECONDS + TTL))
    is "$before" "starts moved"
    shown "move returns when the service runs on web3, and web1 does not preempt it: $output"

    stand_in web3 /srv/moved
    exits 0 ctl move moved --to web2
    is web2 "holders srv-moved.mount"
    not_active web3 shell || failed "the shell was not killed"
    shown "a shell in the mount does not block a move: $(journal web3 -u quorumd-service@moved | grep -o 'killed process.*' | sed -n 1p)"

    exits 4 ctl move moved --to web9
    is web2 "holders moved"
    until_so 10 "moved has two standbys" has_standbys moved 2
    exits 0 ctl move moved
    is web1 "holders moved"
    end_service moved
    no_overlap moved
    shown "a move to an unknown host is refused, and one without --to goes to the best standby"
}

# worked_until UNIT MACHINE TIME: succeeds if the worker has written a line after this time.
worked_until() { is_before "$3" "$(tail -n 1 "$RUN/shared/log.$1.$2" | cut -d ' ' -f 1)"; }

leads() { prints '^leader' property "$1" quorumd.service StatusText; }

draining() {
    local output drain name
    worker_unit drained
    service_file drained 'units: [drained]' "ttl: ${TTL}s"
    MACHINES=web2 service_file drained 'units: [drained]' "ttl: ${TTL}s" 'priority: 9' 'preempt: true'
    start_service drained
    until_so 20 "web2 runs the service" is web2 "holders drained"
    leads web2 2>/dev/null || ctl members transfer-leader web2 >/dev/null
    until_so 10 "web2 leads the cluster" leads web2
    put_file export.service '[Service]' Type=oneshot \
        "ExecStart=/bin/sh -c 'touch /run/exporting; until [ -e /run/exported ]; do sleep 0.1; done'"
    put_file quorumd-once@export.timer.d/when.conf '[Timer]' OnCalendar=2020-01-01
    known_jobs export
    inside web2 systemctl start quorumd-once@export
    until_so 20 "the job runs on web2" inside web2 test -e /run/exporting

    ctl drain web2 >"$RUN/drain" 2>&1 &
    drain=$!
    until_so 30 "the drain waits for the job" grep 'job/export still runs on web2' "$RUN/drain"
    until_so 10 "the service works elsewhere" works drained web2
    inside web2 touch /run/exported
    wait "$drain" || failed "drain: $(cat "$RUN/drain")"
    prints 'ok$' history_of web1 export
    until_so 5 "another machine leads the cluster" eval 'leads web1 || leads web3'
    shown "drain moves the service to $holder, waits for the running job, and transfers the leadership"

    shut_down web2
    boot_again web2
    until_so 20 "web2 knows that it is drained" says web2 quorumd-service@drained drained
    listed '^web2 +drained' drained
    is "$holder" "holders drained"
    until_so 20 "doctor finds no problem" ctl doctor
    shown "web2 is still drained after a reboot, which is no problem for doctor"

    exits 0 ctl drain web3
    is web1 "holders drained"
    exits 4 ctl drain web1
    is web1 "holders drained"
    listed '^drained, until.*: web2, web3$'
    shown "the last host is refused: $output"

    for name in web3 web2; do exits 0 ctl undrain $name; done
    until_so 20 "web2 takes the service back" is web2 "holders drained"
    end_service drained
    no_overlap drained
    ctl services remove job/export >/dev/null
    shown "after undrain, web2 preempts again"
}

listing() {
    local row units=(quorumd-service@seen-{unit,ip} seen-{election,lock})
    worker_unit seen-unit
    service_file seen-unit 'units: [seen-unit]'
    service_file seen-ip "address: $VIP" 'interface: eth0'
    command_unit seen-election elect
    command_unit seen-lock lock
    on_all systemctl start "${units[@]}"
    put_file seen-job.service '[Service]' Type=oneshot ExecStart=/bin/true
    put_file quorumd-once@seen-job.timer.d/when.conf '[Timer]' OnCalendar=2020-01-01
    known_jobs seen-job
    inside web3 systemctl start quorumd-once@seen-job
    files >/dev/null
    on_all systemctl start quorumd-backup.service
    for row in 'seen-unit +service' 'seen-ip +service' 'seen-election +election' 'seen-lock +lock'; do
        until_so 20 "$row is listed with its standbys" listed "^$row +running +web. .* web., web."
    done
    for row in 'seen-job +job +ok +web3' '\S+ +files +ok +web1' '\S+ +backup +ok +web.'; do
        until_so 20 "$row is listed" listed "^$row"
    done
    shown "quorumctl services lists services, commands under an election and a lock, a job, the files and the backup"

    on_all systemctl stop "${units[@]}"
    on_all rm /etc/quorumd/services/seen-{unit,ip}.yaml
    ctl services remove job/seen-job >/dev/null
    until_so 10 "the entries have ended" lacks ^seen- ctl services
    shown "an entry ends when its last unit is stopped, or with services remove"
}
