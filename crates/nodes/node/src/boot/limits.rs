//! Raises the limits of the kernel and of processes to those of an ordinary Kubernetes node.
//!
//! The kernel derives many defaults from the amount of memory, so they are low in a small VM. On other nodes, systemd,
//! the kubelet, kube-proxy and the container runtime's unit raise them.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::path::Path;

const MAX_OPEN_FILES: u64 = 1 << 20;
const MAX_THREADS: u64 = 1 << 17;

/// The minimum of each kernel parameter, by its path below `/proc/sys`.
const KERNEL_MINIMUMS: &[(&str, u64)] = &[
    ("fs/file-max", i64::MAX as u64),
    ("fs/nr_open", MAX_OPEN_FILES),
    ("fs/inotify/max_user_instances", 8192),
    ("fs/inotify/max_user_watches", 1 << 19),
    ("kernel/pid_max", 1 << 22),
    ("kernel/threads-max", MAX_THREADS),
    ("vm/max_map_count", 1 << 20),
    // The mode 1 permits every allocation, which Redis and runtimes with large reservations need.
    ("vm/overcommit_memory", 1),
];

/// The minimums of connection tracking, whose parameters exist only after its module is loaded.
const CONNTRACK_MINIMUMS: &[(&str, u64)] =
    &[("net/netfilter/nf_conntrack_buckets", 1 << 15), ("net/netfilter/nf_conntrack_max", 1 << 17)];

/// The minimum soft and hard limits of the agent, which containers inherit. `None` is unlimited.
const PROCESS_MINIMUMS: [(Resource, Option<u64>); 4] = [
    (Resource::Nofile, Some(MAX_OPEN_FILES)),
    (Resource::Nproc, None),
    (Resource::Sigpending, Some(MAX_THREADS)),
    (Resource::Memlock, Some(8 << 20)),
];

/// Raises the limits. The node also works with lower ones, so a failure is only logged.
pub(crate) fn raise() {
    raise_parameters(KERNEL_MINIMUMS);
    for (resource, minimum) in PROCESS_MINIMUMS {
        let Rlimit { current, maximum } = getrlimit(resource);
        let at_least_minimum = |limit: Option<u64>| Some(limit?.max(minimum?));
        let raised = Rlimit { current: at_least_minimum(current), maximum: at_least_minimum(maximum) };
        if let Err(error) = setrlimit(resource, raised) {
            tracing::warn!(?resource, %error, "cannot raise a process limit");
        }
    }
}

/// Raises the number of connections that the node can track.
pub(crate) fn raise_conntrack() {
    raise_parameters(CONNTRACK_MINIMUMS);
}

fn raise_parameters(minimums: &[(&str, u64)]) {
    for (name, minimum) in minimums {
        let path = Path::new("/proc/sys").join(name);
        let current = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<u64>().ok());
        if current.is_some_and(|current| current < *minimum)
            && let Err(error) = fs::write(&path, minimum.to_string())
        {
            tracing::warn!(name, %error, "cannot raise a kernel parameter");
        }
    }
}
