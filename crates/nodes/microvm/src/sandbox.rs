//! Selects the strongest confinement that this host permits for QEMU processes.

pub(crate) mod cgroup;
mod delegation;
mod restriction;

pub use delegation::Delegation;
pub(crate) use restriction::Restriction;

use crate::qemu;
use os_linux::jail::{self, Jail, Network, User};
use os_linux::namespace::{self, Namespace};
use os_linux::process::DetachedOptions;
use os_linux::user_namespace;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixDatagram;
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
        Ok(&Sandbox::strongest()?.confinement)
    }

    /// The name in JSON output: `dedicated-uid`, `user-namespace` or `none`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::DedicatedUid => "dedicated-uid",
            Self::UserNamespace => "user-namespace",
            Self::Unconfined { .. } => "none",
        }
    }
}

/// A confinement, and the means to apply it.
struct Sandbox {
    confinement: Confinement,
    /// The namespace whose uids the processes get, if this process is not root.
    user_namespace: Option<File>,
}

impl Sandbox {
    fn strongest() -> io::Result<&'static Self> {
        static STRONGEST: OnceLock<Sandbox> = OnceLock::new();
        if let Some(sandbox) = STRONGEST.get() {
            return Ok(sandbox);
        }
        let is_not_permitted = |error: &io::Error| {
            use ErrorKind::{InvalidInput, PermissionDenied, StorageFull, Unsupported};
            // ENOSPC is the result of `user.max_user_namespaces=0`.
            matches!(error.kind(), PermissionDenied | InvalidInput | StorageFull | Unsupported)
        };
        let mut candidates = vec![Self { confinement: Confinement::DedicatedUid, user_namespace: None }];
        if let Some(path) = &Delegation::current().user_namespace
            && let Some(namespace) = user_namespace::open(path)?
        {
            candidates.push(Self { confinement: Confinement::DedicatedUid, user_namespace: Some(namespace) });
        }
        candidates.push(Self { confinement: Confinement::UserNamespace, user_namespace: None });
        let mut last_error = String::new();
        for sandbox in candidates {
            match sandbox.start_test_process() {
                Ok(()) => return Ok(STRONGEST.get_or_init(|| sandbox)),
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
        Ok(STRONGEST.get_or_init(|| Self { confinement: Confinement::Unconfined { cause, fix }, user_namespace: None }))
    }

    fn start_test_process(&self) -> io::Result<()> {
        let mut command = Command::new("/bin/sh");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let confinement = jail::Confinement { jail: self.system_jail(Network::Empty)?, ..Default::default() };
        let process = jail::spawn(command, DetachedOptions { max_file_bytes: 0 }, confinement)?;
        process.wait_ended(PROBE_TIMEOUT)?;
        let _ = process.reap();
        Ok(())
    }

    /// A jail with the host's programs and libraries, or `None` without confinement.
    fn system_jail(&self, network: Network) -> io::Result<Option<Jail>> {
        let user = match self.confinement {
            Confinement::DedicatedUid if self.user_namespace.is_some() => {
                User::Unique { base: user_namespace::FIRST_INNER_ID }
            }
            Confinement::DedicatedUid => User::Unique { base: FIRST_UID },
            Confinement::UserNamespace => User::Namespaced,
            Confinement::Unconfined { .. } => return Ok(None),
        };
        let mut jail = Jail::new(user, network);
        if let Some(namespace) = &self.user_namespace {
            jail.join_user_namespace(namespace.try_clone()?.into());
        }
        SYSTEM_PATHS.iter().map(Path::new).filter(|path| path.exists()).try_for_each(|path| jail.bind(path))?;
        ["/dev/null", "/dev/urandom"].iter().try_for_each(|device| jail.device(Path::new(device)))?;
        Ok(Some(jail))
    }
}

/// Creates a socket pair for a confined process, if possible in an empty network namespace. A datagram socket can address
/// the abstract sockets of the namespace in which it was created.
pub(crate) fn datagram_pair() -> io::Result<(UnixDatagram, UnixDatagram)> {
    let sandbox = Sandbox::strongest()?;
    match (&sandbox.confinement, &sandbox.user_namespace) {
        (_, Some(namespace)) => user_namespace::isolated_datagram_pair(namespace),
        (Confinement::DedicatedUid, None) => namespace::within_new(Namespace::Network, UnixDatagram::pair),
        (Confinement::UserNamespace | Confinement::Unconfined { .. }, None) => UnixDatagram::pair(),
    }
}

/// A jail in which QEMU can run, or `None` if this host permits none.
pub(crate) fn qemu_jail(program: &Path, network: Network) -> io::Result<Option<Jail>> {
    let Some(mut jail) = Sandbox::strongest()?.system_jail(network)? else { return Ok(None) };
    let program = qemu::resolve_program(program);
    jail.bind(&program)?;
    if let Some(prefix) = program.parent().filter(|parent| parent.ends_with("bin")).and_then(Path::parent) {
        let support_dirs = [prefix.join("lib"), prefix.join("share/qemu")];
        support_dirs.iter().filter(|path| path.exists()).try_for_each(|path| jail.bind(path))?;
    }
    Ok(Some(jail))
}
