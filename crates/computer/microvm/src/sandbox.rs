//! Selects the strongest confinement that this host permits for QEMU processes.

pub(crate) mod cgroup;

use crate::qemu;
use os_linux::jail::{self, Confinement, Jail, Network, User};
use os_linux::process::DetachedOptions;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

/// The start of a uid range that neither systemd nor the default `/etc/subuid` allocation uses.
pub(crate) const FIRST_UID: u32 = 0x7000_0000;
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Programs, libraries and firmware. Paths that the host lacks are skipped.
const SYSTEM_PATHS: [&str; 7] =
    ["/usr", "/bin", "/lib", "/lib64", "/nix/store", "/etc/alternatives", "/etc/ld.so.cache"];

/// How QEMU processes are confined, in addition to QEMU's seccomp filter and the egress filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConfinementMode {
    /// Each process has its own uid and namespaces.
    DedicatedUid,
    /// Each process has its own namespaces, and the uid of the control plane.
    UserNamespace,
    /// The kernel denies namespaces, for this reason.
    Unconfined(String),
}

/// Determines the mode once, by starting a confined process. A transient error never selects a weaker mode.
pub(crate) fn confinement_mode() -> io::Result<&'static ConfinementMode> {
    static MODE: OnceLock<ConfinementMode> = OnceLock::new();
    if let Some(mode) = MODE.get() {
        return Ok(mode);
    }
    let is_not_permitted = |error: &io::Error| {
        use ErrorKind::{InvalidInput, PermissionDenied, StorageFull, Unsupported};
        // ENOSPC is the result of `user.max_user_namespaces=0`.
        matches!(error.kind(), PermissionDenied | InvalidInput | StorageFull | Unsupported)
    };
    let mut last_error = String::new();
    for (user, mode) in [
        (User::Unique { base: FIRST_UID }, ConfinementMode::DedicatedUid),
        (User::Namespaced, ConfinementMode::UserNamespace),
    ] {
        match probe_confinement(user) {
            Ok(()) => return Ok(MODE.get_or_init(|| mode)),
            Err(error) if is_not_permitted(&error) => last_error = error.to_string(),
            Err(error) => return Err(error),
        }
    }
    tracing::warn!(
        error = last_error,
        "cannot create namespaces, so QEMU can access this user's files; see check-host"
    );
    Ok(MODE.get_or_init(|| ConfinementMode::Unconfined(last_error)))
}

fn probe_confinement(user: User) -> io::Result<()> {
    let mut command = Command::new("/bin/sh");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let confinement = Confinement { jail: Some(system_jail(user, Network::Empty)?), ..Confinement::default() };
    let process = jail::spawn(command, DetachedOptions { max_file_bytes: 0 }, confinement)?;
    process.wait_ended(PROBE_TIMEOUT)?;
    let _ = process.reap();
    Ok(())
}

fn system_jail(user: User, network: Network) -> io::Result<Jail> {
    let mut jail = Jail::new(user, network);
    SYSTEM_PATHS.iter().map(Path::new).filter(|path| path.exists()).try_for_each(|path| jail.bind(path))?;
    ["/dev/null", "/dev/urandom"].iter().try_for_each(|device| jail.device(Path::new(device)))?;
    Ok(jail)
}

/// A jail in which QEMU can run, or `None` if this host permits none.
pub(crate) fn qemu_jail(program: &Path, network: Network) -> io::Result<Option<Jail>> {
    let user = match confinement_mode()? {
        ConfinementMode::DedicatedUid => User::Unique { base: FIRST_UID },
        ConfinementMode::UserNamespace => User::Namespaced,
        ConfinementMode::Unconfined(_) => return Ok(None),
    };
    let mut jail = system_jail(user, network)?;
    let program = qemu::resolve_program(program);
    jail.bind(&program)?;
    if let Some(prefix) = program.parent().filter(|parent| parent.ends_with("bin")).and_then(Path::parent) {
        let support_dirs = [prefix.join("lib"), prefix.join("share/qemu")];
        support_dirs.iter().filter(|path| path.exists()).try_for_each(|path| jail.bind(path))?;
    }
    Ok(Some(jail))
}
