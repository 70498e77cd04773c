//! The names and paths of an installation.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};

/// The file name of the executable, and the name of this product's directories.
pub(crate) const PROGRAM: &str = "socialweb-computer";

/// The server that an installation runs. A host can have one of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The control plane, `serve`
    Gateway,
    /// The server that rents out this host, `bidder run`
    Bidder,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 2] = [Self::Gateway, Self::Bidder];

    /// The system account that `service install` creates.
    pub(crate) fn default_user(self) -> String {
        format!("socialweb-{self}")
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gateway => "gateway",
            Self::Bidder => "bidder",
        })
    }
}

/// The paths of one role's installation.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The absolute directory that stands for `/`.
    pub root: PathBuf,
    /// The server.
    pub role: Role,
}

impl Layout {
    /// Whether this is the host's real root directory. Only then are accounts and systemd units created.
    pub(crate) fn is_system(&self) -> bool {
        self.root == Path::new("/")
    }

    fn below(&self, directory: &str) -> PathBuf {
        self.root.join(directory).join(PROGRAM).join(self.role.to_string())
    }

    /// The TOML configuration file.
    #[must_use]
    pub fn config_file(&self) -> PathBuf {
        self.below("etc").with_extension("toml")
    }

    /// The directory of the releases and the installation's record.
    pub(crate) fn program_dir(&self) -> PathBuf {
        self.below("opt")
    }

    pub(crate) fn record_file(&self) -> PathBuf {
        self.program_dir().join("installation.json")
    }

    pub(crate) fn releases_dir(&self) -> PathBuf {
        self.program_dir().join("releases")
    }

    /// The symbolic link to the release that the service manager starts.
    pub(crate) fn current_link(&self) -> PathBuf {
        self.program_dir().join("current")
    }

    pub(crate) fn default_state_dir(&self) -> PathBuf {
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
        format!("{PROGRAM}-{}.service", self.role)
    }

    pub(crate) fn unit_file(&self, unit: &str) -> PathBuf {
        self.root.join("etc/systemd/system").join(unit)
    }

    /// The link that starts the unit at boot.
    pub(crate) fn unit_link(&self) -> PathBuf {
        self.root.join("etc/systemd/system/multi-user.target.wants").join(self.unit_name())
    }
}
