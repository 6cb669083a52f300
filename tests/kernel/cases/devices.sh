# Which watchdog quorumd uses, and who must not reach a watchdog or sysrq.

unusable_device() {
    local next=1
    resume_cluster
    case $1 in
        missing) next=0 && on vm1 'rmmod i6300esb' ;;
        nowayout) on vm1 'rmmod i6300esb; modprobe i6300esb nowayout=1' ;;
        owned)
            put_file vm1 /etc/systemd/system.conf.d/watchdog.conf '[Manager]' RuntimeWatchdogSec=120s
            on vm1 'systemctl daemon-reload'
            is active "watchdog vm1 state"
            ;;
    esac

    cp "$DISK" "$RUN/untouched.disk"
    supervise vm1 watchdog
    await 60 "vm1 is unfit" listed '^vm1 +unfit.*watchdog'
    cmp "$RUN/untouched.disk" "$DISK"
    shown "$(ctl services db | grep ^vm1)"

    on vm1 'modprobe softdog'
    await_running vm1
    is active "watchdog vm1 state $next"
    is 5 "watchdog vm1 timeout $next"
    case $1 in
        nowayout) is inactive "watchdog vm1 state" ;;
        owned) is 120 "watchdog vm1 timeout" ;;
    esac
    shown "db starts when another device appears, and arms only that one"
}

# boot_q35 VERSION: boots vm1 as a machine whose only watchdog is that of Intel's chipset.
boot_q35() {
    resume_outside
    start_qemu vm1 "$JOINED/root.qcow2" -machine "pc-q35-$1"
    boot vm1
    on vm1 'udevadm settle; rmmod i6300esb; systemctl start quorumd; quorumctl status --wait >/dev/null'
    is iTCO_wdt "on vm1 'cat /sys/class/watchdog/*/identity'"
    put_file vm1 idle@.service '[Service]' 'ExecStart=sleep infinity'
}
armed_watchdogs() {
    on vm1 'for device in /sys/class/watchdog/*; do [ $(<$device/state) = inactive ] || cat $device/identity; done'
}

# On this machine type, the chipset's watchdog expires without a reset.
chipset_watchdog() {
    boot_q35 7.2
    UNITS=idle@db supervise vm1 watchdog
    await 120 "db runs on vm1" listed '^vm1 +running'
    add_standby
    break_quorumd STOP 'exec sleep infinity'
    takeover_after_reset
}

hardware_watchdog_first() {
    boot_q35 8.0
    on vm1 'modprobe softdog'
    UNITS=idle@db supervise vm1 watchdog
    await 120 "db runs on vm1" listed '^vm1 +running'
    is iTCO_wdt armed_watchdogs

    put_file vm1 /etc/quorumd/services/fast.yaml 'units: [idle@fast]' 'fence: watchdog' 'ttl: 25s'
    on vm1 'systemctl start quorumd-service@fast'
    await 120 "a second service runs" prints '^vm1 +running' ctl services fast
    is 'Software Watchdog' armed_watchdogs
    throughout "$WATCHDOG_WINDOW" "the first device does not fire" is_up vm1
    listed '^vm1 +running'
    shown "hardware is armed, until a service with a shorter lease needs the faster device"
}

# start_fencer [WRAPPER]: runs the fencer without a sandbox, with a distant deadline. Sets `fencer`
# to its directory.
start_fencer() {
    on vm1 "rm -rf /run/quorumd-fence/*; systemd-run --quiet ${1:-} quorumctl unit-stop --fence"
    await 60 "the fencer listens" on vm1 'test -S /run/quorumd-fence/*/socket'
    fencer=$(on vm1 'echo /run/quorumd-fence/*')
    on vm1 "ln -s 'watchdog 86400000000' $fencer/deadlines/1"
}

# Sends the request of a supervisor, and prints the response.
request_watchdog() {
    put_file vm1 /opt/request 'use IO::Socket::UNIX;' \
        'my $socket = IO::Socket::UNIX->new($ARGV[0]) or die $!;' \
        'print $socket q({"arm_watchdog": {"ttl": {"secs": 90, "nanos": 0}}});' \
        '$socket->shutdown(1);' 'print <$socket>;' &&
        on vm1 "perl /opt/request $fencer/socket"
}
expire_deadline() { send vm1 "ln -sf 'watchdog 1' $fencer/deadlines/1"; }

# As in a privileged container, only quorumd's own guard protects sysrq and the watchdog.
pid_namespace() {
    local fencer timeout container='unshare --pid --fork --mount-proc'
    resume_cluster
    on vm1 "$container test -w /proc/sysrq-trigger -a -w /dev/watchdog0"
    timeout=$(watchdog vm1 timeout)

    start_fencer "--unit=container --remain-after-exit $container"
    prints 'Err.*container' request_watchdog
    expire_deadline
    await 60 "the container has ended" is 0 "property vm1 container MainPID"
    # After reboot(2), the first process of a PID namespace counts as killed (2) by SIGHUP (1).
    is '2 1' "property vm1 container ExecMainCode,ExecMainStatus | xargs"
    is inactive "watchdog vm1 state"
    is "$timeout" "watchdog vm1 timeout"
    shown "in a PID namespace, the fencer refuses the watchdog, and a reset ends only the namespace"

    start_fencer
    prints Ok request_watchdog
    is active "watchdog vm1 state"
    expire_deadline
    await 60 "vm1 is reset" is_reset vm1
    prints 'sysrq: Resetting' tail "$RUN/vm1/console"
    shown "in the initial PID namespace, the same steps arm the watchdog and reset vm1 by sysrq"
}

check_sandbox() {
    resume_cluster
    # The check passes only if it has no access. Lax modes leave the protection to the sandbox.
    on vm1 'chmod 666 /proc/sysrq-trigger /dev/watchdog*'
    put_file vm1 /opt/check 'set -e' \
        'if (echo h >/proc/sysrq-trigger) 2>/dev/null; then found=sysrq; fi' \
        'files=$(ls -l /dev /proc/self/fd/)' \
        'case $files in *watchdog* | *sysrq*) found="$found device" ;; esac' \
        'echo "access to: $found"' \
        '[ -z "$found" ]'
    fails_with 'access to: sysrq device' on vm1 'setpriv --reuid=nobody sh /opt/check'

    run_service watchdog 'check: {command: [sh, /opt/check], timeout: 20s}'
    is active "watchdog vm1 state"
    shown "the check cannot write to sysrq, sees no watchdog, and has inherited neither"
}
