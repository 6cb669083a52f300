# shellcheck shell=bash
# Boots a Kubernetes of one node in the namespaces of `.ci/pods`, with the example's images.

node_ip=10.244.0.1
export KUBECONFIG=$HOME/credentials/admin.conf

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# eventually COMMAND...
eventually() {
    local deadline=$((SECONDS + 180))
    until "$@" &>~/attempt; do
        ((SECONDS < deadline)) || fail "timed out: $*: $(<~/attempt)"
        sleep 1
    done
}

# daemon NAME COMMAND...
daemon() {
    setsid --fork "${@:2}" &>"$HOME/$1.log"
}

isolate_node() {
    local mounts path type options setting file
    [ "$PPID" = 1 ] || fail "only .ci/pods may start this"
    mounts=$(grep -E '^\S+ \S+ cgroup2? ' /proc/mounts)
    while read -r _ path type options _; do
        umount "$path"
        mount -t "$type" -o "$options" "$type" "$path"
    done <<<"$mounts"

    # A kubelet changes the kernel's settings. Only those of this network namespace stay writable,
    # and for the others it sees files with the values that it wants.
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    mount -o remount,bind,ro /sys
    [ ! -w /proc/sys/kernel/panic ] || fail "the kernel's settings are still writable"
    for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
        kernel/keys/root_{maxkeys=1000000,maxbytes=25000000}; do
        file=$(mktemp)
        echo "${setting#*=}" >"$file"
        mount --bind -o ro "$file" "/proc/sys/${setting%=*}"
    done

    mkdir etc overlay lib log
    mount -t overlay -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/overlay" overlay /etc
    mount --bind lib /var/lib
    mount --bind log /var/log
    mount -t tmpfs -o mode=755 tmpfs /run
    mount -t tmpfs tmpfs /dev/shm
    mount --make-rshared /

    hostname node
    ip link set lo up
    ip link add cni0 address 02:00:00:00:00:01 type bridge
    ip address add $node_ip/16 dev cni0
    ip link set cni0 up
    ip route add 10.96.0.0/16 dev cni0
    echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
    rm -rf /etc/resolv.conf /etc/hosts /etc/cni
    printf 'nameserver %s\nsearch cluster.local\n' $node_ip >/etc/resolv.conf
    printf '127.0.0.1 localhost\n%s node\n' $node_ip >/etc/hosts
}

start_containerd() {
    mkdir -p /etc/cni/net.d
    cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0",
 "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/16"}}]}
END
    cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:test"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}
END
    daemon containerd containerd --config containerd.toml
    eventually ctr version
}

# libraries FILE...: prints those that dynamic programs need.
libraries() {
    { ldd "$@" 2>/dev/null || true; } | sed -nE 's|.*\s(/\S+) \(0x.*|\1|p' | sort -u
}

# import_image TAG LAYERS FILTER: imports an image that has LAYERS (0 or 1) of the shipped one, its
# configuration after a jq FILTER, and those files of this machine that the input names.
import_image() {
    local digest
    tar --create --file image/top.tar --dereference --directory / --files-from <(sed 's|^/||')
    digest=$(sha256sum image/top.tar | cut -d ' ' -f 1)
    jq "del(.history) | .rootfs.diff_ids |= .[:$2] + [\"sha256:$digest\"] | $3" \
        image/config.json >image/top.json
    jq --null-input --arg tag "$1" --argjson kept "$2" >image/manifest.json \
        '[{Config: "top.json", RepoTags: [$tag], Layers: (["layer.tar"][:$kept] + ["top.tar"])}]'
    jq --raw-output '"manifest.json", .[0].Config, .[0].Layers[]' image/manifest.json |
        tar --create --directory image --files-from - |
        ctr --namespace k8s.io images import - >/dev/null
}

# import_images REPOSITORY PROGRAMS: nothing is pulled.
import_images() {
    local modules tool registry=registry.example.com/infra
    "$1/packaging/build-image" "$2" shipped image.tar
    mkdir image
    tar --extract --file image.tar --directory image
    libraries "$2"/quorum{d,ctl} | import_image $registry/quorumd:0.9.0 1 .
    ctr --namespace k8s.io images tag $registry/quorumd:0.8.{0,1} >/dev/null

    mkdir /var/lib/tools
    cp "$(type -P kubectl)" "$(type -P busybox)" /var/lib/tools
    for tool in $(busybox --list | grep -vx busybox); do
        ln /var/lib/tools/{busybox,"$tool"}
    done
    { echo /var/lib/tools && libraries /var/lib/tools/{busybox,kubectl}; } |
        import_image $registry/kubectl:1.34.0 0 '.config = {Env: ["PATH=/var/lib/tools"]}'

    { printf '%s\n' /usr/bin/{curl,sleep} && libraries /usr/bin/{curl,sleep}; } |
        import_image registry.example.com/orders:1.0 0 \
            '.config = {Env: ["PATH=/usr/bin"], Entrypoint: ["sleep", "infinity"]}'

    { echo /usr/bin/catatonit && libraries /usr/bin/catatonit; } |
        import_image pause:test 0 '.config = {Entrypoint: ["/usr/bin/catatonit", "-P"]}'

    modules=$(/usr/bin/python3 -c 'import os; print(os.path.dirname(os.__file__))')
    {
        echo /usr/bin/python3
        find "$modules" -type f -not -path '*/config-*' -not -path '*/test/*'
        libraries /usr/bin/python3 "$modules"/lib-dynload/*.so
    } | import_image python:3-slim 0 '.config |= {Env}'
}

start_kubelet() {
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $HOME/credentials/ca.crt}}
cgroupDriver: cgroupfs
cgroupsPerQOS: false
clusterDNS: [$node_ip]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
enforceNodeAllocatable: []
evictionHard: {memory.available: 10Mi}
failSwapOn: false
featureGates: {KubeletInUserNamespace: true}
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
oomScoreAdj: 0
resolvConf: ""
syncFrequency: 10s
volumePluginDir: /var/lib/kubelet/volumes
END
    daemon kubelet kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip $node_ip
}

# As with kubeadm, a name keeps its old address for up to 30 s.
start_dns() {
    cat >Corefile <<END
cluster.local {
    bind $node_ip
    kubernetes {
        kubeconfig $KUBECONFIG local
        ttl 30
    }
    cache 30
}
. {
    bind $node_ip
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    daemon dns coredns -conf Corefile
}

# No volume is used twice, so each new claim gets an empty one.
create_volumes() {
    local number
    {
        cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
END
        for number in {1..24}; do
            mkdir -p "/var/lib/volumes/$number"
            cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  storageClassName: local
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/volumes/$number}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]
END
        done
    } | kubectl create --filename - >/dev/null
}

# boot_node REPOSITORY PROGRAMS
boot_node() {
    local plane=(env --chdir credentials bash "$1/examples/kubernetes/control-plane")
    isolate_node
    bash "$1/examples/kubernetes/make-credentials" credentials $node_ip 2>credentials.log
    daemon etcd etcd --data-dir /run/etcd --{listen,advertise}-client-urls=http://127.0.0.1:2379
    daemon apiserver "${plane[@]}" apiserver --advertise-address=$node_ip \
        --kubelet-client-certificate=admin.crt --kubelet-client-key=admin.key \
        --kubelet-preferred-address-types=InternalIP
    start_containerd
    import_images "$@"

    eventually kubectl get --raw /readyz
    daemon controllers "${plane[@]}" controller-manager --leader-elect=false
    daemon scheduler "${plane[@]}" scheduler --leader-elect=false
    start_kubelet
    start_dns
    create_volumes
    eventually kubectl wait --for=condition=Ready node/node
    daemon policies env --chdir credentials python3 "$1/tests/pods/policies.py"
    daemon proxy kube-proxy --kubeconfig "$KUBECONFIG" --masquerade-all --oom-score-adj=0 \
        --conntrack-max-per-core=0
}
