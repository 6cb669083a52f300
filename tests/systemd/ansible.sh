# The parts of `scenario` that run the role of examples/ansible. Each starts without machines, so it
# needs a group of its own.

# Writes the inventory, and a replacement for ssh that enters a machine. The replacement records its
# arguments, and fails as ssh does while the machine has the file `unreachable`.
prepare_ansible() {
    command -v ansible-playbook >/dev/null ||
        failed 'run "apt install --no-install-recommends ansible-core" first'
    mkdir -p "$RUN/ansible"
    install /dev/stdin "$RUN/ansible/ssh" <<END
#!/bin/bash
RUN=$RUN
$(declare -f inside)
echo "\$*" >>"\$RUN/shared/arguments"
name=\${*: -2:1}
[ ! -e "\$RUN/\$name/unreachable" ] || { echo "ssh: \$name: No route to host" >&2 && exit 255; }
inside "\$name" env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin sh -c "\${*: -1}"
END
    printf '%s\n' '[quorumd_voters]' web1 web2 web3 '[all:vars]' "quorumd_deb=$PACKAGE" \
        quorumd_cluster=blue ansible_python_interpreter=/usr/bin/python3 ansible_pipelining=true \
        ansible_user=root "ansible_ssh_executable=$RUN/ansible/ssh" ansible_ssh_transfer_method=piped \
        >"$RUN/ansible/voters.ini"
}

# play OPTION...: runs PLAYBOOK at its most verbose. Ansible refuses non-blocking descriptors.
play() {
    local status=0 inventories=("$RUN"/ansible/*.ini)
    LC_ALL=C.UTF-8 ANSIBLE_HOME=$RUN/ansible/home ANSIBLE_SSH_ARGS=-C ANSIBLE_NOCOLOR=1 \
        ansible-playbook -vvv "${inventories[@]/#/--inventory=}" "$@" \
        "$here/../../examples/ansible/${PLAYBOOK:-playbook.yml}" \
        </dev/null >"$RUN/ansible/last" 2>&1 || status=$?
    cat "$RUN/ansible/last" >>"$RUN/ansible/log"
    return $status
}
last_play() { grep -A 40 -E '^(fatal|failed|ERROR)' "$RUN/ansible/last" | tail -n 80 || recap; }
recap() { sed -n '/^PLAY RECAP/,$p' "$RUN/ansible/last"; }
play_succeeds() { play "$@" || failed "the playbook failed: $(last_play)"; }

# play_fails TEXT OPTION...: fails unless the playbook fails with this text.
play_fails() {
    ! play "${@:2}" || failed "the playbook succeeded: $(recap)"
    grep -qF -- "$1" "$RUN/ansible/last" || failed "the playbook did not say \"$1\": $(last_play)"
}

play_changes_nothing() {
    local before
    before=$(daemons_and_files)
    play_succeeds "$@"
    is "$(wc -w <<<"$MACHINES")" "recap | grep -c ' changed=0 '" || failed "changes: $(recap)"
    is "$before" daemons_and_files || failed "a daemon was restarted, or a file was written"
}

# previews COUNT OPTION...: a dry run must announce changes on so many hosts, and make none.
previews() {
    local before
    before=$(daemons_and_files)
    play_succeeds --check --diff "${@:2}"
    is "$1" "recap | matches -c ' changed=[1-9]'" || failed "announced changes: $(recap)"
    is "$before" daemons_and_files || failed "a dry run has restarted a daemon, or written a file"
}
daemons_and_files() {
    on_all systemctl show --property=InvocationID quorumd.service &&
        on_all find /etc/quorumd -type f ! -name '*.member' -printf '%p %C@\n'
}

discard_machine() {
    power_off "$1"
    umount "$RUN/$1/root"
    rm -rf "${RUN:?}/$1"
}

# blank_machine NAME: boots a machine with an empty disk, in place of the one with this name.
blank_machine() {
    local other
    [ ! -e "$RUN/$1/nspawn" ] || discard_machine "$1"
    boot "$1" "$(number "$1")"
    for other in web1 web2 web3 web4; do
        echo "$NET.$(number "$other") $other"
    done | inside "$1" tee -a /etc/hosts >/dev/null
}

# Records what the list of processes would show of `quorumd` and `quorumctl`.
record_arguments() {
    local program
    for program in quorumd quorumctl; do
        printf '%s\n' '#!/bin/sh' "[ -e /usr/bin/$program ] || exit 127" \
            "echo \"$program \$*\" >>/shared/arguments" "exec /usr/bin/$program \"\$@\"" |
            inside "$1" install /dev/stdin "/usr/local/bin/$program"
    done
}

# json_of MACHINE EXPRESSION COMMAND...: prints a Python expression of `it`, the output of quorumctl.
json_of() {
    inside "$1" quorumctl "${@:3}" --output json |
        /usr/bin/python3 -c "import json, sys; it = json.load(sys.stdin); print($2)"
}
member_roles() { json_of "$1" '*sorted(m["name"] + "=" + m["role"] for m in it["members"])' members; }
key_holders() { json_of "$1" '*sorted(it["signers"])' ca status; }
cluster_id() { json_of "$1" 'it["cluster_id"]' status; }
installed_version() { inside "$1" dpkg-query --show --showformat='${Version}' quorumd; }
running_version() { json_of "$1" 'it["version"]' status; }
has_no_node() { is "" "find $RUN/$1/etc $RUN/$1/lib -type f"; }

share_a_secret() {
    cmp "$RUN"/web{1,2}/etc/cluster.secret
    cmp "$RUN"/web{1,3}/etc/cluster.secret
    until_so 30 "all voters sign certificates" is "web1 web2 web3" "key_holders web3"
}

role_bootstraps() {
    local name
    for name in $MACHINES; do
        blank_machine "$name"
        record_arguments "$name"
    done
    PLAYBOOK=bootstrap.yml previews 3 --extra-vars '{quorumd_services: {web: {units: [web]}}}'
    inside web1 test ! -e /usr/bin/quorumd
    shown "a dry run on empty hosts installs nothing"

    play_fails 'web1 cannot join, because no other voter responds'
    for name in $MACHINES; do has_no_node "$name"; done
    shown "playbook.yml starts no cluster on empty hosts, which may all have been reinstalled"

    PLAYBOOK=bootstrap.yml play_succeeds
    is "web1=voter web2=voter web3=voter" "member_roles web3"
    is blue "json_of web3 'it[\"cluster\"]' status"
    share_a_secret
    for name in $MACHINES; do
        prints '^voters:.*web1.*web2.*web3' cat "$RUN/$name/etc/quorumd.yaml"
        lacks bootstrap cat "$RUN/$name/etc/quorumd.yaml"
    done
    inside web1 quorumctl doctor >&2
    shown "the role installs three voters with one secret, and doctor finds no problem"
}

role_starts_no_empty_cluster() {
    local name
    ctl put app/color blue >/dev/null
    ctl backup save /home/today.backup >/dev/null
    lose_data web1 web2 web3
    on_all systemctl start quorumd.service
    PLAYBOOK=bootstrap.yml play_fails 'No cluster was started'
    play_fails 'quorumctl backup restore' --extra-vars quorumd_wait_seconds=10
    for name in $MACHINES; do is 0 "cluster_id $name"; done

    ctl backup restore --yes /home/today.backup >/dev/null
    play_changes_nothing
    is blue 'inside web3 quorumctl get app/color'
    shown "after the loss of all data, both playbooks fail until the backup is restored"
}

role_adds_learner() {
    blank_machine web4
    record_arguments web4
    printf '%s\n' '[quorumd_learners]' web4 >"$RUN/ansible/learners.ini"
    play_fails 'must be an IP address with a port' --limit web4 --extra-vars 'quorumd_listen="a b"'
    play_succeeds --limit web4
    is "web1=voter web2=voter web3=voter web4=learner" "member_roles web4"
    shown "a failed join shows its error, and the next run adds the host as a learner"
}

role_replaces_first_host() {
    local cluster
    cluster=$(cluster_id web1)
    inside web1 quorumctl put before reinstall >/dev/null
    journal web1 -o export >>"$RUN/ansible/journals"
    blank_machine web1
    record_arguments web1
    touch "$RUN"/web{2,3,4}/unreachable
    play_fails 'No route to host'
    play_fails 'no other voter responds' --limit web1
    PLAYBOOK=bootstrap.yml \
        play_fails 'web2 is unreachable, web3 is unreachable, web4 is unreachable.' --limit web1
    has_no_node web1
    rm "$RUN"/web{2,3,4}/unreachable
    MACHINES="web2 web3" on_all systemctl stop quorumd.socket quorumd.service
    play_fails 'no other voter responds'
    PLAYBOOK=bootstrap.yml play_fails 'web2 has /etc/quorumd/quorumd.yaml'
    has_no_node web1
    shown "the reinstalled first host does not bootstrap while the others are unreachable or stopped"

    MACHINES="web2 web3" on_all systemctl start quorumd.service
    until_so 30 "web2 is ready" ready web2
    play_succeeds
    is "$cluster" "cluster_id web1"
    is reinstall "inside web1 quorumctl get before"
    is "web1=voter web2=voter web3=voter web4=learner" "member_roles web1"
    is "web1 web2" "key_holders web1"
    cmp "$RUN"/web{1,2}/etc/ca/ca.key
    play_changes_nothing
    shown "the role replaces the first host in the same cluster, and gives it the CA key again"
}

role_follows_rotation() {
    local old
    old=$(cksum <"$RUN/web1/etc/ca/ca.key")
    inside web2 quorumctl ca rotate >/dev/null
    play_succeeds --limit web1,web2
    cmp "$RUN"/web{1,2}/etc/ca/ca.key
    is_not "$old" "cksum <$RUN/web1/etc/ca/ca.key" || failed "the role has restored the old CA key"
    is "web1 web2" "key_holders web3"
    shown "after a rotation of the CA, the role replaces the old key with the new one"
}

role_keeps_secrets() {
    local name leaks records=("$RUN"/ansible/{log,journals} "$RUN/shared/arguments")
    for name in $MACHINES; do journal "$name" -o export; done >>"$RUN/ansible/journals"
    grep -q '^quorumd join ' "$RUN/shared/arguments"
    grep -q '^MESSAGE=.*Invoked with ' "$RUN/ansible/journals"
    # The role transfers the key as a tar archive in base64, which begins with the name of its folder.
    leaks=$(matches -lF -e qd1.blue. -e 'PRIVATE KEY' -e "$(printf 'ca/\0\0\0' | base64)" "${records[@]}")
    [ -z "$leaks" ] || failed "a token or a key was recorded in $leaks"
    shown "no token or key is in Ansible's verbose output, in a journal or on a command line"
}

role_notices_second_cluster() {
    blank_machine web4
    inside web4 dpkg -i /shared/quorumd.deb >/dev/null 2>&1
    # On the port that the first cluster dials, the daemon could notice the split before the role.
    inside web4 quorumd init --cluster blue --name web4 --listen "$NET.14:7401" >/dev/null
    play_fails '"msg": "web4 is in another cluster' --limit web3,web4
    shown "the role fails at a host on which somebody has bootstrapped a second cluster"
}

# Writes on every machine until /shared/enough exists, with a line for each write in /shared/writes.*.
start_writers() {
    rm -f "$RUN"/shared/{enough,writes.*}
    on_all systemd-run --quiet --collect --unit=writer sh -c '
        until [ -e /shared/enough ]; do
            quorumctl put "load/$(uname -n)" "$(date +%T.%N)" >/dev/null && echo ok || echo failed
            sleep 0.1
        done >"/shared/writes.$(uname -n)" 2>&1'
}

# Ends the writers, and fails if a write has failed.
no_failed_write() {
    local name
    for name in $MACHINES; do active "$name" writer; done
    touch "$RUN/shared/enough"
    until_so 30 "the writers have ended" is "" "holders writer"
    for name in $MACHINES; do grep -qx ok "$RUN/shared/writes.$name"; done
    is "" "matches -vx ok $RUN/shared/writes.*" || failed "writes failed during the upgrade"
}

# Both packages may have the same data format, so the versions that the daemons report are what shows
# that old and new programs have served one cluster.
ansible_upgrade() {
    local name released current owner old_daemon cluster
    released=$(dpkg-deb --field "$QUORUMD_RELEASED_DEB" Version)
    current=$(dpkg-deb --field "$PACKAGE" Version)
    dpkg --compare-versions "$released" lt "$current" || failed "$current is no upgrade from $released"
    released_cluster
    elect rollout
    service_file rollout-ip "address: $VIP/24" 'interface: eth0'
    start_service rollout-ip
    old_daemon=$(running_version web1)
    cluster=$(cluster_id web1)
    inside web1 quorumctl put written-by "$released" >/dev/null
    owner=$(owners)
    record_addresses
    start_writers

    previews 3
    is "$released" "installed_version web1"
    shown "a dry run announces the upgrade"

    echo 'lisen: ":7400"' >>"$RUN/web2/etc/quorumd.yaml"
    play_fails lisen
    is "$current" "installed_version web1"
    is "$released" "installed_version web3"
    is_not "$old_daemon" "running_version web1"
    for name in web2 web3; do is "$old_daemon" "running_version $name"; done
    for name in $MACHINES; do ready "$name" >/dev/null; done
    shown "a typo in the configuration of web2 stops the upgrade before web3, and all daemons still run"

    sed -i /^lisen/d "$RUN/web2/etc/quorumd.yaml"
    printf '%s\n' '#!/bin/sh' 'exit 101' | inside web3 install /dev/stdin /usr/sbin/policy-rc.d
    play_fails '"stdout": "The daemon still runs the previous version'
    is_not "$old_daemon" "running_version web2"
    is "$old_daemon" "running_version web3"
    inside web3 rm /usr/sbin/policy-rc.d
    inside web3 quorumctl reboot upgrade -- systemctl restart quorumd
    shown "the next run upgrades web2, and reports that policy-rc.d has kept the old daemon on web3"

    play_succeeds
    for name in $MACHINES; do
        is "$current" "installed_version $name"
        is_not "$old_daemon" "running_version $name"
        is "$cluster" "cluster_id $name"
        is "$released" "inside $name quorumctl get written-by"
        inside "$name" cmp /usr/bin/quorumd "/proc/$(property "$name" quorumd.service MainPID)/exe"
    done
    play_changes_nothing
    no_failed_write
    stop_recording
    lacks Deleted cat "$RUN"/shared/addresses.* || failed "the upgrade removed an address"
    is "$owner" owners
    is 1 "starts rollout"
    works rollout
    is "web1 web2" "key_holders web3"
    shown "the role upgrades from $released: none of $(cat "$RUN"/shared/writes.* | wc -l) writes failed, and neither the service nor the virtual IP moved"

    end_service rollout-ip
    retire rollout
}

ansible_setup() {
    role_bootstraps
    play_changes_nothing
    previews 0
    shown "a second run changes nothing, and a dry run announces nothing"
    role_starts_no_empty_cluster
    role_adds_learner
    MACHINES="$MACHINES web4" role_keeps_secrets
    role_notices_second_cluster
}

# A cluster that was declared by hand, with each way to write a list.
ansible_secret() {
    local name cluster
    for name in $MACHINES; do
        blank_machine "$name"
        inside "$name" dpkg -i /shared/quorumd.deb >/dev/null 2>&1
    done
    inside web1 quorumd secret - >"$RUN/shared/cluster.secret"
    on_all install --owner=quorumd --mode=600 /shared/cluster.secret /etc/quorumd
    put_file /etc/quorumd/quorumd.yaml 'voters: [web1, web2, web3]' 'secret_file: cluster.secret'
    MACHINES=web2 put_file /etc/quorumd/quorumd.yaml voters: '  - web1' '  # rack 2' '  - web2' \
        '  - web3' '# by hand' 'secret_file: /etc/quorumd/cluster.secret'
    on_all systemctl enable --quiet --now quorumd.service
    ctl bootstrap >/dev/null
    for name in $MACHINES; do until_so 60 "$name is ready" ready "$name"; done
    cluster=$(cluster_id web1)

    inside web2 quorumctl ca rotate >/dev/null
    previews 3
    play_succeeds
    share_a_secret
    exits 1 cmp "$RUN"/{shared,web1/etc}/cluster.secret
    prints '^  # rack 2$' cat "$RUN/web2/etc/quorumd.yaml"
    shown "the role adopts a cluster with a secret, and distributes the new one after a rotation"

    blank_machine web1
    play_succeeds --limit web1
    is "$cluster" "cluster_id web1"
    is "web1=voter web2=voter web3=voter" "member_roles web1"
    share_a_secret
    shown "the reinstalled first host returns with the secret"

    blank_machine web4
    sed -i '/^web3$/a web4' "$RUN/ansible/voters.ini"
    play_fails 'must be an IP address with a port' --limit web4 --extra-vars 'quorumd_listen="a b"'
    inside web4 test ! -e /etc/quorumd/quorumd.yaml
    play_succeeds --limit web4
    is "web1=voter web2=voter web3=voter web4=voter" "member_roles web4"
    for name in $MACHINES; do
        prints '^voters:.*web1.*web2.*web3.*web4=' cat "$RUN/$name/etc/quorumd.yaml"
    done
    prints '^# by hand$' cat "$RUN/web2/etc/quorumd.yaml"
    shown "an invalid configuration is not installed, and a new voter gets into every list"
}

# A cluster from `quorumd init` and `join`, which the role must recognize without being told.
ansible_reinstall() {
    local MACHINES="$MACHINES web4" name
    for name in $MACHINES; do
        blank_machine "$name"
        record_arguments "$name"
    done
    printf '%s\n' '[quorumd_learners]' web4 >"$RUN/ansible/learners.ini"
    PLAYBOOK=bootstrap.yml play_succeeds --extra-vars '{quorumd_ca_hosts: [web1, web2]}'
    role_replaces_first_host
    role_follows_rotation
    role_keeps_secrets
}

# wants_service SETTINGS [UNIT]: makes these the settings of the service `rolled` in the inventory.
wants_service() {
    mkdir -p "$RUN/ansible/group_vars"
    echo "quorumd_services: {rolled: {units: [${2:-rolled}], $1}}" >"$RUN/ansible/group_vars/all.yml"
}
supervisor_ids() { on_all systemctl show --property=InvocationID quorumd-service@rolled; }

# The service runs on web1, which the role has started first. No host may take a member's address.
role_stops_at_first_standby() {
    local before
    before=$(MACHINES="web1 web3" supervisor_ids)
    wants_service "addresses: [$NET.12], interface: eth0"
    play_fails 'Back on the previous file: web2.' --tags services --extra-vars quorumd_wait_seconds=1
    lacks eth0 cat "$RUN"/web?/etc/services/rolled.yaml
    is "$before" 'MACHINES="web1 web3" supervisor_ids'
    until_so 30 "rolled has two standbys" has_standbys rolled 2
    shown "the first unfit standby gets its previous file back, and the other hosts are not touched"
}

ansible_services() {
    local name before
    for name in $MACHINES; do blank_machine "$name"; done
    worker_unit rolled
    wants_service 'ttl: 30s, priority: "{{ 2 + 3 }}"'
    PLAYBOOK=bootstrap.yml play_succeeds
    until_so 10 "rolled works" works rolled
    has_standbys rolled 2
    before=$(supervisor_ids)
    play_changes_nothing --tags services
    shown "the role starts a service with two standbys, and a second run changes nothing"

    wants_service 'ttl: soon'
    play_fails 'rolled failed to validate' --tags services
    lacks soon cat "$RUN"/web?/etc/services/rolled.yaml
    is "$before" supervisor_ids
    shown "an invalid service file is installed nowhere"

    MACHINES="web1 web2" worker_unit partial
    wants_service 'ttl: 30s' partial
    play_fails 'systemd cannot load partial' --tags services --check
    play_fails 'systemd cannot load partial' --tags services
    lacks partial cat "$RUN"/web?/etc/services/rolled.yaml
    wants_service 'ttl: 40s'
    previews 3 --tags services
    is "$before" supervisor_ids
    shown "a unit that one host lacks changes no host, and neither does a dry run"

    inside web3 ln -s /srv/unmounted/partial.service /etc/systemd/system/
    wants_service 'ttl: 30s' partial
    previews 3 --tags services
    inside web3 rm /etc/systemd/system/partial.service
    shown "a linked unit passes the check while the disk with its file is not mounted"

    role_stops_at_first_standby

    inside web3 tee /etc/quorumd/services/rolled.yaml <<<'units: [' >/dev/null
    wants_service 'ttl: 30s, check: {command: [test, -d, /], timeout: 1m}'
    play_succeeds --tags services
    until_so 10 "rolled works" works rolled
    is 2 "starts rolled"
    is "None None" "json_of web1 'it[\"note\"], it[\"problem\"]' services rolled"
    shown "a changed service file reaches all hosts with a single move"

    put_file broken.service '[Service]' Type=exec ExecStart=/missing
    wants_service 'ttl: 30s' broken
    play_fails 'The rollout of rolled has failed' --tags services
    lacks broken cat "$RUN"/web?/etc/services/rolled.yaml
    until_so 60 "rolled works" works rolled
    until_so 30 "rolled has two standbys" has_standbys rolled 2
    end_service rolled
    no_overlap rolled
    shown "after a move to a unit that cannot start, all standbys have the previous file again"
}
