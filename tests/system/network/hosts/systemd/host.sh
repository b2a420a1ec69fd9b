#!/bin/sh
# host.sh FOLDER
# Turns new mount and process namespaces into a machine with no user but root, and with the stand-ins
# for systemctl and scp. Its disks are in FOLDER. All its processes end when the input closes.
set -eu
[ $$ = 1 ]
here=$(cd "$(dirname "$0")" && pwd)
umask 022
mkdir "$1"
cd "$1"
mkdir etc lib log backups srv memory
for kept in alternatives ld.so.cache login.defs pam.d security; do
    [ ! -e "/etc/$kept" ] || cp -R "/etc/$kept" etc
done
mkdir -p etc/default etc/systemd/system srv/disk
echo root:x:0:0::/root:/bin/sh > etc/passwd
echo root:x:0: > etc/group

mount -t tmpfs memory memory
mkdir memory/upper memory/work memory/bin
cp "$here/systemctl" "$here/scp" memory/bin
chmod 755 memory/bin/*
mount -t overlay -o lowerdir=/usr/bin,upperdir=memory/upper,workdir=memory/work bin /usr/bin
mount --bind memory/bin /usr/local/bin
mount -t tmpfs run /run
for folder in /etc /srv /var/backups /var/log /var/lib; do
    mount --bind "${folder##*/}" "$folder"
done
echo ready
exec cat
