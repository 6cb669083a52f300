# Builds what all cases start from, in four cached steps. Each is named after its inputs.
#
#     TREE       Debian 13 with its kernel. QEMU and the iSCSI target also run from this tree, so
#                that an upgrade of the host cannot invalidate a snapshot.
#     BOOTED     the root disk, and a snapshot of a guest that has booted from it
#     INSTALLED  a snapshot of that guest with the package, and the package's programs for the host
#     JOINED     a snapshot of that guest as the member vm1, with the voter's data and the disk

CACHE=/var/tmp/quorumd-kernel
CONTENTS=linux-image-amd64,tiny-initramfs,kmod,udev,systemd,systemd-sysv,dbus,procps,iproute2
CONTENTS+=,open-iscsi,dmsetup,e2fsprogs,postgresql,systemd-container,qemu-system-x86,tgt

checksum() { cat "$@" | cksum | cut -d ' ' -f 1; }
TREE=$CACHE/tree-$(checksum - <<<$CONTENTS)
BOOTED=$CACHE/booted-$(checksum "$here"/{image.sh,qemu.sh,guest/*})
INSTALLED=$BOOTED/installed-$(checksum "$PACKAGE")
JOINED=$INSTALLED/joined-$(checksum "$here"/{cluster.sh,writer})

# cached DIRECTORY FUNCTION: lets the function fill the directory, unless it has done so before.
cached() {
    [ ! -e "$1/.done" ] || return 0
    rm -rf --one-file-system "$1"
    mkdir "$1"
    "$2"
    shown "built $1"
    touch "$1/.done"
}

lock_cache() {
    mkdir -p $CACHE
    exec 9>$CACHE/lock
    flock 9
}

# This step alone runs in the host's network, to reach Debian's mirror. It starts no guest.
download_tree() {
    lock_cache
    cached "$TREE" build_tree
}

build_images() {
    lock_cache
    prepare_host
    cached "$BOOTED" build_booted

    # Each package leaves a gigabyte of snapshots, whose certificates would also expire.
    find "$BOOTED" -maxdepth 1 -name 'installed-*' -mtime +0 -exec rm -rf {} +
    cached "$INSTALLED" build_installed
    cached "$JOINED" build_joined
}

build_tree() {
    local mirror
    mirror=$(awk '/^URIs:/ {print $2; exit}' /etc/apt/sources.list.d/debian.sources)
    mmdebstrap --variant=minbase --mode=root --quiet --include=$CONTENTS \
        --dpkgopt='path-exclude=/usr/share/locale/*' trixie "$TREE" "$mirror"
    chroot "$TREE" mktirfs -m no -M no -o /boot/initrd --include-modules=ext4,crc32c_generic,virtio_blk \
        "$(ls "$TREE/lib/modules")"
}

build_booted() {
    install -t "$TOOLS/usr/local/bin" "$here"/guest/{agent,identity}
    install -m 644 -t "$TOOLS/etc/systemd/system" "$here"/guest/*.service
    install -D -m 644 -t "$TOOLS/etc/systemd/journald.conf.d" "$here/guest/console.conf"
    echo 9 >"$TOOLS/etc/guest-number"
    : >"$TOOLS/etc/resolv.conf"
    tool systemd-machine-id-setup
    tool systemctl --quiet enable agent identity
    tool systemctl --quiet disable postgresql
    tool systemctl --quiet mask timers.target getty.target tgt ldconfig e2scrub_reap \
        systemd-logind modprobe@ systemd-{binfmt,hwdb-update,journal-catalog-update}
    # Under emulation, each of these adds to every reload of systemd.
    rm "$TOOLS"/usr/lib/systemd/system-generators/systemd-*

    # A bind mount leaves out what `prepare_host` has mounted below the tree.
    mount --mkdir --bind "$TOOLS" "$RUN/files"
    mkfs.ext4 -q -E lazy_itable_init=0 -d "$RUN/files" "$RUN/root.raw" 3G >/dev/null
    qemu-img convert -O qcow2 "$RUN/root.raw" "$BOOTED/unbooted.qcow2"

    start_qemu template "$BOOTED/unbooted.qcow2"
    boot template
    on template 'udevadm settle; modprobe -a iscsi_tcp sd_mod dm_mod 9p 9pnet_virtio'
    save template "$BOOTED"
}

build_installed() {
    dpkg-deb --extract "$PACKAGE" "$INSTALLED/files"
    resume installer "$BOOTED"
    install_package installer
    save installer "$INSTALLED"
}

install_package() {
    # An emulated processor would take long to decompress it.
    dpkg-deb --raw-extract "$PACKAGE" "$RUN/unpacked"
    dpkg-deb -Znone --build "$RUN/unpacked" "$RUN/shared/quorumd.deb" >/dev/null
    on "$1" 'mount -t 9p -o ro shared /mnt; dpkg --force-unsafe-io -i /mnt/quorumd.deb >/dev/null
        umount /mnt; sync'
}
