#!/bin/sh
# Saves a backup in the current directory, points `latest` at it, and keeps $KEEP backups.
set -eu
umask 077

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

# A job that was killed has left its partial file, but another job may still be writing one.
find . -maxdepth 1 -name '*.partial' -mmin +30 -exec rm {} +
partial=$(uname -n).partial
trap 'rm -f "$partial"' EXIT

file=quorumd-$(date -u +%Y-%m-%dT%H-%M-%SZ).backup
save "$partial"
sync "$partial"
mv "$partial" "$file"
ln -sf "$file" latest
sync .

# Reports this run, so that the voters raise QuorumdJobOverdue if the next report is missing. `once`
# would report nothing if it had a record of this due time, such as one from a restored backup.
quorumctl delete quorumd-once/quorumd-backup </dev/null >/dev/null
quorumctl once quorumd-backup --calendar "$SCHEDULE" --time-zone UTC --skip </dev/null

# Old backups are deleted last, so that a failed job costs none of them.
printf '%s\n' quorumd-*.backup | grep -vxF "$file" | sort -r | tail -n "+$KEEP" | xargs rm -f
echo "saved $file"
