//! Configuration of the container runtime.

use std::path::PathBuf;
use std::time::Duration;

/// Paths, limits and timeouts of the runtime.
#[derive(Debug, Clone)]
pub struct RuntimeOptions {
    /// Directory for bundles, writable layers and sockets, with mode 0700. Must be short enough for socket paths.
    pub root: PathBuf,
    /// Directory of the containers' logs, see [`super::logs::path`].
    pub log_root: PathBuf,
    /// Parent of all pods' cgroups, e.g. `/sys/fs/cgroup/pods`.
    pub cgroup_root: PathBuf,
    /// The mount point of cgroup v2, a prefix of `cgroup_root`.
    pub cgroup_mount: PathBuf,
    /// The program that runs [`super::shim_main`] when its first argument is [`super::SHIM_COMMAND`].
    pub shim: PathBuf,
    /// Arguments that are passed to `shim` before [`super::SHIM_COMMAND`]. Usually empty.
    pub shim_arguments: Vec<String>,
    /// Maximum number of containers, including exited ones that have not been removed.
    pub max_containers: usize,
    /// Maximum number of concurrent exec and attach sessions per container.
    pub max_sessions: usize,
    /// How long a container or process may take to start.
    pub start_timeout: Duration,
    /// How long to wait for EOF on a process's output after it exits.
    pub drain_timeout: Duration,
    /// How long the removal of a cgroup may take.
    pub remove_timeout: Duration,
    /// Size at which a log file is rotated.
    pub log_max_bytes: u64,
    /// Maximum number of log files per container.
    pub log_max_files: usize,
    /// Bytes buffered between a process and a session's client.
    pub session_buffer: usize,
    /// Number of output chunks buffered for an attached client. A slower client blocks the container's writes.
    pub attach_backlog: usize,
    /// How often a followed log is polled.
    pub follow_interval: Duration,
}

impl RuntimeOptions {
    /// Creates options with the default limits.
    pub fn new(root: impl Into<PathBuf>, log_root: impl Into<PathBuf>, cgroup_root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            log_root: log_root.into(),
            cgroup_root: cgroup_root.into(),
            cgroup_mount: PathBuf::from("/sys/fs/cgroup"),
            shim: PathBuf::from("/proc/self/exe"),
            shim_arguments: Vec::new(),
            max_containers: 512,
            max_sessions: 32,
            start_timeout: Duration::from_secs(120),
            drain_timeout: Duration::from_secs(2),
            remove_timeout: Duration::from_secs(10),
            log_max_bytes: 10 << 20,
            log_max_files: 5,
            session_buffer: 64 << 10,
            attach_backlog: 256,
            follow_interval: Duration::from_millis(100),
        }
    }
}
