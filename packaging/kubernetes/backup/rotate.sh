#!/bin/sh
# Adds a backup to the working folder as NUMBER-TIME.backup, points the link `latest` to it, and
# removes all but the newest GENERATIONS. Nothing is removed before the new backup is checked.
set -eu

if ! [ "$GENERATIONS" -ge 1 ]; then
    echo "indelible: GENERATIONS must be a number above 0" >&2
    exit 64
fi

# The number gives the order, because a clock may be wrong.
newest_first() {
    find . -maxdepth 1 -name '[1-9]*-*Z.backup' -printf '%f\n' | sort -rn
}

# A Job that somebody has created may run beside the nightly one.
exec 9> .lock
flock 9

rm -f unchecked
indelible backup --to unchecked
indelible backup --check unchecked

last=$(newest_first | sed -n '1s/-.*//p')
name="$((${last:-0} + 1))-$(date -u +%Y%m%dT%H%M%SZ).backup"
mv unchecked "$name"
ln -sfn "$name" latest
# After a power cut, an old generation must not be gone while the new one lacks its name.
sync .
echo "the new generation is $name"
newest_first | tail -n "+$((GENERATIONS + 1))" | xargs -r rm -v --
