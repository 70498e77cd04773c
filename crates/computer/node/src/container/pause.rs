//! Process 1 of Pods whose containers see each other's processes. It does nothing but stay: a PID namespace ends with its
//! process 1, and none of the Pod's containers may end the others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rustix::process::DumpableBehavior;

use super::shim::SHIM_COMMAND;
use super::{BindMount, ContainerSpec, Resources, RuntimeOptions, Seccomp, Security, UserSpec};
use crate::image::PreparedImage;

/// Argument of the program after [`SHIM_COMMAND`] when it is to be that process.
pub(super) const PAUSE: &str = "pause";

/// Where the program is in its container.
const PROGRAM: &str = "/pause";

/// Whoever that is; it has no privilege.
const USER: u32 = 65_535;

/// The kernel ends everything else before it when memory is short.
const LAST_TO_END: i32 = -998;

/// The container of that process, which has no file but the program. It has the network of the Pod, as the others may look
/// into it.
pub fn pause_container(
    options: &RuntimeOptions,
    pod_uid: String,
    network_namespace: Option<PathBuf>,
    log_path: PathBuf,
) -> ContainerSpec {
    let mut command = vec![PROGRAM.to_owned()];
    command.extend(options.shim_arguments.iter().cloned());
    command.extend([SHIM_COMMAND.to_owned(), PAUSE.to_owned()]);
    let program = BindMount {
        // By its name: another mount namespace has no part of a mount that this process runs from.
        source: options.shim.canonicalize().unwrap_or_else(|_| options.shim.clone()),
        sub_path: PathBuf::new(),
        target: Path::new(PROGRAM).to_owned(),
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
        user: UserSpec { uid: Some(USER), gid: Some(USER), supplemental_groups: Vec::new(), non_root: true },
        hostname: PAUSE.to_owned(),
        network_namespace,
        ipc_namespace: None,
        pid_namespace: None,
        mounts: vec![program],
        resources: Resources { oom_score_adj: Some(LAST_TO_END), ..Resources::default() },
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

/// Stays, and has the kernel forget what ends in the namespace and is nobody else's child.
pub(super) fn pause() -> ! {
    // The rest of the Pod has nothing to look for in it.
    let _ = rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable);
    os_linux::child::forget();
    loop {
        std::thread::park();
    }
}
