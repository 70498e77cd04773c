//! Selects the strongest confinement that this host permits for QEMU processes.

pub(crate) mod cgroup;
mod restriction;

pub(crate) use restriction::Restriction;

use crate::qemu;
use os_linux::jail::{self, Jail, Network, User};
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
#[non_exhaustive]
pub enum Confinement {
    /// Each process has its own uid and namespaces.
    DedicatedUid,
    /// Each process has its own namespaces, and the uid of the control plane.
    UserNamespace,
    /// The kernel denies namespaces, so each process can access the files of the control plane.
    Unconfined {
        /// The kernel's error, and the responsible setting if it is known.
        cause: String,
        /// How to permit user namespaces.
        fix: &'static str,
    },
}

impl Confinement {
    /// Returns the confinement of all VMs that this process starts. The first call starts a confined process, and
    /// blocks until it ends.
    ///
    /// # Errors
    /// When that fails for a reason that may be transient, which never selects a weaker confinement.
    pub fn probe() -> io::Result<&'static Self> {
        static STRONGEST: OnceLock<Confinement> = OnceLock::new();
        if let Some(confinement) = STRONGEST.get() {
            return Ok(confinement);
        }
        let is_not_permitted = |error: &io::Error| {
            use ErrorKind::{InvalidInput, PermissionDenied, StorageFull, Unsupported};
            // ENOSPC is the result of `user.max_user_namespaces=0`.
            matches!(error.kind(), PermissionDenied | InvalidInput | StorageFull | Unsupported)
        };
        let mut last_error = String::new();
        for (user, confinement) in
            [(User::Unique { base: FIRST_UID }, Self::DedicatedUid), (User::Namespaced, Self::UserNamespace)]
        {
            match probe_confinement(user) {
                Ok(()) => return Ok(STRONGEST.get_or_init(|| confinement)),
                Err(error) if is_not_permitted(&error) => last_error = error.to_string(),
                Err(error) => return Err(error),
            }
        }
        let (cause, fix) = match Restriction::find() {
            Some(restriction) => (format!("the sysctl {restriction} denies user namespaces"), restriction.fix),
            None => (
                format!("the kernel denies user namespaces: {last_error}"),
                "permit user namespaces in the container or the service that runs the server",
            ),
        };
        tracing::warn!(cause, "cannot create namespaces, so QEMU can access this user's files; see `host check`");
        Ok(STRONGEST.get_or_init(|| Self::Unconfined { cause, fix }))
    }

    /// The name in JSON output: `dedicated-uid`, `user-namespace` or `none`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::DedicatedUid => "dedicated-uid",
            Self::UserNamespace => "user-namespace",
            Self::Unconfined { .. } => "none",
        }
    }
}

fn probe_confinement(user: User) -> io::Result<()> {
    let mut command = Command::new("/bin/sh");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let confinement = jail::Confinement { jail: Some(system_jail(user, Network::Empty)?), ..Default::default() };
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
    let user = match Confinement::probe()? {
        Confinement::DedicatedUid => User::Unique { base: FIRST_UID },
        Confinement::UserNamespace => User::Namespaced,
        Confinement::Unconfined { .. } => return Ok(None),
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
