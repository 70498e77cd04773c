//! Workload drivers, which start, observe and stop the processes of services. An *instance* is one start of a service.
//!
//! Every call is idempotent per instance ID, and none waits for a service: the caller repeats `stop` until
//! [`Workload::observe`] reports the exit. An error means that the state is unknown, never that a process has exited.
//! Processes outlive the daemon, so a driver must be able to recover all its state from the host.

pub mod conformance;
pub(crate) mod descriptors;
mod inspector;
pub mod process;
pub(crate) mod providers;
pub(crate) mod scratch;
pub(crate) mod standalone;
pub(crate) mod state_directories;
pub mod supervisor;
#[cfg(feature = "systemd")]
pub mod systemd;
mod users;

pub use crate::system::cgroup::Limits;

use idunn_runtime::{Digest, Name};
use os_linux::process::ProcessId;
use runtime::IoError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
pub(crate) use users::DYNAMIC_USERS;

/// The variable with the directory of a service's credentials, as in systemd.
pub(crate) const CREDENTIALS_DIRECTORY: &str = "CREDENTIALS_DIRECTORY";

/// The variable with the address on which a service must listen.
pub(crate) const LISTEN_ADDRESS_ENV: &str = "GAMECULT_IDUNN_CANDIDATE_BIND";

/// The default `PATH` of services, as in systemd.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";

/// Runs instances of services. Each instance ID is started at most once.
pub trait Workload: Send + Sync {
    /// Returns a warning for each isolation feature that this host lacks.
    ///
    /// # Errors
    /// Fails if the driver cannot run services on this host.
    fn check(&self) -> Result<Vec<String>, Error>;

    /// Starts an instance. Does nothing if it was started before, even if it has exited.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if retrying cannot help.
    fn start(&self, launch: &Launch, options: &StartOptions) -> Result<(), Error>;

    /// Returns the current state of an instance.
    ///
    /// # Errors
    /// Fails if the state is currently unknown.
    fn observe(&self, instance: &Digest) -> Result<Observed, Error>;

    /// Sends SIGTERM, or SIGKILL once `grace` has passed since the first call. Repeat it until the instance has exited.
    fn stop(&self, instance: &Digest, grace: Duration) -> Result<(), Error>;

    /// Lists the instances that were started and not removed, including exited ones.
    fn instances(&self) -> Result<Vec<Digest>, Error>;

    /// Removes the files and output of an exited instance.
    ///
    /// # Errors
    /// Returns [`Error::Running`] if it has not exited.
    fn remove(&self, instance: &Digest) -> Result<(), Error>;

    /// Returns the last `max_bytes` of an instance's output.
    fn logs(&self, instance: &Digest, max_bytes: usize) -> Result<Vec<u8>, Error>;
}

/// The default soft limit on open files.
const DEFAULT_OPEN_FILES_LIMIT: u64 = 65_536;

/// Optional settings of a start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartOptions {
    /// The soft and hard limit on open files.
    pub open_files: Option<u64>,
    /// An entry of [`Launch::read_only`] that must be a mount of its own, so that it can be made writable later.
    pub remountable: Option<PathBuf>,
    /// Read-only directories that are each covered with a private tmpfs. The directory with index N stays readable at
    /// `/tmp/.idunn-original-N`.
    pub scratch: Vec<PathBuf>,
}

/// The command, environment and sandbox of one instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Launch {
    /// The unique ID of the instance.
    pub instance: Digest,
    /// The service that it is an instance of.
    pub target: Name,
    /// The absolute path of the executable.
    pub executable: PathBuf,
    /// The expected digest of the executable.
    pub executable_digest: Digest,
    /// The arguments, without the program name.
    pub arguments: Vec<String>,
    /// The environment, to which the driver adds a few variables. Other users on the host may be able to read it.
    pub environment: BTreeMap<String, String>,
    /// Secrets, by name. Each becomes a private file in [`CREDENTIALS_DIRECTORY`]. If the name is a valid variable
    /// name, that variable holds the file's path. Secrets are never serialized.
    ///
    /// The pair `gamecult-idunn-runtime-activation-key` and `gamecult-runtime-presence-identity` is passed as
    /// descriptors 3 and 4 instead.
    #[serde(skip)]
    pub credentials: BTreeMap<String, Secret>,
    /// The address to listen on, passed as [`LISTEN_ADDRESS_ENV`].
    pub listen: Option<SocketAddr>,
    /// The working directory, which must be visible in the sandbox.
    pub working_directory: PathBuf,
    /// The user to run as. Defaults to a unique dynamic user.
    pub user: Option<String>,
    /// Group on the host, such as the one that owns the service's state.
    pub group: Option<String>,
    /// Paths to expose read-only, even inside hidden directories such as `/run`.
    pub read_only: Vec<PathBuf>,
    /// Paths to expose writable.
    pub read_write: Vec<PathBuf>,
    /// Devices to expose in addition to standard ones such as `/dev/null`.
    pub devices: Vec<PathBuf>,
    /// The network access.
    pub network: Network,
    /// The resource limits.
    pub limits: Limits,
}

impl Launch {
    /// Returns the complete environment, given the credentials directory.
    fn variables(&self, credentials_dir: &Path) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::from([("PATH".to_owned(), DEFAULT_PATH.to_owned())]);
        variables.extend(self.environment.clone());
        variables.extend(self.listen.map(|address| (LISTEN_ADDRESS_ENV.to_owned(), address.to_string())));
        if !self.credentials.is_empty() {
            variables.insert(CREDENTIALS_DIRECTORY.to_owned(), credentials_dir.display().to_string());
        }
        let exported = self.credentials.keys().filter(|name| is_variable_name(name));
        variables.extend(exported.map(|name| (name.clone(), credentials_dir.join(name).display().to_string())));
        variables
    }

    /// Validates the launch. All drivers share these checks.
    fn validate(&self) -> Result<(), Error> {
        let refuse = |description: String| Err(Error::Refused(format!("{} cannot start: {description}", self.target)));
        let paths = self.read_only.iter().chain(&self.read_write).chain(&self.devices);
        for path in paths.chain([&self.executable, &self.working_directory]) {
            if !path.is_absolute() {
                return refuse(format!("the path {} is not absolute", path.display()));
            }
            if !path.exists() {
                return refuse(format!("{} does not exist", path.display()));
            }
        }
        if let Some(name) = self.environment.keys().find(|name| !is_variable_name(name)) {
            return refuse(format!("{name:?} is not a valid variable name (letters, digits and `_`)"));
        }
        if let Some(name) = self.credentials.keys().find(|name| !is_file_name(name)) {
            return refuse(format!("{name:?} is not a valid credential name (letters, digits, `_`, `-` and `.`)"));
        }
        if self.arguments.iter().chain(self.environment.values()).any(|text| text.contains('\0')) {
            return refuse("an argument or a variable has a NUL character".to_owned());
        }
        Ok(())
    }
}

const MAX_NAME_BYTES: usize = 128;

fn is_variable_name(name: &str) -> bool {
    is_file_name(name) && !name.contains(['-', '.']) && !name.starts_with(|first: char| first.is_ascii_digit())
}

fn is_file_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    !name.is_empty() && name.len() <= MAX_NAME_BYTES && !name.starts_with('.') && name.bytes().all(is_allowed)
}

/// The network access of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// The host's network.
    Host,
    /// Only a private loopback interface.
    None,
}

/// Bytes that `Debug` does not print.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Wraps a secret.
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

/// The state of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// It was never started, or is removed.
    Absent,
    /// It is running.
    Running(Process),
    /// It and all its descendants have exited.
    Exited(ProcessExit),
    /// The host has rebooted since it started.
    LostToReboot,
}

/// The identity of a running process, as reported by the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The PID and start time.
    pub id: ProcessId,
    /// The boot ID for which `id` is valid.
    pub boot_id: String,
    /// The digest of the executable, or of the interpreter for a script.
    pub executable: Digest,
    /// The effective UID.
    pub uid: u32,
}

/// The exit status of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessExit {
    /// It exited with this code.
    Code(i32),
    /// It was terminated by this signal.
    Signal(i32),
    /// The status is unknown, because the process that monitored it (its keeper) was killed too.
    #[serde(rename = "unseen")]
    Unknown,
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with code {code}"),
            Self::Signal(signal) => write!(f, "was terminated by signal {signal}"),
            Self::Unknown => f.write_str("was killed together with its keeper"),
        }
    }
}

/// An error from a workload driver.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A permanent error. Retrying the same request cannot succeed.
    #[error("{0}")]
    Refused(String),
    /// The operation is not allowed while the instance is running.
    #[error("instance {0} is still running; stop it first")]
    Running(Digest),
    /// The instance is in transition. The caller should retry.
    #[error("instance {0} {1}; try again")]
    Unsettled(Digest, &'static str),
    /// A system call failed. A retry may succeed.
    #[error("cannot {action}")]
    System {
        /// The operation that failed.
        action: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl From<IoError> for Error {
    fn from(error: IoError) -> Self {
        Self::System { action: error.action, source: error.source }
    }
}
