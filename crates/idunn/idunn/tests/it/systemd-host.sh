#!/bin/sh
# Boots the host's systemd in new namespaces, on a disposable overlay of the root file system.
# Usage: systemd-host.sh DIRECTORY. systemd runs DIRECTORY/program as root. Its output and exit code are saved there as
# `output` and `status`, and systemd's messages as `console`.
set -eu

if [ "${2:-}" = "" ]; then
    # Use a dedicated cgroup, so that systemd does not see the host's.
    exec unshare --mount sh -c '
        groups=$1/cgroup own=$1/cgroup/idunn-test-$$
        mkdir "$groups" && mount -t cgroup2 cgroup2 "$groups" && mkdir "$own"
        sh -c "echo \$\$ > $own/cgroup.procs
            exec unshare --pid --fork --kill-child --mount --cgroup --ipc --uts --net \"\$0\" \"\$1\" inside" "$0" "$1"
        find "$own" -depth -type d -exec rmdir {} +' "$0" "$1"
fi

shared=$1 root=$1/root copy=$1/copy
mkdir "$root" "$copy"
mount -t tmpfs tmpfs "$copy"
mkdir "$copy/upper" "$copy/work"
mount -t overlay overlay -o "lowerdir=/,upperdir=$copy/upper,workdir=$copy/work" "$root"
mount -t proc proc "$root/proc"
# The kernel is shared with the host, so its settings, devices and modules must not be writable.
for part in sys sysrq-trigger irq bus fs; do
    if [ -e "$root/proc/$part" ]; then
        mount --bind "$root/proc/$part" "$root/proc/$part"
        mount -o remount,bind,ro "$root/proc/$part"
    fi
done
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs tmpfs "$root/dev"
for device in null zero full random urandom tty; do
    : > "$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
done
ln -s /proc/self/fd "$root/dev/fd"
mkdir "$root/dev/shm" "$root/dev/pts"
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
mount -t tmpfs -o mode=755 tmpfs "$root/run"
mount -t tmpfs -o mode=1777 tmpfs "$root/tmp"
mkdir "$root/run/shared"
mount --bind "$shared" "$root/run/shared"
# The programs under test may be on another file system, which the overlay does not show.
mkdir -p "$root${PROGRAMS:?}"
mount --bind -o ro "$PROGRAMS" "$root$PROGRAMS"
# The users of the units run them too. This changes only the overlay.
directory=$PROGRAMS
while directory=$(dirname "$directory") && [ "$directory" != / ]; do
    chmod o+x "$root$directory"
done

# Start only D-Bus and the journal.
rm -rf "$root"/etc/systemd/system/*.wants "$root"/usr/lib/systemd/system/*.wants "$root"/etc/fstab \
    "$root"/etc/systemd/system-generators "$root"/usr/lib/systemd/system-generators
cat > "$root/etc/systemd/system/program.service" <<END
[Unit]
Requires=dbus.socket systemd-journald.service
After=dbus.socket systemd-journald.service
[Service]
Type=oneshot
ExecStart=/bin/sh -c '/run/shared/program > /run/shared/output 2>&1; echo \$\$? > /run/shared/status'
ExecStopPost=/bin/systemctl exit
END
cd "$root"
mkdir .old
pivot_root . .old
umount -l .old
# systemd's mounts, such as credentials, must propagate to its services.
mount --make-rshared /
export container=test
exec setpriv --bounding-set -sys_module,-sys_time,-sys_boot,-sys_rawio,-wake_alarm \
    /lib/systemd/systemd --system --unit=program.service --log-target=console --show-status=no \
    > /run/shared/console 2>&1 < /dev/null
