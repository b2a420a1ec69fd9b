#!/bin/sh
# container.sh DATA WORKDIR [SOURCE:TARGET].. -- COMMAND..
# Runs a command in a new root with the layout of the image. Needs a mount namespace of its own.
# With READ_ONLY_ROOT=true, only the mounts can be written.
set -eu

data=$1 workdir=$2
shift 2
umask 022
mount -t tmpfs -o mode=755 root "$data/root"
cd "$data/root"
for folder in bin dev lib lib64 proc sbin usr; do
    if [ -e "/$folder" ]; then
        mkdir "$folder"
        mount --rbind "/$folder" "$folder"
    fi
done
mount --bind "$data/bin" usr/local/bin
mkdir -p etc home/indelible
mkdir -m 1777 tmp
chown 10001:10001 home/indelible
echo 'hosts: files' > etc/nsswitch.conf
touch etc/hosts
mount --bind "$data/hosts" etc/hosts
while [ "$1" != -- ]; do
    mkdir -p ".${1##*:}"
    mount --bind "${1%:*}" ".${1##*:}"
    shift
done
if [ "${READ_ONLY_ROOT:-}" = true ]; then
    mount -o remount,bind,ro "$data/root"
fi
exec unshare --root=. --wd="$workdir" "$@"
