//! The pause process: PID 1 of a Pod with `shareProcessNamespace`.
//!
//! A PID namespace is destroyed when its PID 1 exits, so none of the Pod's own containers can have that role.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rustix::process::DumpableBehavior;

use super::shim::SHIM_COMMAND;
use super::{BindMount, ContainerSpec, Resources, RuntimeOptions, Seccomp, Security, UserSpec};
use crate::image::PreparedImage;

/// The argument after [`SHIM_COMMAND`] that runs the pause process.
pub(super) const PAUSE: &str = "pause";

/// The path of this executable in the pause container.
const PROGRAM_PATH: &str = "/pause";

/// An arbitrary unprivileged uid and gid.
const PAUSE_UID: u32 = 65_535;

/// Makes the OOM killer choose the Pod's other processes first.
const PAUSE_OOM_SCORE_ADJ: i32 = -998;

/// Returns the spec of a pause container, whose only file is this executable. It joins the Pod's network namespace,
/// because the other containers can inspect it through `/proc`.
pub fn pause_container(
    options: &RuntimeOptions,
    pod_uid: String,
    network_namespace: Option<PathBuf>,
    log_path: PathBuf,
) -> ContainerSpec {
    let mut command = vec![PROGRAM_PATH.to_owned()];
    command.extend(options.shim_arguments.iter().cloned());
    command.extend([SHIM_COMMAND.to_owned(), PAUSE.to_owned()]);
    let program_mount = BindMount {
        // Resolve the path: /proc/self/exe refers to a mount that the new mount namespace does not contain.
        source: options.shim.canonicalize().unwrap_or_else(|_| options.shim.clone()),
        sub_path: PathBuf::new(),
        target: Path::new(PROGRAM_PATH).to_owned(),
        read_only: true,
    };
    ContainerSpec {
        pod_uid,
        name: PAUSE.to_owned(),
        attempt: 0,
        image: PreparedImage::default(),
        command,
        args: Vec::new(),
        env: Vec::new(),
        working_dir: None,
        user: UserSpec { uid: Some(PAUSE_UID), gid: Some(PAUSE_UID), supplemental_groups: Vec::new(), non_root: true },
        hostname: PAUSE.to_owned(),
        network_namespace,
        ipc_namespace: None,
        pid_namespace: None,
        mounts: vec![program_mount],
        resources: Resources { oom_score_adj: Some(PAUSE_OOM_SCORE_ADJ), ..Resources::default() },
        security: Security {
            drop_capabilities: vec!["ALL".to_owned()],
            no_new_privileges: true,
            seccomp: Seccomp::RuntimeDefault,
            ..Security::default()
        },
        read_only_root: true,
        tty: false,
        stdin: false,
        stdin_once: false,
        log_path,
        sysctls: BTreeMap::new(),
    }
}

/// Sleeps forever, while the kernel reaps the namespace's orphaned processes.
pub(super) fn run_pause_process() -> ! {
    // Prevent the other containers from tracing this process.
    let _ = rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable);
    os_linux::child::reap_automatically();
    loop {
        std::thread::park();
    }
}
