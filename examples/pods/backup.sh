#!/bin/sh
# Saves a backup in the current directory, points `latest` at it, and keeps $KEEP backups.
# A voter decides which are deleted, by the rules of `quorumctl backup save --keep`.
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

voters() {
    kubectl -n quorumd get pods -l app=quorumd -o name
}

# Tries each voter. The file is read back, because `kubectl exec` may lose the end of its output.
save() {
    for voter in $(voters); do
        if quorumctl backup save - </dev/null >"$1" && quorumctl backup inspect - <"$1"; then
            return
        fi
    done
    echo "no voter could save a backup" >&2
    exit 1
}

# Prints the name and the first bytes of each backup, which tell its cluster.
heads() {
    for name in quorumd-*.backup; do
        case $name in *[!A-Za-z0-9._:+-]*) continue ;; esac
        if [ -f "$name" ] && [ ! -L "$name" ]; then
            echo "$name"
            od -A n -v -t x1 -N 512 "$name" || echo unreadable
            echo ';'
        fi
    done
}

# Reads lines with a backup, and the files to delete if that backup is intact. `save` has verified
# the file of this run.
delete() {
    while read -r successor names; do
        [ -n "$names" ] || continue
        if [ "$successor" = "${file:-}" ] || quorumctl backup inspect - <"$successor" >/dev/null; then
            echo "$names" | xargs rm -f || echo "cannot delete the old backups" >&2
        else
            echo "keeping the earlier backups of its cluster: cannot verify $successor" >&2
        fi
    done
}

# Begins with the voter that has saved the backup, if there is one.
prune() (
    [ -e latest ] || return 0
    latest=$(readlink latest) || return 0
    for voter in ${voter:-} $(voters); do
        if surplus=$(heads | quorumctl backup surplus --keep "$KEEP" "$latest"); then
            echo "$surplus" | delete
            return
        fi
    done
    echo "no voter could name the old backups, so all of them stay" >&2
)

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
