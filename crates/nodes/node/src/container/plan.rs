//! Validates a container spec and converts it to the shim's configuration. Does no I/O.
//!
//! That configuration is called the *plan*. The shim is the helper process that carries it out, as runc does with an
//! OCI runtime spec.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use super::shim::IMAGE_VOLUMES_DIR;
use super::spec::{BindMount, ContainerSpec, Invocation, NODE_NAMESPACES, PodSettings, Propagation, Seccomp, Security};
use super::{Error, RuntimeOptions};

/// The default capabilities. Other runtimes add `MKNOD` and restrict devices by cgroup. This runtime has no device
/// cgroup, so it omits `MKNOD`.
const DEFAULT_CAPABILITIES: CapabilitySet = CapabilitySet::AUDIT_WRITE
    .union(CapabilitySet::CHOWN)
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::SETFCAP)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETPCAP)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SYS_CHROOT);

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The configuration from which the shim creates a container.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) hostname: String,
    /// The directory of the container's cgroup, which must exist.
    pub(super) cgroup: PathBuf,
    /// Namespaces to join. `None` selects the node's network namespace, or a new IPC or PID namespace.
    #[serde(rename = "network")]
    pub(super) network_namespace: Option<PathBuf>,
    #[serde(rename = "ipc")]
    pub(super) ipc_namespace: Option<PathBuf>,
    #[serde(rename = "pid")]
    pub(super) pid_namespace: Option<PathBuf>,
    /// Sorted so that parents are mounted before their children.
    #[serde(rename = "binds")]
    pub(super) bind_mounts: Vec<BindMount>,
    /// The propagation of the bind mounts that are not private, by target.
    pub(super) mount_propagation: BTreeMap<PathBuf, Propagation>,
    pub(super) read_only_root: bool,
    /// Directories that the image declares as volumes and that no other mount covers.
    pub(super) image_volumes: Vec<PathBuf>,
    /// The directory on the node's disk that holds the content of `image_volumes`.
    pub(super) image_volumes_dir: PathBuf,
    /// Whether the container may use all devices and write to `/sys`.
    pub(super) privileged: bool,
    /// Whether sensitive paths in `/proc` and `/sys` are masked or read-only.
    #[serde(rename = "masked")]
    pub(super) mask_kernel_paths: bool,
    pub(super) sysctls: BTreeMap<String, String>,
    pub(super) process: Process,
}

/// A container's init process or an exec process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) arguments: Vec<OsString>,
    pub(super) environment: BTreeMap<String, OsString>,
    pub(super) working_directory: PathBuf,
    pub(super) terminal: bool,
    /// The bounding set, as the bits of a [`CapabilitySet`].
    pub(super) capabilities: u64,
    pub(super) no_new_privileges: bool,
    pub(super) seccomp: Seccomp,
    pub(super) oom_score_adj: i32,
}

/// Builds the plan. The shim resolves the user later, because that needs the image's files.
pub(super) fn build_plan(
    spec: &ContainerSpec,
    pod: &PodSettings,
    options: &RuntimeOptions,
    id: &str,
) -> Result<Plan, Error> {
    let security = &spec.security;
    let invocation = pod.invocation.clone().unwrap_or_else(|| Invocation::from_spec(spec));
    Ok(Plan {
        hostname: spec.hostname.clone(),
        cgroup: cgroup_path(spec, options, id)?,
        network_namespace: spec.network_namespace.clone(),
        ipc_namespace: spec.ipc_namespace.clone(),
        pid_namespace: spec.pid_namespace.clone(),
        bind_mounts: sorted_bind_mounts(spec)?,
        mount_propagation: pod.mount_propagation.clone(),
        read_only_root: spec.read_only_root,
        image_volumes: image_volumes(spec),
        image_volumes_dir: options.root.join(id).join(IMAGE_VOLUMES_DIR),
        privileged: security.privileged,
        mask_kernel_paths: !security.privileged,
        sysctls: validated_sysctls(spec)?,
        process: Process {
            arguments: resolve_arguments(spec, &invocation)?,
            environment: merge_environment(spec, invocation.env),
            working_directory: resolve_working_directory(spec)?,
            terminal: spec.tty,
            capabilities: resolve_capabilities(security)?.bits(),
            no_new_privileges: security.no_new_privileges && !security.privileged,
            seccomp: security.seccomp,
            oom_score_adj: spec.resources.oom_score_adj.unwrap_or(0).clamp(-1000, 1000),
        },
    })
}

fn cgroup_path(spec: &ContainerSpec, options: &RuntimeOptions, id: &str) -> Result<PathBuf, Error> {
    let uid = &spec.pod_uid;
    if uid.is_empty() || uid.contains('/') || uid == "." || uid == ".." {
        return Err(Error::Invalid(format!("invalid pod uid {uid:?}")));
    }
    if !options.cgroup_root.starts_with(&options.cgroup_mount) {
        return Err(Error::Invalid(format!("{} is not in the cgroup file system", options.cgroup_root.display())));
    }
    Ok(options.cgroup_root.join(format!("pod{uid}")).join(id))
}

fn resolve_arguments(spec: &ContainerSpec, invocation: &Invocation) -> Result<Vec<OsString>, Error> {
    let image = &spec.image.config;
    let mut arguments = invocation.command.clone();
    if invocation.command.is_empty() {
        arguments.extend(image.entrypoint.iter().map(OsString::from));
        if invocation.args.is_empty() {
            arguments.extend(image.cmd.iter().map(OsString::from));
        }
    }
    arguments.extend_from_slice(&invocation.args);
    if arguments.first().is_none_or(|program| program.is_empty()) {
        return Err(Error::Invalid("no command specified".to_owned()));
    }
    Ok(arguments)
}

fn merge_environment(spec: &ContainerSpec, overrides: Vec<(String, OsString)>) -> BTreeMap<String, OsString> {
    let mut variables = BTreeMap::from([("PATH", DEFAULT_PATH), ("HOSTNAME", &spec.hostname)]);
    if spec.tty {
        variables.insert("TERM", "xterm");
    }
    variables.extend(spec.image.config.env.iter().filter_map(|variable| variable.split_once('=')));
    let mut environment: BTreeMap<String, OsString> =
        variables.into_iter().map(|(name, value)| (name.to_owned(), OsString::from(value))).collect();
    environment.extend(overrides);
    environment
}

fn resolve_working_directory(spec: &ContainerSpec) -> Result<PathBuf, Error> {
    let directory = spec.working_dir.clone().unwrap_or_else(|| PathBuf::from(&spec.image.config.working_dir));
    if directory.as_os_str().is_empty() {
        Ok(PathBuf::from("/"))
    } else if directory.is_absolute() {
        Ok(directory)
    } else {
        Err(Error::Invalid(format!("working directory {directory:?} is not an absolute path")))
    }
}

fn resolve_capabilities(security: &Security) -> Result<CapabilitySet, Error> {
    if security.privileged {
        return Ok(CapabilitySet::all());
    }
    let (add_all, add) = parse_capabilities(&security.add_capabilities)?;
    let (drop_all, drop) = parse_capabilities(&security.drop_capabilities)?;
    let base = match (drop_all, add_all) {
        (true, _) => CapabilitySet::empty(),
        (false, true) => CapabilitySet::all(),
        (false, false) => DEFAULT_CAPABILITIES,
    };
    Ok((base | add) - drop)
}

/// Returns whether the list contains `ALL`, and the set of the other capabilities.
fn parse_capabilities(names: &[String]) -> Result<(bool, CapabilitySet), Error> {
    let (mut has_all, mut set) = (false, CapabilitySet::empty());
    for name in names {
        let upper = name.to_ascii_uppercase();
        match upper.strip_prefix("CAP_").unwrap_or(&upper) {
            "ALL" => has_all = true,
            unprefixed => match CapabilitySet::from_name(unprefixed) {
                Some(capability) => set |= capability,
                None => return Err(Error::Invalid(format!("unknown capability {name:?}"))),
            },
        }
    }
    Ok((has_all, set))
}

/// Kernel parameters that belong to the IPC namespace.
const IPC_SYSCTLS: &[&str] = &[
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "kernel.shm_rmid_forced",
];

/// Normalizes the sysctls, and rejects those that would affect the node.
fn validated_sysctls(spec: &ContainerSpec) -> Result<BTreeMap<String, String>, Error> {
    let sysctls: BTreeMap<_, _> =
        spec.sysctls.iter().map(|(name, value)| (to_dotted_form(name), value.clone())).collect();
    let has_private_ipc = spec.ipc_namespace.as_deref() != Some(&Path::new(NODE_NAMESPACES).join("ipc"));
    for name in sysctls.keys() {
        let is_ipc = IPC_SYSCTLS.contains(&name.as_str()) || name.starts_with("fs.mqueue.");
        let is_namespaced = is_ipc && has_private_ipc || name.starts_with("net.") && spec.network_namespace.is_some();
        let file = swap_separators(name);
        if !is_namespaced || !Path::new(&file).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(Error::Invalid(format!("sysctl {name:?} is not in a separate kernel namespace")));
        }
    }
    Ok(sysctls)
}

/// Converts a sysctl name to its dotted form. In the slash form, dots are part of a component; see sysctl(8).
fn to_dotted_form(name: &str) -> String {
    match name.find(['.', '/']).map(|first| name.as_bytes()[first]) {
        Some(b'/') => swap_separators(name),
        _ => name.to_owned(),
    }
}

/// Swaps the dots and slashes in a sysctl name.
pub(super) fn swap_separators(name: &str) -> String {
    let swap = |character| match character {
        '.' => '/',
        '/' => '.',
        same => same,
    };
    name.chars().map(swap).collect()
}

fn image_volumes(spec: &ContainerSpec) -> Vec<PathBuf> {
    let is_under_other_mount = |path: &Path| {
        ["/proc", "/sys", "/dev"].iter().any(|kernel_mount| path.starts_with(kernel_mount))
            || spec.mounts.iter().any(|mount| path.starts_with(&mount.target))
    };
    spec.image
        .config
        .volumes
        .keys()
        .map(|path| Path::new("/").join(path))
        .filter(|path| !is_under_other_mount(path))
        .collect()
}

fn sorted_bind_mounts(spec: &ContainerSpec) -> Result<Vec<BindMount>, Error> {
    let mut bind_mounts = spec.mounts.clone();
    for bind in &bind_mounts {
        if !bind.target.is_absolute() || bind.target == Path::new("/") {
            let target = bind.target.display();
            return Err(Error::Invalid(format!("mount path {target} is not an absolute path below /")));
        }
    }
    bind_mounts.sort_by_key(|bind| bind.target.components().count());
    Ok(bind_mounts)
}
