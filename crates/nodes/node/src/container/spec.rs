//! The inputs and results of the container runtime.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::image::PreparedImage;

/// The directory in which the shim finds the node's namespaces.
pub(crate) const NODE_NAMESPACES: &str = "/proc/self/ns";

/// Everything needed to create and start one container.
#[derive(Debug, Clone)]
pub struct ContainerSpec {
    /// UID of the pod the container belongs to; names its parent cgroup.
    pub pod_uid: String,
    /// Name of the container within the pod.
    pub name: String,
    /// The container's `restartCount`.
    pub attempt: u32,
    /// The image, which provides the root file system and the defaults for unset fields.
    pub image: PreparedImage,
    /// Replaces the entrypoint of the image when not empty; the image's `Cmd` is then ignored.
    pub command: Vec<String>,
    /// Replaces the `Cmd` of the image when not empty.
    pub args: Vec<String>,
    /// Environment, added to the image's; a later entry wins.
    pub env: Vec<(String, String)>,
    /// Replaces the working directory of the image.
    pub working_dir: Option<PathBuf>,
    /// The user and groups of the process.
    pub user: UserSpec,
    /// Host name within the container.
    pub hostname: String,
    /// Path of the network namespace to join; `None` uses the node's network.
    pub network_namespace: Option<PathBuf>,
    /// Path of the IPC namespace to join; `None` makes a new one.
    pub ipc_namespace: Option<PathBuf>,
    /// Path of the PID namespace to join; `None` makes a new one.
    pub pid_namespace: Option<PathBuf>,
    /// Bind mounts from the node.
    pub mounts: Vec<BindMount>,
    /// CPU, memory and process limits.
    pub resources: Resources,
    /// Privileges of the process.
    pub security: Security,
    /// Mount the root file system read-only.
    pub read_only_root: bool,
    /// Allocate a terminal, which merges stderr into stdout.
    pub tty: bool,
    /// Keep stdin open for [`super::Runtime::attach`]; otherwise it is `/dev/null`.
    pub stdin: bool,
    /// Close stdin when the first attached session that had stdin ends.
    pub stdin_once: bool,
    /// The log file, from [`super::logs::path`].
    pub log_path: PathBuf,
    /// Kernel parameters, such as `net.ipv4.ip_unprivileged_port_start`.
    pub sysctls: BTreeMap<String, String>,
}

/// The settings of a container's Pod that [`ContainerSpec`] lacks.
#[derive(Debug, Clone, Default)]
pub(crate) struct PodSettings {
    /// Limits of the Pod's cgroup, which is the parent of its containers' cgroups.
    pub(crate) resources: Resources,
    /// Ignore the group memberships in the image's `/etc/group` (`supplementalGroupsPolicy: Strict`).
    pub(crate) strict_groups: bool,
    /// The propagation of the container's mounts, by target. The other mounts are private.
    pub(crate) mount_propagation: BTreeMap<PathBuf, Propagation>,
    /// Replaces the spec's `command`, `args` and `env`, which can hold only UTF-8.
    pub(crate) invocation: Option<Invocation>,
}

/// The `command`, `args` and `env` of a [`ContainerSpec`], as bytes.
#[derive(Debug, Clone)]
pub(crate) struct Invocation {
    pub(crate) command: Vec<OsString>,
    pub(crate) args: Vec<OsString>,
    pub(crate) env: Vec<(String, OsString)>,
}

impl Invocation {
    pub(super) fn from_spec(spec: &ContainerSpec) -> Self {
        Self {
            command: spec.command.iter().map(OsString::from).collect(),
            args: spec.args.iter().map(OsString::from).collect(),
            env: spec.env.iter().map(|(name, value)| (name.clone(), OsString::from(value))).collect(),
        }
    }
}

/// The user settings of a Pod. Unset fields default to the image's.
#[derive(Debug, Clone, Default)]
pub struct UserSpec {
    /// `runAsUser`.
    pub uid: Option<u32>,
    /// `runAsGroup`.
    pub gid: Option<u32>,
    /// `fsGroup` and `supplementalGroups`.
    pub supplemental_groups: Vec<u32>,
    /// `runAsNonRoot`.
    pub non_root: bool,
}

/// A file or directory of the node that appears in the container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BindMount {
    /// Path on the node.
    pub source: PathBuf,
    /// The part of `source` to mount, or empty for all. Symlinks resolve within `source`. Created if missing.
    #[serde(with = "super::path_bytes")]
    pub sub_path: PathBuf,
    /// Absolute path in the container; made if it does not exist.
    pub target: PathBuf,
    /// Forbid writes through this mount.
    pub read_only: bool,
}

/// The direction in which later mounts below a [`BindMount`] propagate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Propagation {
    /// From the node to the container (`rslave`).
    HostToContainer,
    /// In both directions (`rshared`).
    Bidirectional,
}

/// Limits of the container's cgroup; `None` is no limit.
#[derive(Debug, Clone, Default)]
pub struct Resources {
    /// Relative CPU weight in cgroup v1 shares (1024 for one CPU requested).
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU time per period of 100 ms.
    pub cpu_quota: Option<i64>,
    /// Memory limit in bytes.
    pub memory_limit: Option<u64>,
    /// Maximum number of processes and threads.
    pub pids_limit: Option<u32>,
    /// Adjustment of the out-of-memory score, -1000 to 1000.
    pub oom_score_adj: Option<i32>,
}

/// The privileges of a container's processes.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// Capabilities to add to the default set, without the `CAP_` prefix. `ALL` adds every capability.
    pub add_capabilities: Vec<String>,
    /// Capabilities to drop, without the `CAP_` prefix. `ALL` drops every capability.
    pub drop_capabilities: Vec<String>,
    /// Forbid gaining privileges through set-user-id programs (`allowPrivilegeEscalation: false`).
    pub no_new_privileges: bool,
    /// Grants all capabilities, makes the kernel's file systems writable and disables path masking.
    pub privileged: bool,
    /// The seccomp profile.
    pub seccomp: Seccomp,
}

/// A seccomp profile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// Allows all system calls.
    #[default]
    Unconfined,
    /// The default profile; see [`super::seccomp`].
    RuntimeDefault,
}

/// A started container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Started {
    /// The container ID.
    pub id: String,
    /// The PID of the container's init process, in the node's PID namespace.
    pub pid: i32,
}

/// The exit status of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExitStatus {
    /// Exit code; 128 plus the signal's number if a signal ended it.
    pub code: i32,
    /// The signal that ended it.
    pub signal: Option<i32>,
    /// The kernel killed it because the memory limit was reached.
    pub oom_killed: bool,
    /// When the exit was observed.
    pub finished_at: jiff::Timestamp,
}

/// A process to run in a running container.
#[derive(Debug, Clone, Default)]
pub struct ExecSpec {
    /// Program and arguments.
    pub command: Vec<String>,
    /// Whether to allocate a terminal.
    pub tty: bool,
    /// Whether to keep stdin open for the client.
    pub stdin: bool,
}
