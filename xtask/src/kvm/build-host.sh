#!/bin/sh
# Writes root.img and vmlinuz of a Debian 13 host to the working directory. Its unit e2e.service mounts the second disk,
# runs the script `run` on it, and powers off. The cloud kernel has NVMe and ext4 built in, and needs no initramfs.
set -eu

mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io \
    --include=systemd,systemd-sysv,udev,dbus,kmod,passwd,procps,iproute2,openssh-client \
    --include=qemu-system-x86,e2fsprogs,xz-utils,tiny-initramfs,linux-image-cloud-amd64 \
    trixie tree 'deb http://deb.debian.org/debian trixie main'
cp tree/boot/vmlinuz-* vmlinuz
echo kvm-host > tree/etc/hostname
echo '127.0.0.1 localhost kvm-host' > tree/etc/hosts
echo 'nameserver 127.0.0.1' > tree/etc/resolv.conf

# An emulated boot would spend most of its time on generators, the linker's cache and irrelevant devices.
units=tree/etc/systemd/system
mkdir -p "$units-generators" "$units/systemd-udev-trigger.service.d" tree/mnt/e2e
for generator in tree/usr/lib/systemd/system-generators/*; do
    ln -s /dev/null "$units-generators/${generator##*/}"
done
for unit in ldconfig.service systemd-firstboot.service systemd-networkd-wait-online.service timers.target; do
    ln -sf /dev/null "$units/$unit"
done
cat > "$units/systemd-udev-trigger.service.d/devices.conf" <<'END'
[Service]
ExecStart=
ExecStart=udevadm trigger --action=add --subsystem-match=misc
END

cat > "$units/e2e.service" <<'END'
[Unit]
Wants=dbus.socket
After=dbus.socket
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate

[Service]
Type=oneshot
ExecStart=modprobe --all virtio_pci virtio_blk virtio_rng
ExecStart=sh -c 'if grep -qw svm /proc/cpuinfo; then modprobe kvm_amd; else modprobe kvm_intel; fi'
ExecStart=udevadm settle
ExecStart=mount /dev/vda /mnt/e2e
ExecStart=sh /mnt/e2e/run
StandardOutput=tty
END

mke2fs -q -t ext4 -O ^has_journal -E lazy_itable_init=0 -N 100000 -d tree root.img 64G
rm -r tree
