#!/bin/busybox sh
# The init process of a guest image's initramfs. If a step fails, the kernel panics and the VM ends.
set -e
export PATH=/bin
busybox mount -t proc proc /proc
busybox mount -t devtmpfs dev /dev
for module in /modules/*.ko; do
    busybox insmod "$module"
done

# The host attaches the drives in this order: root, cidata, tools.
busybox mount -t ext4 -o noinit_itable,discard /dev/vda /root
seed=/root/var/lib/cloud/seed/nocloud-net
busybox mkdir -p /root/dev /root/opt/swc $seed
# The user data contains credentials, so only root may read it.
busybox mount -t iso9660 -o ro,norock,mode=0400,dmode=0500 /dev/vdb $seed
busybox mount -t ext4 -o ro,nosuid,nodev /dev/vdc /root/opt/swc

# Each VM has its own NAT, so all VMs use the same addresses.
busybox ip link set lo up
busybox ip link set eth0 up
busybox ip address add 10.0.2.15/24 dev eth0
busybox ip route add default via 10.0.2.2
# Other requesters list this address as the first resolver. Without the route, each lookup would wait for a timeout.
busybox ip route add unreachable 172.30.0.1/32

busybox umount /proc
busybox mount -o move /dev /root/dev
exec busybox switch_root /root /sbin/init
