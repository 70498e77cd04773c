//! Limits the tasks (processes and threads) of each Pod and of all Pods, so that the agent and other Pods can start theirs.

use super::cgroup::{read_or_empty, write_existing};
use std::io;
use std::path::Path;

/// The tasks that remain for the agent, its shims and the system.
const RESERVED_TASKS: u64 = 4096;
/// About twice the memory of a small process. If a Pod could fill the node with those, the kernel would kill the larger
/// processes of other Pods first.
const MEMORY_BYTES_PER_TASK: u64 = 256 << 10;
/// The limit of a Pod on a node with little memory.
const MIN_POD_TASKS: u64 = 1024;

#[derive(Debug, PartialEq, Eq)]
struct TaskLimits {
    all_pods: u64,
    each_pod: u64,
}

impl TaskLimits {
    /// `memory_bytes` is the memory limit of all Pods, if they have one.
    fn new(kernel_limit: u64, memory_bytes: Option<u64>) -> Self {
        let all_pods = kernel_limit - RESERVED_TASKS.min(kernel_limit / 2);
        let by_memory = memory_bytes.map_or(u64::MAX, |bytes| (bytes / MEMORY_BYTES_PER_TASK).max(MIN_POD_TASKS));
        Self { all_pods, each_pod: by_memory.min(all_pods / 2) }
    }
}

/// Sets the limits of a container's Pod and of all Pods. The container also runs without them, so a failure is only
/// logged.
pub(super) fn apply(container_cgroup: &Path) {
    let parameters = ["/proc/sys/kernel/threads-max", "/proc/sys/kernel/pid_max"];
    let Some(kernel_limit) = parameters.into_iter().filter_map(|path| read_number(Path::new(path))).min() else {
        return;
    };
    match write_limits(container_cgroup, kernel_limit) {
        Ok(()) => {}
        // The kernel lacks the pids controller, or systemd has not delegated it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%error, "cannot limit the processes of a Pod"),
    }
}

fn write_limits(container_cgroup: &Path, kernel_limit: u64) -> io::Result<()> {
    let Some(pod_cgroup) = container_cgroup.parent() else { return Ok(()) };
    let Some(pods_cgroup) = pod_cgroup.parent() else { return Ok(()) };
    let limits = TaskLimits::new(kernel_limit, read_number(&pods_cgroup.join("memory.max")));
    write_existing(&pods_cgroup.join("pids.max"), &limits.all_pods.to_string())?;
    write_existing(&pod_cgroup.join("pids.max"), &limits.each_pod.to_string())
}

fn read_number(path: &Path) -> Option<u64> {
    read_or_empty(path).trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_pod_leaves_tasks_for_the_agent_and_for_other_pods() {
        for (kernel_limit, memory_bytes, all_pods, each_pod) in [
            (131_072, Some(43 << 20), 126_976, 1024),
            (131_072, Some(421 << 20), 126_976, 1684),
            (131_072, Some(64 << 30), 126_976, 63_488),
            (131_072, None, 126_976, 63_488),
            (3000, Some(421 << 20), 1500, 750),
        ] {
            assert_eq!(TaskLimits::new(kernel_limit, memory_bytes), TaskLimits { all_pods, each_pod });
        }
    }

    #[test]
    fn the_limits_are_written_only_if_the_controller_exists() {
        let pods = tempfile::tempdir().unwrap();
        let container = pods.path().join("pod1/container");
        fs::create_dir_all(&container).unwrap();
        fs::write(pods.path().join("memory.max"), format!("{}\n", 1 << 30)).unwrap();
        assert_eq!(write_limits(&container, 131_072).unwrap_err().kind(), io::ErrorKind::NotFound);

        let files = [pods.path().join("pids.max"), pods.path().join("pod1/pids.max")];
        for file in &files {
            fs::write(file, "").unwrap();
        }
        write_limits(&container, 131_072).unwrap();
        assert_eq!(files.map(|file| read_or_empty(&file)), ["126976", "4096"]);
    }
}
