#!/bin/sh
# Saves a backup in the current directory, points `latest` at it, and keeps $KEEP backups.
#
# Only a missing backup fails the job. Kubernetes repeats a failed job, and the backups of those
# attempts would displace older ones.
set -eu
umask 077
KEEP=${KEEP:-72}
: "${INTERVAL:?set it in the CronJob to the longest time between two backups, such as 1h}"

quorumctl() {
    timeout 180 kubectl -n quorumd exec -i "$voter" -c quorumd -- quorumctl "$@"
}

# Tries each voter. The file is read back, because `kubectl exec` may lose the end of its output.
save() {
    for voter in $(kubectl -n quorumd get pods -l app=quorumd -o name); do
        if quorumctl backup save - </dev/null >"$1" && quorumctl backup inspect - <"$1"; then
            return
        fi
    done
    echo "no voter could save a backup" >&2
    exit 1
}

# The latest backup always stays, even if a wrong clock has given the others later dates.
prune() {
    [ -e latest ] || return 0
    printf '%s\n' quorumd-*.backup | grep -vxF "$(readlink latest)" | sort -r | tail -n "+$KEEP" |
        xargs rm -f || echo "cannot delete the old backups" >&2
}

# Makes the voters raise QuorumdJobOverdue unless the next report comes within $INTERVAL. With a
# record of earlier runs, `once` would count from another time than now, or report nothing.
report() {
    quorumctl delete quorumd-once/quorumd-backup </dev/null >/dev/null &&
        quorumctl once quorumd-backup --every "$INTERVAL" --time-zone UTC --skip </dev/null
}

# Makes room first, because the volume may be full. A job that was killed has left its partial file,
# but another job may still be writing one.
find . -maxdepth 1 -name '*.partial' -mmin +30 -exec rm {} + ||
    echo "cannot delete the partial files of earlier jobs" >&2
prune

partial=$(uname -n).partial
trap 'rm -f "$partial"' EXIT
file=quorumd-$(date -u +%Y-%m-%dT%H-%M-%SZ).backup
save "$partial"
sync "$partial"
mv "$partial" "$file"
ln -sf "$file" latest
sync .
echo "saved $file"

prune
report || echo "cannot report the backup, so QuorumdJobOverdue may fire or be missing" >&2
