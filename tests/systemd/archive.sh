# The parts of `scenario` about hosts without the package, as docs/operations/install.md describes
# them.

# manual_says FIRST LAST: prints these lines of the manual, and those between them.
manual_says() { sed -n "/^$1/,/$2/p" "$here/../../docs/operations/install.md" | grep .; }

# asks_etcd OPTION: asks the port for etcd on web4, as the user that this option of a unit selects.
asks_etcd() {
    inside web4 systemd-run --quiet --pipe --property="$1" curl -fsS http://127.0.0.1:2379/version
}

# as_root_in_tmp MACHINE: runs the commands of the input in a directory that belongs to all users.
as_root_in_tmp() {
    inside "$1" env --chdir=/tmp bash -e
    is '1777 root' "inside $1 stat --format='%a %U' /tmp"
}

install_archive() {
    inside "$1" tee "/tmp/${QUORUMD_ARCHIVE##*/}" <"${QUORUMD_ARCHIVE:?is needed for this part}" >/dev/null
    manual_says version= daemon-reload | as_root_in_tmp "$1"
}

archive() {
    local MACHINES=web4 pid
    boot web4 "$(number web4)"
    cp --parents /usr/lib/*/libnss_systemd.so.2 "$RUN/web4/root"
    put_file /etc/nsswitch.conf 'passwd: files systemd' 'group: files systemd' 'hosts: files'
    is guest "inside web4 systemd-run --quiet --pipe --unit=guest --property=DynamicUser=yes id -un"

    tar --extract --file "$QUORUMD_ARCHIVE" --strip-components=1 --directory "$RUN/shared"
    inside web4 /shared/quorumd init --name early --listen 127.0.0.1:7400 --config-dir /tmp/early \
        --data-dir /tmp/early/data >/dev/null
    shown "with 'passwd: files systemd', the static quorumd init needs no user quorumd"

    install_archive web4
    inside web4 quorumd init --name web4 --listen 127.0.0.1:7400 >/dev/null
    printf '%s\n' 'etcd: {listen: "127.0.0.1:2379"}' 'access: {known: {group: daemon, read: ["*"]}}' \
        >>"$RUN/web4/etc/quorumd.yaml"
    inside web4 systemctl enable --quiet --now quorumd
    until_so 30 "web4 is ready" ready web4
    shown "the commands of the manual install the archive"

    pid=$(property web4 quorumd.service MainPID)
    fails_with 'error: 403' asks_etcd DynamicUser=yes
    prints etcdserver asks_etcd User=daemon
    is "$pid" "property web4 quorumd.service MainPID"
    lacks '[.]so' inside web4 cat "/proc/$pid/maps"
    shown "a user whom only systemd knows is refused at the port for etcd, and no library is loaded"
    power_off web4
}

# pack_released_archive VERSION: packs the programs and units of the last release's package, as the
# archive of that release has them.
pack_released_archive() {
    local from=$RUN/released folder
    folder=quorumd-$1-linux-$(uname -m)
    dpkg-deb --extract "$QUORUMD_RELEASED_DEB" "$from"
    install -D -t "$from/$folder" "$from"/usr/bin/*
    install -D -t "$from/$folder/systemd" "$from"/lib/systemd/system{,-generators}/*
    cp "$from/usr/lib/sysusers.d/quorumd.conf" "$from/$folder/systemd/quorumd.sysusers"
    cp "$from/usr/lib/tmpfiles.d/quorumd.conf" "$from/$folder/systemd/quorumd.tmpfiles"
    tar --create --use-compress-program='gzip -1' --file "$RUN/shared/$folder.tar.gz" -C "$from" "$folder"
}

# Sets up three voters as the last release's manual does.
declare_released_cluster() {
    local name
    inside web1 quorumd secret /shared/cluster.secret >/dev/null
    on_all install --owner=quorumd --mode=600 /shared/cluster.secret /etc/quorumd
    put_file /etc/quorumd/quorumd.yaml 'voters: [web1, web2, web3]' 'secret_file: cluster.secret'
    on_all systemctl enable --quiet --now quorumd
    inside web1 quorumctl bootstrap >/dev/null
    for name in $MACHINES; do until_so 30 "$name is ready" ready "$name"; done
    ctl put app/color blue >/dev/null
}

archive_upgrade() {
    local name released current
    released=$(dpkg-deb --field "$QUORUMD_RELEASED_DEB" Version | cut -d + -f 1)
    current=$(dpkg-deb --field "$PACKAGE" Version)
    pack_released_archive "$released"
    for name in $MACHINES; do
        blank_machine "$name"
        inside "$name" sh -c 'cp /shared/*.tar.gz /tmp'
        manual_says version= daemon-reload | sed "s/^version=[^ ]*/version=$released/" | as_root_in_tmp "$name"
    done
    declare_released_cluster

    for name in $MACHINES; do
        is "$released" "running_version $name"
        install_archive "$name"
        manual_says 'quorumd check &&' try-restart | as_root_in_tmp "$name"
        is "$current" "running_version $name"
        is blue "inside $name quorumctl get app/color"
    done
    until_so 30 "the cluster is healthy" prints 'no problems found' ctl doctor
    shown "the commands of the manual upgrade from $released, whose archive lies beside the new one"
}

# contained UNIT OPTION...: runs a second daemon on web1, in the namespaces that these options of
# unshare make. Prints which of its two rules match, and whether it has warned.
contained() {
    local unit=$1 rule response log ask=(quorumctl --socket /run/box/socket)
    inside web1 systemd-run --quiet --unit="$unit" unshare "${@:2}" \
        quorumd run --config /run/box/quorumd.yaml || return
    until_so 30 "$unit serves root" inside web1 "${ask[@]}" put root 1
    for rule in unit cgroup; do
        if response=$(inside web1 systemd-run --quiet --pipe --collect --unit=caller --uid=daemon \
            "${ask[@]}" put $rule 1 -o json 2>&1); then
            printf '%s ' $rule
        else
            prints '"forbidden"' echo "$response" || return
        fi
    done
    inside web1 systemctl stop "$unit" || return
    inside web1 journalctl --sync || return
    log=$(journal web1 -u "$unit") || return
    if [[ $log == *--cgroupns=host* ]]; then echo warns; else echo quiet; fi
}

container() {
    inside web1 quorumd init --name box --listen 127.0.0.1:7410 --config-dir /run/box \
        --data-dir /run/box/data --socket /run/box/socket >/dev/null
    inside web1 chown -R root: /run/box
    inside web1 chmod 755 /run/box
    inside web1 sed -i '/^socket:/d' /run/box/quorumd.yaml
    inside web1 tee -a /run/box/quorumd.yaml >/dev/null <<END
socket: {path: /run/box/socket, mode: "0666"}
access:
  by-unit: {unit: caller.service, write: [unit]}
  by-cgroup: {cgroup: /system.slice/caller.service, write: [cgroup]}
END
    is warns "contained own-cgroups --cgroup"
    is warns "contained own-pids --pid --fork --mount-proc"
    shown "with cgroups or pids of its own, a daemon warns that rules for units and cgroups cannot match"
    [[ $(manual_says 'docker run' VERSION) == *'--pid=host --cgroupns=host'* ]]
    is "unit cgroup quiet" "contained as-documented --mount --uts --ipc"
    shown "in the namespaces of the manual's docker run, they match without a warning"
}
