# The cluster that each case starts from, and its shared disk.
#
# The node `outside` runs natively, and is the only voter. The guests vm1 and vm2 are learners.

DISK=$RUN/disk
PROGRAMS=$INSTALLED/files/usr/bin
# Each case mounts its own copy here, because the voter's configuration contains the path.
VOTER=$CACHE/voter
# Ten heartbeats a second would keep an emulated processor busy.
RAFT='raft: {heartbeat_interval: 500ms}'

ctl() { "$PROGRAMS/quorumctl" --socket "$VOTER/socket" "$@"; }
format_disk() { mkfs.ext4 -q -F -b 4096 -L pgdata -E lazy_itable_init=0 "$@" "$DISK" 128M >/dev/null; }

start_voter() {
    "$PROGRAMS/quorumd" run --config "$VOTER/etc/quorumd.yaml" &>"$RUN/voter.log" &
    voter=$!
    await 60 "the voter is ready" ctl put ready yes
}

start_iscsi_target() {
    local admin=(tool tgtadm --lld iscsi --tid 1)
    chroot "$TOOLS" tgtd --foreground --iscsi "portal=$HOST_IP:3260" &>"$RUN/target.log" &
    await 30 "the iSCSI target runs" \
        "${admin[@]}" --mode target --op new --targetname iqn.2026-01.invalid.quorumd:disk
    "${admin[@]}" --mode logicalunit --op new --lun 1 --backing-store "$DISK"
    "${admin[@]}" --mode target --op bind --initiator-address ALL
}

# add_guest GUEST: starts a member that has the shared disk as /dev/sda.
add_guest() {
    local number=${1#vm} token
    resume "$1" "$INSTALLED"
    token=$(ctl token create 2>/dev/null)
    on "$1" "echo $number >/etc/guest-number; identity
        echo $token | quorumd join --token-file - --name $1 --listen 10.0.0.$number:7400 >/dev/null
        echo '$RAFT' >>/etc/quorumd/quorumd.yaml
        systemctl start quorumd iscsid
        iscsiadm --mode discovery --type sendtargets --portal $HOST_IP --login >/dev/null
        udevadm wait /dev/disk/by-label/pgdata
        quorumctl status --wait >/dev/null"
}

# add_units GUEST: defines srv.mount, and writer.service, which writes to it.
add_units() {
    on "$1" 'dmsetup create data --table "0 $(</sys/block/sda/size) linear /dev/sda 0"'
    put_file "$1" srv.mount '[Mount]' What=/dev/mapper/data Where=/srv Type=ext4
    put_file "$1" /opt/writer "$(<"$here/writer")"
    put_file "$1" writer.service '[Service]' Environment=FILE=/srv/log 'ExecStart=perl /opt/writer $FILE'
}

# Takes away the device mapper, which only exists to make the disk hang.
use_plain_disk() { on "$1" 'dmsetup remove --retry data; udevadm trigger --settle /dev/sda'; }

build_joined() {
    mkdir "$JOINED/voter"
    mount --mkdir --bind "$JOINED/voter" "$VOTER"
    "$PROGRAMS/quorumd" init --name outside --listen "$HOST_IP:7400" --user root \
        --config-dir "$VOTER/etc" --data-dir "$VOTER/lib" --socket "$VOTER/socket" >/dev/null
    echo "$RAFT" >>"$VOTER/etc/quorumd.yaml"
    start_voter
    format_disk
    start_iscsi_target
    add_guest vm1
    add_units vm1
    on vm1 'udevadm settle; sync'

    save vm1 "$JOINED"
    kill "$voter"
    wait "$voter"
    cp --sparse=always "$DISK" "$JOINED"
}

resume_outside() {
    prepare_host
    cp -a "$JOINED"/{voter,disk} "$RUN"
    mount --bind "$RUN/voter" "$VOTER"
    start_voter
    start_iscsi_target
}

# To vm1, it looks as if the voter and the iSCSI target had restarted.
resume_cluster() {
    resume_outside
    resume vm1 "$JOINED"
    on vm1 'dd if=/dev/sda of=/dev/null bs=4k count=1 iflag=direct status=none'
    await 120 "vm1 has reconnected" on vm1 'quorumctl get ready'
}
