#!/bin/sh
# A container runtime, as far as the tests need one. It is process 1 of new namespaces.
# With CGROUP set, root gets a writable machine that can boot systemd; anybody else a read-only one.
#
#   enter.sh HOSTNAME ROOTFS UID:GID WORKDIR 'OUTSIDE:INSIDE ...' COMMAND...
set -eu
[ $$ = 1 ]
PATH=/usr/sbin:/usr/bin:/sbin:/bin
name=$1 rootfs=$2 user=$3 workdir=$4 mounts=$5
shift 5

hostname "$name"
mount --make-rprivate /
mount --bind "$rootfs" "$rootfs"
cd "$rootfs"
mkdir -p proc sys dev
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 dev dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/ptmx /dev/stdin dev
touch etc/hosts
mount --bind -o ro /etc/hosts etc/hosts
for pair in $mounts; do
  mkdir -p ".${pair#*:}"
  mount --bind "${pair%:*}" ".${pair#*:}"
done

if [ "$user" = 0:0 ] && [ -n "${CGROUP:-}" ]; then
  echo 0 >"$CGROUP/cgroup.procs"
  unshare --cgroup mount -t cgroup2 cgroup sys/fs/cgroup
  set -- unshare --cgroup setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read chroot . "$@"
else
  mount -o remount,bind,ro .
  set -- setpriv --no-new-privs unshare --root . --wd "$workdir" --setuid "${user%:*}" --setgid "${user#*:}" "$@"
fi
mount --move . /
exec "$@"
