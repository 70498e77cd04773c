#!/bin/sh -e
# The init of the NFS suite's VM. It exports a directory, mounts it through two clients, and runs the test.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
mountpoint -q /dev || mount -t devtmpfs devtmpfs /dev
modprobe -a virtio_pci virtio_net veth nfsd nfsv4
ip link set lo up
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up

mkdir -p /srv/clusters
: > /var/lib/nfs/etab
mount -t nfsd nfsd /proc/fs/nfsd
exportfs -i -o rw,fsid=0,no_root_squash,no_subtree_check 10.1.0.0/16:/srv/clusters
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --grace-time 10 --lease-time 10 4

# A mount with its own network namespace and host name is a separate client, with its own caches, lease and locks.
for client in 0 1; do
    ip netns add client$client
    ip link add client$client type veth peer name eth0 netns client$client
    ip address add 10.1.$client.1/24 dev client$client
    ip link set client$client up
    ip -n client$client address add 10.1.$client.2/24 dev eth0
    ip -n client$client link set eth0 up
    mkdir -p /mnt/client$client
    nsenter --net=/run/netns/client$client unshare --uts sh -ec \
        "hostname client$client; mount -t nfs4 -o vers=4.2,lookupcache=none 10.1.$client.1:/ /mnt/client$client"
done

sh /e2e/run || true
echo b > /proc/sysrq-trigger
