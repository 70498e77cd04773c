//! The *network process* of a cluster: a QEMU without a guest, which has a NAT for each machine and one hub.

use super::process::Helper;
use super::switch;
use crate::guest::QEMU_LOG_FILE;
use crate::monitor::Monitor;
use crate::sandbox::{self, cgroup};
use crate::{Error, HostOptions, files, qemu};
use os_linux::jail::{Jail, Network};
use os_linux::process::ProcessId;
use serde_json::{Value, json};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::{fs, io};

const LIMITS: cgroup::Limits = cgroup::Limits { memory_mib: 1024, cpus: 1, tasks: 32 };
const CLUSTER_HUB_ID: u32 = 0;

/// The network process of the network in `dir`.
pub(super) fn helper(dir: &Path) -> Helper {
    Helper {
        dir: dir.to_owned(),
        log_file: QEMU_LOG_FILE,
        description: "the cluster's network process",
        limits: LIMITS,
    }
}

/// Returns the ID of the network process for `dir`, and starts the process if it is not running.
pub(super) fn ensure_running(dir: &Path, options: &HostOptions) -> Result<ProcessId, Error> {
    let helper = helper(dir);
    helper.ensure_running(options, || {
        // The switch of an earlier network process may not have exited yet.
        switch::helper(dir).stop(options)?;
        let listener = helper.listen()?;
        let mut command = qemu::base_command(options);
        command.args(["-name", &helper.name_argument(), "-M", "none", "-accel", "tcg,tb-size=1"]);
        command.args(qemu::COMMON_ARGUMENTS);
        command.args(qemu::monitor_arguments(listener.as_raw_fd(), qemu::FirstClient::AtStartup));
        command.args(["-netdev", &format!("hubport,id=sink,hubid={CLUSTER_HUB_ID}")]);
        helper.spawn(command, jail(options), vec![listener], options)
    })
}

fn jail(options: &HostOptions) -> io::Result<Option<Jail>> {
    let mut jail = sandbox::qemu_jail(&options.qemu, Network::Host)?;
    if let Some(jail) = &mut jail
        && let Ok(resolv_conf) = fs::canonicalize("/etc/resolv.conf")
    {
        jail.bind_file_at(&resolv_conf, Path::new("/etc/resolv.conf"))?;
    }
    Ok(jail)
}

/// Connects a machine's uplink to a new NAT, and its `hub_link` to the hub.
pub(super) fn add_machine(
    dir: &Path,
    machine_id: &str,
    uplink: OwnedFd,
    hub_link: Option<OwnedFd>,
    options: &HostOptions,
) -> Result<(), Error> {
    let is_socket = rustix::net::sockopt::socket_type(&uplink).is_ok();
    let netdevs = nat_netdevs(machine_id, if is_socket { "socket" } else { "tap" });
    helper(dir).with_monitor(options, |monitor| {
        add_netdevs(monitor, uplink, &netdevs)?;
        hub_link.map_or(Ok(()), |link| add_netdevs(monitor, link, &hub_netdevs(machine_id)))
    })
}

/// Connects a socket to the hub, under a name that no machine has.
pub(super) fn add_hub_link(dir: &Path, name: &str, link: OwnedFd, options: &HostOptions) -> Result<(), Error> {
    helper(dir).with_monitor(options, |monitor| add_netdevs(monitor, link, &hub_netdevs(name)))
}

/// Deletes a machine's devices. The process may have exited, or may not have them. Any that remain are inert.
pub(super) fn remove_machine(dir: &Path, machine_id: &str, options: &HostOptions) {
    if let Ok(mut monitor) = Monitor::connect(dir, options.monitor_timeout) {
        for netdev in nat_netdevs(machine_id, "socket").into_iter().chain(hub_netdevs(machine_id)) {
            let _ = monitor.execute("netdev_del", &json!({"id": netdev["id"]}), None);
        }
    }
}

fn add_netdevs(monitor: &mut Monitor, socket: OwnedFd, netdevs: &[Value]) -> io::Result<()> {
    monitor.execute("getfd", &json!({"fdname": "link"}), Some(socket))?;
    netdevs.iter().try_for_each(|netdev| monitor.execute("netdev_add", netdev, None).map(drop))
}

/// Returns the QMP definitions of a machine's NAT. Backends come before their hub ports. They must also be deleted in
/// this order, because the frames that are queued in a backend refer to its port.
fn nat_netdevs(machine_id: &str, uplink_type: &str) -> [Value; 5] {
    let hash = files::sha256(machine_id.as_bytes());
    let hub_id = 1 + u32::from_str_radix(&hash[..7], 16).expect("a hash is hexadecimal");
    [
        json!({"type": "user", "id": netdev_id(machine_id, "nat"), "ipv6": false}),
        json!({"type": uplink_type, "id": netdev_id(machine_id, "uplink"), "fd": "link"}),
        // An unconnected port is always ready. Without one, a hub stops reading when all other ports are busy.
        json!({"type": "hubport", "id": netdev_id(machine_id, "sink"), "hubid": hub_id}),
        hub_port(machine_id, "nat", hub_id),
        hub_port(machine_id, "uplink", hub_id),
    ]
}

/// Like [`nat_netdevs`], for a link to the cluster's hub.
fn hub_netdevs(machine_id: &str) -> [Value; 2] {
    [
        json!({"type": "socket", "id": netdev_id(machine_id, "cluster"), "fd": "link"}),
        hub_port(machine_id, "cluster", CLUSTER_HUB_ID),
    ]
}

fn hub_port(machine_id: &str, role: &str, hub_id: u32) -> Value {
    let (id, backend) = (netdev_id(machine_id, &format!("{role}-port")), netdev_id(machine_id, role));
    json!({"type": "hubport", "id": id, "hubid": hub_id, "netdev": backend})
}

fn netdev_id(machine_id: &str, role: &str) -> String {
    format!("{role}-{}", &files::sha256(machine_id.as_bytes())[..16])
}
