# vm1 stops renewing its lease, and must have stopped writing when the lease expires.

# The disk is unreachable too, so the writer hangs, and so would reboot(2).
pulled_cable() {
    resume_cluster
    run_service "$1"
    pull_cable vm1
    takeover_after_reset
}

hung_root_disk() {
    local cached port
    resume_cluster
    run_service "$1"

    # Evicts code that is not locked. Asking for more than is cached would thrash for minutes.
    on vm1 'sync; echo 1 >/proc/sys/vm/drop_caches'
    cached=$(on vm1 'cat /proc/meminfo' | awk '/\(file\)/ { sum += $2 } END { print sum }')
    on vm1 "echo $((cached * 9 / 10))K >/sys/fs/cgroup/memory.reclaim"
    await_running vm1
    keeps_lease

    # The disk hangs when the daemon appends these writes to its log.
    limit_root_disk vm1 1
    throughout 3 "the cluster accepts writes" ctl put disk hangs

    # Renewals need no disk, so the cluster becomes unreachable too. The shared disk does not.
    for port in sport dport; do ip rule add to 10.0.0.1 ipproto tcp "$port" 7400 blackhole; done
    safe_takeover
}

# break_quorumd SIGNAL CODE: signals all its processes. What systemd starts next runs CODE instead.
break_quorumd() {
    put_file vm1 /opt/broken '#!/bin/sh' "$2"
    on vm1 "processes=\$(pidof quorumd quorumctl)
        install /opt/broken /usr/bin/quorumd
        install /opt/broken /usr/bin/quorumctl
        kill -STOP \$processes
        kill -$1 \$processes"
}

disable_quorumd() {
    resume_cluster
    run_service watchdog
    break_quorumd "$@"
    safe_takeover
    is 'reset by watchdog' power_at_takeover
}
all_frozen() { disable_quorumd STOP 'exec sleep infinity'; }
all_killed() { disable_quorumd KILL 'exit 1'; }
