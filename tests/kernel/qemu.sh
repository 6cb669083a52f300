# Starts, saves and resumes guests. QEMU emulates the processor, so the host needs no KVM.
#
# A guest that resets stays halted until `boot`. "$RUN/GUEST/console" has its kernel log and
# journal, and "$RUN/GUEST/qmp.out" has QEMU's responses and events.

HOST_IP=10.0.0.254
TOOLS=$RUN/tools

# Creates the network, and a writable view of the tree from which `tool` runs programs.
prepare_host() {
    local path
    ip link set lo up
    ip link add lan address 02:00:00:00:00:fe up type bridge
    ip address add $HOST_IP/24 dev lan

    mkdir "$TOOLS" "$RUN"/{upper,overlay,shared}
    mount -t overlay -o "lowerdir=$TREE,upperdir=$RUN/upper,workdir=$RUN/overlay" overlay "$TOOLS"
    for path in /dev/net /proc "$CACHE" "$RUN"; do mount --mkdir --bind "$path" "$TOOLS$path"; done
}
tool() { chroot "$TOOLS" "$@"; }

# start_qemu GUEST IMAGE [OPTION...]: starts a halted guest, whose root disk is a copy of the image.
start_qemu() {
    local dir=$RUN/$1
    local kernel='root=/dev/vda rootfstype=ext4 rw console=ttyS0 net.ifnames=0 systemd.show_status=no'
    # These only save time under emulation.
    kernel+=' mitigations=off init_on_alloc=0 transparent_hugepage=never norandmaps apparmor=0 psi=0'
    kernel+=' cryptomgr.notests no_timer_check'

    mkdir "$dir"
    mkfifo "$dir"/{agent,qmp}.in
    touch "$dir"/{agent,qmp}.out
    # A pipe that nobody has open would lose the first request.
    exec {keep_open}<>"$dir/qmp.in"
    qemu-img create -q -f qcow2 -F qcow2 -b "$2" "$dir/root.qcow2"
    ip tuntap add "$1" mode tap
    ip link set "$1" master lan up

    chroot "$TOOLS" qemu-system-x86_64 -S -nodefaults -display none -accel tcg -m 768 \
        -action reboot=shutdown,shutdown=pause -device i6300esb -device virtio-rng -device vmgenid \
        -kernel /vmlinuz -initrd /boot/initrd -append "$kernel" \
        -drive "if=virtio,id=root,cache=unsafe,file=$dir/root.qcow2" \
        -netdev "tap,id=eth0,ifname=$1,script=no,downscript=no" -device virtio-net,netdev=eth0,romfile= \
        -virtfs "local,path=$RUN/shared,mount_tag=shared,security_model=none,readonly=on" \
        -serial "file:$dir/console" -serial "pipe:$dir/agent" -qmp "pipe:$dir/qmp" "${@:3}" &
    echo $! >"$dir/pid"
    qmp "$1" qmp_capabilities
}

# qmp_query GUEST COMMAND [JSON]: prints QEMU's response.
qmp_query() {
    local id=request-$SRANDOM arguments=${3:-'{}'}
    echo "{\"id\": \"$id\", \"execute\": \"$2\", \"arguments\": $arguments}" 1<>"$RUN/$1/qmp.in"
    until_so 60 "QEMU responds to $2" grep -q "\"$id\"" "$RUN/$1/qmp.out"
    grep "\"$id\"" "$RUN/$1/qmp.out"
}
qmp() { prints '"return"' qmp_query "$@"; }

# boot GUEST: boots a halted guest.
boot() {
    local boots
    boots=$(matches -c '^ready' "$RUN/$1/agent.out")

    # Neither this reset nor the one that the firmware adds may halt the guest again.
    qmp "$1" set-action '{"reboot": "reset"}'
    qmp "$1" system_reset
    await 30 "$1 can boot" prints '"prelaunch"' qmp_query "$1" query-status
    qmp "$1" cont
    await 600 "$1 has booted" is $((boots + 1)) "matches -c ^ready $RUN/$1/agent.out"
    qmp "$1" set-action '{"reboot": "shutdown"}'
}

# save GUEST DIRECTORY: ends the guest, and leaves its snapshot in the directory.
save() {
    qmp "$1" stop
    qmp "$1" migrate "{\"uri\": \"file:$2/memory\"}"
    await 120 "$1 is saved" prints '"completed"' qmp_query "$1" query-migrate
    qmp "$1" quit
    wait "$(<"$RUN/$1/pid")"
    mv "$RUN/$1/root.qcow2" "$2"
}

# resume GUEST DIRECTORY: starts a guest from a snapshot.
resume() {
    start_qemu "$1" "$2/root.qcow2" -incoming "file:$2/memory"
    await 120 "$1 is loaded" prints '"paused"' qmp_query "$1" query-status
    qmp "$1" cont
    on "$1" "date --set=@$EPOCHREALTIME >/dev/null"
}
