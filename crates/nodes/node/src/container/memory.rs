//! Limits the memory of all Pods together, and reads from cgroups how much is left and which Pods use it.

use super::cgroup::{self, read_or_empty, stat_value};
use super::{Resources, RuntimeOptions};
use runtime::IoContext;
use std::path::{Path, PathBuf};

/// The root of the cgroup hierarchy.
const ROOT_CGROUP: &str = "/sys/fs/cgroup";

/// The processes of a cgroup that the kernel has killed because the node, and not a limit of their own, was full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeOomKills {
    pub(crate) count: u64,
    /// The highest memory usage of the cgroup.
    pub(crate) peak_bytes: u64,
}

/// Reads the kills in a container's cgroup. The kernel counts `oom` in the cgroup whose limit was reached, and
/// `oom_kill` in the victim's.
pub(super) fn node_oom_kills(cgroup: &Path) -> Option<NodeOomKills> {
    let events = read_or_empty(&cgroup.join("memory.events"));
    let pod_events = read_or_empty(&cgroup.with_file_name("memory.events.local"));
    let count = stat_value(&events, "oom_kill");
    let has_reached_own_limit = stat_value(&events, "oom") > 0 || stat_value(&pod_events, "oom") > 0;
    // Linux has `memory.peak` since 5.19.
    let peak_bytes = || read_bytes(cgroup, "memory.peak").unwrap_or(u64::MAX);
    (count > 0 && !has_reached_own_limit).then(|| NodeOomKills { count, peak_bytes: peak_bytes() })
}

fn read_bytes(cgroup: &Path, file: &str) -> Option<u64> {
    read_or_empty(&cgroup.join(file)).trim().parse().ok()
}

/// The memory of a cgroup that the kernel cannot reclaim. Unlike the kubelet's working set it omits all of the page
/// cache, so that a Pod is not evicted for reading or writing large files.
fn unreclaimable_bytes(cgroup: &Path) -> u64 {
    let stat = read_or_empty(&cgroup.join("memory.stat"));
    let reclaimable = ["active_file", "inactive_file", "slab_reclaimable"].map(|key| stat_value(&stat, key));
    read_bytes(cgroup, "memory.current").unwrap_or(0).saturating_sub(reclaimable.iter().sum())
}

/// The memory that a node offers to Pods.
#[derive(Clone, Debug)]
pub(crate) struct PodMemory {
    pods_cgroup: PathBuf,
    pub(crate) allocatable_bytes: u64,
}

impl PodMemory {
    /// Limits the parent cgroup of all Pods, as the kubelet does, so that the agent and the kernel keep their memory.
    pub(crate) fn limit(options: &RuntimeOptions, allocatable_bytes: u64) -> Self {
        let pods_cgroup = options.cgroup_root.clone();
        let limit_file = pods_cgroup.join("memory.max");
        let limited = cgroup::create(&options.cgroup_mount, &pods_cgroup, &Resources::default()).and_then(|()| {
            Ok(std::fs::write(&limit_file, allocatable_bytes.to_string()).path_context("set the limit", &limit_file)?)
        });
        // A rented VM may lack the memory controller. Pods without limits can still run on it.
        if let Err(error) = limited {
            tracing::warn!(error = %runtime::error_chain(&error), "cannot limit the memory of Pods");
        }
        Self { pods_cgroup, allocatable_bytes }
    }

    /// The memory that Pods can still use: the smaller of what their limit and the whole machine have left.
    pub(crate) fn available_bytes(&self) -> u64 {
        let meminfo = read_or_empty(Path::new("/proc/meminfo"));
        let amount = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
        let machine_bytes = amount.and_then(|kib| kib.parse::<u64>().ok()).map_or(u64::MAX, |kib| kib << 10);
        machine_bytes.min(self.allocatable_bytes.saturating_sub(unreclaimable_bytes(&self.pods_cgroup)))
    }

    /// The number of processes that the kernel has killed for lack of memory since it booted, for any cause.
    pub(crate) fn total_oom_kills() -> u64 {
        stat_value(&read_or_empty(Path::new("/proc/vmstat")), "oom_kill")
    }

    /// The unreclaimable memory of a Pod's cgroup.
    pub(crate) fn pod_bytes(&self, uid: &str) -> u64 {
        unreclaimable_bytes(&self.pods_cgroup.join(format!("pod{uid}")))
    }

    /// The unreclaimable memory of the containers that privileged Pods have started.
    pub(crate) fn nested_bytes(&self) -> u64 {
        self.nested_cgroups().map(|cgroup| unreclaimable_bytes(&cgroup)).sum()
    }

    /// The kills among the containers that privileged Pods have started.
    pub(crate) fn nested_oom_kills(&self) -> Option<NodeOomKills> {
        self.nested_cgroups().filter_map(|cgroup| node_oom_kills(&cgroup)).max_by_key(|kills| kills.peak_bytes)
    }

    /// The cgroups that container runtimes in privileged Pods create outside the Pod, such as `/docker`.
    fn nested_cgroups(&self) -> impl Iterator<Item = PathBuf> {
        let children = std::fs::read_dir(ROOT_CGROUP).into_iter().flatten().flatten().map(|entry| entry.path());
        // The cgroups of systemd end with `.slice`, `.scope` or `.mount`.
        children.filter(|path| path.extension().is_none() && path.is_dir() && !self.pods_cgroup.starts_with(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_by_the_limit_of_the_container_or_its_pod_is_not_the_fault_of_the_node() {
        let pod = tempfile::tempdir().unwrap();
        let container = pod.path().join("container");
        std::fs::create_dir(&container).unwrap();
        std::fs::write(container.join("memory.peak"), "4096\n").unwrap();
        for (events, pod_events, expected) in [
            ("oom 0\noom_kill 2\n", "oom 0\n", Some(NodeOomKills { count: 2, peak_bytes: 4096 })),
            ("oom 0\noom_kill 0\n", "oom 0\n", None),
            ("oom 1\noom_kill 2\n", "oom 0\n", None),
            ("oom 0\noom_kill 2\n", "oom 1\n", None),
        ] {
            std::fs::write(container.join("memory.events"), events).unwrap();
            std::fs::write(pod.path().join("memory.events.local"), pod_events).unwrap();
            assert_eq!(node_oom_kills(&container), expected, "{events} {pod_events}");
        }
    }
}
