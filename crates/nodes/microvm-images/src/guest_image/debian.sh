# An mmdebstrap hook. It configures the Debian system in $1, and leaves the parts of the guest image in $1/parts.
# The caller sets SUITE, REVISION, KERNEL_PACKAGE, MKE2FS_OPTIONS and ROOTFS_FREE_MIB.
set -eu
umask 022
root=$1
parts=$root/parts
mkdir -p "$parts/modules"
write() { mkdir -p "$root$(dirname "$1")" && cat > "$root$1"; }

# The host boots the kernel directly, so the guest needs only its modules.
export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG"
package=$(apt-cache depends "$KERNEL_PACKAGE" | sed -n 's/^ *Depends: \(linux-image-.*\)/\1/p')
release=${package#linux-image-}
(cd "$parts" && apt-get -qq -o APT::Sandbox::User=root download "$package")
unset APT_CONFIG
dpkg-deb --extract "$parts"/*.deb "$parts/kernel"
mkdir -p "$root/usr/lib/modules"
mv "$parts/kernel/lib/modules/$release" "$root/usr/lib/modules"
mv "$parts/kernel/boot/config-$release" "$root/boot"
mv "$parts/kernel/boot/vmlinuz-$release" "$parts/vmlinuz"
rm -r "$parts/kernel" "$parts"/*.deb
chroot "$root" depmod "$release"
drivers="virtio_pci virtio_blk virtio_net isofs"
# The host shuts the guest down with Ctrl-Alt-Del, and only a PC has a built-in keyboard.
case $release in *-arm64) drivers="$drivers virtio_input" ;; esac
index=10
# shellcheck disable=SC2086
for module in $(chroot "$root" modprobe -S "$release" --show-depends -a $drivers |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
    cp "$root$module" "$parts/modules/$((index += 1)).ko"
done
cp "$root/bin/busybox" "$parts"

# The marker identifies the set of package versions, and the revision of this recipe.
digest=$({ echo "$release" && chroot "$root" dpkg-query --show; } | sha256sum | cut -c -12)
echo "socialweb-computer debian-$SUITE $digest r$REVISION" | tee "$parts/swc-image" | write /etc/swc-image

write /etc/ssh/sshd_config.d/90-guest.conf <<'END'
HostKey /etc/ssh/ssh_host_ed25519_key
PasswordAuthentication no
END

write /etc/cloud/cloud.cfg.d/90-guest.cfg <<'END'
datasource_list: [NoCloud]
# The initramfs has mounted the seed and configured the network.
datasource: {NoCloud: {fs_label: null}}
network: {config: disabled}
users: []
disable_root: false
manage_etc_hosts: localhost
ssh_genkeytypes: [ed25519]
ssh_quiet_keygen: true
cloud_init_modules: [bootcmd, write-files, set_hostname, update_etc_hosts, ca-certs, users-groups, ssh, set-passwords]
cloud_config_modules: []
cloud_final_modules:
  - timezone
  - apt-configure
  - package-update-upgrade-install
  - write-files-deferred
  - runcmd
  - scripts-user
  - final-message
  - power-state-change
END

# Requesters recognize the image by this path, and order their transport after cloud-init.service.
write /usr/local/lib/cloud-init-stages <<'END'
#!/usr/bin/python3
"""Runs the stages of cloud-init. They share one import of its code, which takes longer than a stage."""
import os
import socket
import sys

from cloudinit.cmd.main import main


def run_stage(*arguments):
    if os.fork() == 0:
        sys.argv = ["cloud-init", *arguments]
        sys.exit(main())
    return os.wait()[1] == 0


notify_address = os.environ.pop("NOTIFY_SOCKET")
initialized = run_stage("init")
# This lets sshd start.
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", notify_address)
sys.exit(not (run_stage("modules", "--mode=final") and initialized))
END
chmod +x "$root/usr/local/lib/cloud-init-stages"

write /etc/systemd/system/cloud-init.service <<'END'
[Unit]
Description=Apply the cloud-config
Before=ssh.service

[Service]
Type=notify
ExecStartPre=install -D /dev/null /run/cloud-init/enabled
ExecStart=/usr/local/lib/cloud-init-stages
RemainAfterExit=yes
TimeoutStartSec=infinity
KillMode=process
TasksMax=infinity
StandardOutput=journal+console

[Install]
WantedBy=multi-user.target
END

write /etc/systemd/system/grow-root.service <<'END'
[Unit]
Description=Grow the root file system to the size of the disk
Before=cloud-init.service

[Service]
Type=oneshot
ExecStart=/sbin/resize2fs /dev/vda
RemainAfterExit=yes

[Install]
WantedBy=multi-user.target
END

# Skip the work that a disposable VM does not need. D-Bus and logind start on demand.
mkdir -p "$root/etc/systemd/system-generators"
for generator in cloud-init systemd-cryptsetup systemd-debug systemd-getty systemd-gpt-auto systemd-hibernate-resume \
    systemd-integritysetup systemd-rc-local systemd-run systemd-system-update systemd-veritysetup; do
    ln -s /dev/null "$root/etc/systemd/system-generators/$generator-generator"
done
# These units are not started at boot, but packages can still start them.
mkdir -p "$root/etc/systemd/system/sysinit.target.wants"
for unit in multi-user.target.wants/dbus multi-user.target.wants/systemd-logind sysinit.target.wants/systemd-binfmt \
    sysinit.target.wants/systemd-journal-flush sysinit.target.wants/systemd-modules-load \
    sysinit.target.wants/systemd-sysusers; do
    ln -s /dev/null "$root/etc/systemd/system/$unit.service"
done
chroot "$root" systemctl --quiet enable cloud-init.service grow-root.service
chroot "$root" systemctl --quiet set-default multi-user.target
chroot "$root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dev-hugepages.mount dpkg-db-backup.timer \
    e2scrub_all.timer e2scrub_reap.service fstrim.timer getty.target ldconfig.service modprobe@.service \
    sys-kernel-debug.mount sys-kernel-tracing.mount systemd-firstboot.service systemd-journal-catalog-update.service \
    systemd-pstore.service systemd-random-seed.service systemd-update-utmp.service \
    systemd-update-utmp-runlevel.service

# mmdebstrap undoes its own changes only after this hook, so clean and pack a hard-linked copy of the system.
system=$root
root=$parts/root
mkdir "$root" "$root/dev" "$root/proc" "$root/sys"
find "$system" -mindepth 1 -maxdepth 1 ! -name dev ! -name proc ! -name sys ! -name parts -exec cp -al -t "$root" {} +
cd "$root"
[ ! -e sbin/start-stop-daemon.REAL ] || mv sbin/start-stop-daemon.REAL sbin/start-stop-daemon
rm -rf usr/sbin/policy-rc.d etc/apt/apt.conf.d/*mmdebstrap etc/apt/sources.list etc/apt/sources.list.d/* \
    var/lib/apt/lists/* var/cache/apt/*.bin var/cache/apt/archives/*.deb run/* tmp/* var/log/journal \
    etc/ssh/ssh_host_* etc/machine-id var/lib/dbus/machine-id etc/hostname etc/hosts etc/resolv.conf
write /etc/machine-id < /dev/null
echo 'nameserver 10.0.2.3' | write /etc/resolv.conf
printf '127.0.0.1 localhost\n::1 localhost\n' | write /etc/hosts
write /etc/apt/sources.list <<END
deb http://deb.debian.org/debian $SUITE main
deb http://deb.debian.org/debian $SUITE-updates main
deb http://deb.debian.org/debian-security $SUITE-security main
END
cd /
used_mib=$(du -sm "$root" | cut -f 1)
# shellcheck disable=SC2086
chroot "$system" mke2fs $MKE2FS_OPTIONS -d /parts/root /parts/rootfs.ext4 "$((used_mib * 11 / 10 + ROOTFS_FREE_MIB))M"
rm -r "$root"
