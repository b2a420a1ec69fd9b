#!/bin/sh
# Adds a backup to the working folder as NUMBER-ID-TIME.backup, where ID is that of the cluster.
# Points the link `latest` to it, and removes all but the newest GENERATIONS with this id. Nothing
# is removed before the new backup is checked, and never a backup of another cluster.
set -eu

if ! [ "$GENERATIONS" -ge 1 ]; then
    echo "indelible: GENERATIONS must be a number greater than 0" >&2
    exit 64
fi

# The number gives the order, because a clock may be wrong.
newest_first() {
    find . -maxdepth 1 -name '[1-9]*-*Z.backup' -printf '%f\n' | sort -rn
}

# These two read the output of `backup --check -`.
cluster() { echo "$1" | sed -n 's/, all below slot .*//p'; }
slot() { echo "$1" | sed -n 's/.*, all below slot \([0-9]*\),.*/\1/p'; }

# Whether the members have founded an empty cluster in place of that of `latest`.
is_founded_again() {
    [ -e latest ] && old=$(indelible backup --check - < latest) || return 1
    # A restored cluster has a new name.
    [ "$(cluster "$old")" = "$(cluster "$new")" ] || return 1
    old_id=$(readlink latest | sed -n 's/^[0-9]*-\([0-9a-f]\{32\}\)-.*/\1/p')
    if [ -n "$old_id" ] && [ -n "$id" ]; then
        [ "$old_id" != "$id" ]
    else
        [ "$(slot "$old")" -gt "$(slot "$new")" ]
    fi
}

# A Job that somebody has created may run beside the nightly one.
exec 9> .lock
flock 9

# If no member answers yet, the Job fails and is retried: a backup without an id is never removed.
line=$(indelible status | grep '^cluster id:') || exit 69
# A cluster has no id until its members have agreed on one.
id=$(echo "$line" | sed -n 's/^cluster id: \([0-9a-f]\{32\}\)$/\1/p')
rm -f unchecked
indelible backup --to unchecked ${id:+"--cluster-id=$id"}
new=$(indelible backup --check - < unchecked)
echo "$new"

last=$(newest_first | sed -n '1s/-.*//p')
name="$((${last:-0} + 1))-${id:-unknown}-$(date -u +%Y%m%dT%H%M%SZ).backup"
mv unchecked "$name"
echo "saved the backup as $name"
status=0
if is_founded_again; then
    echo "indelible: the running cluster is not the one backed up in $(readlink latest)," \
        "so the link \"latest\" was not updated." \
        "Restore that backup, or remove the link to accept the new cluster" >&2
    status=78
else
    ln -sfn "$name" latest
fi
# After a power cut, an old generation must not be gone while the new one lacks its name.
sync .
if [ -n "$id" ]; then
    newest_first | grep -F -e "-$id-" | tail -n "+$((GENERATIONS + 1))" | xargs -r rm -v --
else
    echo "indelible: warning: the cluster reports no cluster ID, so no old backups were removed" >&2
fi
exit "$status"
