//! The uids and the cgroup that a service manager has set aside for the VMs of this process.

use std::path::PathBuf;
use std::sync::OnceLock;

static CURRENT: OnceLock<Delegation> = OnceLock::new();

/// The resources with which a process other than root gives each VM its own uid and cgroup. A resource that is missing,
/// or that belongs to another account, is ignored.
#[derive(Clone, Debug, Default)]
pub struct Delegation {
    /// The file on which a user namespace with a range of uids is mounted.
    pub user_namespace: Option<PathBuf>,
    /// The directory of a delegated cgroup of version 2. It must be a sibling of this process's cgroup.
    pub cgroup: Option<PathBuf>,
}

impl Delegation {
    /// Uses these resources for all VMs of this process. Only the first call has an effect, and it must precede
    /// [`Confinement::probe`](crate::Confinement::probe).
    pub fn apply(self) {
        let _ = CURRENT.set(self);
    }

    pub(super) fn current() -> &'static Self {
        static NONE: Delegation = Delegation { user_namespace: None, cgroup: None };
        CURRENT.get().unwrap_or(&NONE)
    }
}
