#!/bin/sh
# Runs the maintainer scripts in the order of dpkg, on empty system folders. No systemd runs here,
# so the calls to it are only recorded.
set -eux
[ "$(readlink /proc/self/ns/mnt)" != "$(readlink /proc/$PPID/ns/mnt)" ]
for folder in /etc /run /var/lib /var/log; do mount -t tmpfs tmpfs $folder; done
echo root:x:0:0::/root:/bin/sh > /etc/passwd
echo root:x:0: > /etc/group
mkdir -p /etc/systemd/system /run/systemd/system
cp packaging/*.service /etc/systemd/system/
env systemctl --root=/ enable indelible@0 indelible-web
link=/etc/systemd/system/multi-user.target.wants/indelible@0.service
web_link=/etc/systemd/system/multi-user.target.wants/indelible-web.service
systemctl() { echo "$*" >> /run/calls; }
deb_systemd_invoke() { echo "$*" >> /run/calls; }
script() {
    name=$1
    shift
    : > /run/calls
    (eval "$(sed s/deb-systemd-invoke/deb_systemd_invoke/ "packaging/debian/$name")")
}
PATH=$PATH:/usr/sbin

script postinst configure
[ "$(stat -c %U:%G:%a /var/lib/indelible)" = indelible:indelible:700 ]
grep -q "^$(sed -n 's/^User=//p' packaging/indelible-web.service):" /etc/passwd
grep -qx daemon-reload /run/calls
mkdir /var/lib/indelible/0

script prerm upgrade 9
[ ! -s /run/calls ]
script postrm upgrade 9
script postinst configure 1

script prerm remove
grep -qxF 'stop indelible@*.service indelible-web.service' /run/calls
script postrm remove
grep -qx daemon-reload /run/calls
[ -L $link ]
[ -L $web_link ]

script postrm purge | grep 'not removing the stores'
[ ! -L $link ]
[ ! -L $web_link ]
rmdir /var/lib/indelible/0
script postrm purge
[ ! -e /var/lib/indelible ]
