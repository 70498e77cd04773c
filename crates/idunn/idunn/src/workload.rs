//! The workload seam: starts, observes and stops the processes of services, one per instance.
//!
//! Every call is idempotent by the instance's id, and none waits for a service: `stop` asks, and the caller asks again
//! until [`Workload::observe`] shows the end. An error means that the answer is unknown, never that a process is gone.
//! A driver keeps no state in memory that it could not find again: what runs outlives the daemon and is adopted.

pub mod conformance;
mod facts;
pub mod process;
#[cfg(feature = "systemd")]
pub mod systemd;
mod users;

pub use crate::cgroup::Limits;

use idunn_runtime::{Digest, Name};
use os_linux::process::ProcessId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
pub(crate) use users::DYNAMIC as DYNAMIC_USERS;

/// Names the directory in which a service finds its credentials, as systemd's services do.
pub const CREDENTIALS_DIRECTORY: &str = "CREDENTIALS_DIRECTORY";

/// Names the address at which a candidate has to listen.
pub const CANDIDATE_BIND: &str = "GAMECULT_IDUNN_CANDIDATE_BIND";

/// Where programs are looked for unless a launch says else, as systemd has it.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";

/// Runs instances of services. An instance's id names one process for ever: it starts at most once.
pub trait Workload: Send + Sync {
    /// What this host lacks of the walls around a service, one sentence each; empty when nothing.
    ///
    /// # Errors
    /// When no service can run here, with what to do.
    fn check(&self) -> Result<Vec<String>, Error>;

    /// Starts an instance. One that was started before, whatever became of it, is left as it is.
    ///
    /// # Errors
    /// [`Error::Refused`] when it cannot start as described, however often it is tried.
    fn start(&self, launch: &Launch) -> Result<(), Error>;

    /// Like [`Workload::start`], with options.
    ///
    /// # Errors
    /// As [`Workload::start`]. The default implementation refuses every option.
    fn start_with(&self, launch: &Launch, options: &StartOptions) -> Result<(), Error> {
        if *options != StartOptions::default() {
            return Err(Error::Refused("this driver supports neither `enforce_lease` nor `open_files`".to_owned()));
        }
        self.start(launch)
    }

    /// What the kernel says about an instance.
    ///
    /// # Errors
    /// When it cannot be told now.
    fn observe(&self, instance: &Digest) -> Result<Observed, Error>;

    /// Asks an instance to end, and ends it by force when `grace` has passed since it was asked first.
    /// Ask again until it has ended.
    ///
    /// # Errors
    /// When it cannot be asked now.
    fn stop(&self, instance: &Digest, grace: Duration) -> Result<(), Error>;

    /// Every instance that was started and not removed, whether it runs or not.
    ///
    /// # Errors
    /// When it cannot be told now.
    fn instances(&self) -> Result<Vec<Digest>, Error>;

    /// Removes what is left of an instance that has ended, its output too.
    ///
    /// # Errors
    /// [`Error::Running`] when it has not ended.
    fn remove(&self, instance: &Digest) -> Result<(), Error>;

    /// The last output of an instance, at most so many bytes.
    ///
    /// # Errors
    /// When it cannot be read now.
    fn logs(&self, instance: &Digest, most_bytes: usize) -> Result<Vec<u8>, Error>;
}

/// The default soft limit on open files.
const OPEN_FILES: u64 = 65_536;

/// Optional settings of a start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartOptions {
    /// The soft and hard limit on open files.
    pub open_files: Option<u64>,
    /// An entry of [`Launch::read_only`] that must be a mount of its own, so that it can be made writable later.
    pub remountable: Option<PathBuf>,
}

/// One process to start, with all that it may do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Launch {
    /// Names the process for ever.
    pub instance: Digest,
    /// The service that it is an instance of.
    pub target: Name,
    /// Program, by its absolute path.
    pub executable: PathBuf,
    /// What the program must hold.
    pub executable_digest: Digest,
    /// Its arguments, without its own name.
    pub arguments: Vec<String>,
    /// Its whole environment but for what the driver adds. Everybody on the host may read it.
    pub environment: BTreeMap<String, String>,
    /// Secrets, by name. The service finds each in a file of that name in [`CREDENTIALS_DIRECTORY`], and if a variable can
    /// have the name, the file's path in it. No other user can read them; they are never written with a launch.
    #[serde(skip)]
    pub credentials: BTreeMap<String, Secret>,
    /// Address to listen at, told as [`CANDIDATE_BIND`].
    pub listen: Option<SocketAddr>,
    /// Directory that it starts in; it must be among the paths that it sees.
    pub working_directory: PathBuf,
    /// User on the host, or a user of its own that nobody else is.
    pub user: Option<String>,
    /// Group on the host, such as the one that owns the service's state.
    pub group: Option<String>,
    /// Paths that it sees, also where the like is hidden from it, such as in `/run`.
    pub read_only: Vec<PathBuf>,
    /// Paths that it may write.
    pub read_write: Vec<PathBuf>,
    /// Devices that it may use beside `/dev/null` and its like.
    pub devices: Vec<PathBuf>,
    /// What it may reach.
    pub network: Network,
    /// What it may use up.
    pub limits: Limits,
}

impl Launch {
    /// The whole environment of the service, given where it will find its credentials.
    fn variables(&self, credentials: &Path) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::from([("PATH".to_owned(), DEFAULT_PATH.to_owned())]);
        variables.extend(self.environment.clone());
        variables.extend(self.listen.map(|address| (CANDIDATE_BIND.to_owned(), address.to_string())));
        if !self.credentials.is_empty() {
            variables.insert(CREDENTIALS_DIRECTORY.to_owned(), credentials.display().to_string());
        }
        let named = self.credentials.keys().filter(|name| is_variable(name));
        variables.extend(named.map(|name| (name.clone(), credentials.join(name).display().to_string())));
        variables
    }

    /// Refuses what no driver could start, so that all refuse the same.
    fn check(&self) -> Result<(), Error> {
        let refuse = |what: String| Err(Error::Refused(format!("{} cannot start: {what}", self.target)));
        let paths = self.read_only.iter().chain(&self.read_write).chain(&self.devices);
        for path in paths.chain([&self.executable, &self.working_directory]) {
            if !path.is_absolute() {
                return refuse(format!("the path {} is not absolute", path.display()));
            }
            if !path.exists() {
                return refuse(format!("{} does not exist", path.display()));
            }
        }
        if let Some(name) = self.environment.keys().find(|name| !is_variable(name)) {
            return refuse(format!("{name:?} is no name of a variable (letters, digits and `_`)"));
        }
        if let Some(name) = self.credentials.keys().find(|name| !is_file_name(name)) {
            return refuse(format!("{name:?} is no name of a credential (letters, digits, `_`, `-` and `.`)"));
        }
        if self.arguments.iter().chain(self.environment.values()).any(|text| text.contains('\0')) {
            return refuse("an argument or a variable has a NUL character".to_owned());
        }
        Ok(())
    }
}

const MOST_NAME: usize = 128;

fn is_variable(name: &str) -> bool {
    is_file_name(name) && !name.contains(['-', '.']) && !name.starts_with(|first: char| first.is_ascii_digit())
}

fn is_file_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    !name.is_empty() && name.len() <= MOST_NAME && !name.starts_with('.') && name.bytes().all(plain)
}

/// What a service may reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// The host's network.
    Host,
    /// Itself only.
    None,
}

/// Bytes that are shown to nobody.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Keeps some bytes.
    #[must_use]
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({} bytes)", self.0.len())
    }
}

/// What is known of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// It was never started, or is removed.
    Absent,
    /// It runs.
    Running(Process),
    /// It has ended, and so has every process that it made.
    Exited(Ending),
    /// The host was started anew since.
    LostToReboot,
}

/// A process by what the kernel says of it, which together names it for ever.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Process id and time of its start.
    pub id: ProcessId,
    /// The boot of the host that these belong to.
    pub boot_id: String,
    /// What its program holds; of a script, its interpreter's.
    pub executable: Digest,
    /// Its user.
    pub uid: u32,
}

/// How an instance ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// With this exit code.
    Code(i32),
    /// By this signal.
    Signal(i32),
    /// Nobody saw it, because what kept it was killed too.
    Unseen,
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with code {code}"),
            Self::Signal(signal) => write!(f, "was ended by signal {signal}"),
            Self::Unseen => f.write_str("was killed together with its keeper"),
        }
    }
}

/// Why a driver did not do or tell something.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It will never work as it was asked for.
    #[error("{0}")]
    Refused(String),
    /// The instance runs, which forbids what was asked for.
    #[error("instance {0} still runs; stop it first")]
    Running(Digest),
    /// It is not known yet; ask again.
    #[error("instance {0} {1}; ask again")]
    Unsettled(Digest, &'static str),
    /// The system failed, and may not fail next time.
    #[error("cannot {action}")]
    System {
        /// What was tried, to what.
        action: String,
        /// What the system said.
        source: io::Error,
    },
}

/// Adds what was tried to an error of the system.
trait Tried<T> {
    fn tried(self, action: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Tried<T> for Result<T, E> {
    fn tried(self, action: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|source| Error::System { action: action(), source: source.into() })
    }
}
