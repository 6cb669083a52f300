# The part of `scenario` in which the packaged units form a cluster from one secret.

# Writes the secret and the configuration with the commands of the manual.
declare_voters() {
    local name
    inside web1 quorumd secret - >"$RUN/shared/cluster.secret"
    for name in $MACHINES; do
        manual_says 'install --owner' printf | sed 's/q\([123]\)/web\1/g' |
            inside "$name" env --chdir=/shared bash -e
    done
}

one_secret() {
    local name
    for name in $MACHINES; do wipe "$name"; done
    declare_voters
    echo 'socket: {path: /run/apps/quorumd.sock}' >>"$RUN/web3/etc/quorumd.yaml"
    prints 'node web2 of cluster main can start' inside web2 quorumd check
    on_all systemctl start quorumd.service
    for name in $MACHINES; do until_so 30 "$name is ready" ready "$name"; done
    inside web1 quorumctl put color blue >/dev/null
    shown "the commands of the manual form a cluster, in which each host finds itself by its name"

    stop_daemon web1
    inside web1 find /var/lib/quorumd -mindepth 1 -delete
    inside web1 systemctl start quorumd.service
    until_so 30 "web1 is back" ready web1
    is 3 voters
    is blue "inside web1 quorumctl get color"
    shown "the first host returns by itself after the loss of its data"

    inside web1 quorumctl token create --ephemeral 5s >"$RUN/shared/join.token"
    inside web1 quorumctl members remove web2 >/dev/null
    wipe web2
    inside web2 install --owner=quorumd --mode=600 /shared/join.token /etc/quorumd
    MACHINES=web2 put_file /etc/quorumd/quorumd.yaml 'token_file: join.token'
    inside web2 systemctl start quorumd.service
    until_so 30 "web2 has joined" ready web2
    prints "web2 *learner *$NET.12:7400" inside web1 quorumctl members
    stop_daemon web2
    until_so 30 "web2 is removed" lacks web2 inside web1 quorumctl members
    inside web2 systemctl start quorumd.service
    until_so 30 "web2 has joined again" ready web2
    shown "an ephemeral learner joins with one line, is removed while it is down, and returns"
}
