//! The capabilities that give a container no control of its node. Names have no `CAP_`.

/// A container cannot reach beyond its own namespaces with these.
const CONFINED: [&str; 19] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
    "SYS_NICE",
    "SYS_PTRACE",
    "SYS_RESOURCE",
];
/// These are confined only in a Pod with its own network. On the node's network, a packet socket bypasses the node's rules.
pub const NETWORK: [&str; 2] = ["NET_ADMIN", "NET_RAW"];

/// The parts of its node that a container shares.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sharing {
    /// Whether its Pod has `hostNetwork`.
    pub network: bool,
    /// Whether one of its mounts has `mountPropagation`.
    pub mounts: bool,
}

/// Whether a container with this capability stays within its own namespaces.
pub fn is_confined(name: &str, sharing: Sharing) -> bool {
    match name {
        // Nodes have no device cgroup. Instead, each mount of a container is `nodev`, unless it has propagated from the node.
        "MKNOD" => !sharing.mounts,
        _ if NETWORK.contains(&name) => !sharing.network,
        _ => CONFINED.contains(&name),
    }
}
