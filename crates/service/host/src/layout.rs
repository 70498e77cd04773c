//! The names and paths of an installation.

use crate::error::Result;
use crate::service_id::ServiceId;
use runtime::IoContext;
use std::path::{Path, PathBuf};

/// The file name of the executable, and the name of this product's directories.
pub(crate) const PROGRAM: &str = "socialweb-computer";

/// The parent of each service's program directory.
pub(crate) fn programs_dir(root: &Path) -> PathBuf {
    root.join("opt").join(PROGRAM)
}

/// The paths of one service. Its methods install, upgrade and remove the service.
#[derive(Clone, Debug)]
pub struct ServiceLayout {
    /// The absolute directory that stands for `/`.
    pub root: PathBuf,
    /// The service.
    pub id: ServiceId,
}

impl ServiceLayout {
    /// Returns the paths of a service below the absolute directory `root`.
    pub fn new(root: impl Into<PathBuf>, id: impl Into<ServiceId>) -> Self {
        Self { root: root.into(), id: id.into() }
    }

    /// Lists the services whose installation has begun, in the order of their IDs.
    pub fn list(root: &Path) -> Result<Vec<Self>> {
        let directory = programs_dir(root);
        let entries =
            durable_files::ignore_not_found(std::fs::read_dir(&directory)).path_context("read", &directory)?;
        let mut ids = Vec::new();
        for entry in entries.into_iter().flatten() {
            let label = entry.path_context("read", &directory)?.file_name();
            ids.extend(ServiceId::from_label(&label.to_string_lossy()));
        }
        ids.sort();
        Ok(ids.into_iter().map(|id| Self::new(root, id)).collect())
    }

    /// Whether this is the host's real root directory. Only then are accounts and systemd units created.
    pub(crate) fn is_system(&self) -> bool {
        self.root == Path::new("/")
    }

    fn below(&self, directory: &str) -> PathBuf {
        self.root.join(directory).join(PROGRAM).join(self.id.label())
    }

    /// The TOML configuration file.
    pub fn config_file(&self) -> PathBuf {
        self.below("etc").with_extension("toml")
    }

    /// The directory of the releases and the installation's record.
    pub(crate) fn program_dir(&self) -> PathBuf {
        programs_dir(&self.root).join(self.id.label())
    }

    pub(crate) fn record_file(&self) -> PathBuf {
        self.program_dir().join("installation.json")
    }

    /// The file with the number of a named bidder's range of uids.
    pub(crate) fn uid_range_file(&self) -> PathBuf {
        self.program_dir().join("uid-range")
    }

    pub(crate) fn releases_dir(&self) -> PathBuf {
        self.program_dir().join("releases")
    }

    /// The symbolic link to the release that the service manager starts.
    pub(crate) fn current_link(&self) -> PathBuf {
        self.program_dir().join("current")
    }

    /// The state directory of a service that is installed without `--state`.
    pub fn default_state_dir(&self) -> PathBuf {
        self.below("var/lib")
    }

    pub(crate) fn default_cache_dir(&self) -> PathBuf {
        self.below("var/cache")
    }

    /// The directory of the supervisor's log.
    pub(crate) fn log_dir(&self) -> PathBuf {
        self.below("var/log")
    }

    /// The directory of the supervisor's control socket.
    pub(crate) fn runtime_dir(&self) -> PathBuf {
        self.below("run")
    }

    pub(crate) fn unit_name(&self) -> String {
        format!("{PROGRAM}-{}.service", self.id.label())
    }

    pub(crate) fn unit_file(&self, unit: &str) -> PathBuf {
        self.root.join("etc/systemd/system").join(unit)
    }

    /// The link that starts the unit at boot.
    pub(crate) fn unit_link(&self) -> PathBuf {
        self.root.join("etc/systemd/system/multi-user.target.wants").join(self.unit_name())
    }
}
