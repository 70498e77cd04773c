//! The startup configuration that Idunn passes to a process: identity records, keys and a listening address.
//!
//! Idunn, the deployment daemon, writes the records before it starts a service, and the service loads them through the
//! environment variables below. The service signs its health reports with two keys: its long-lived key and the instance
//! key, which is unique to this process. A *routed* service receives traffic through Idunn's proxy. The *write lease*
//! names the one process that may write the service's data.
//!
//! Names and messages use the protocol's terms: the *activation* is the process's certificate, the *activation key* is
//! the instance key, an *incarnation* is a release with its configuration, and *presence* refers to health reports.

use crate::records::{InstanceCertificate, ProcessSpec};
use crate::signing::{KeyFileError, Role, SigningKey};
use cultcache::{File, Options, Record};
use std::io::{self, Read, Seek};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Environment variable with the directory of the [`IdentityBundle`].
pub const IDENTITY_BUNDLE_ENV: &str = "GAMECULT_IDUNN_RUNTIME_BUNDLE";
/// Environment variable with the listening address (`<IP>:<port>`) of a routed service.
pub const LISTEN_ADDRESS_ENV: &str = "GAMECULT_IDUNN_CANDIDATE_BIND";
/// Environment variable with the Unix socket path on which a service without a route serves health probes.
pub const PROBE_SOCKET_ENV: &str = "GAMECULT_IDUNN_PRESENCE_SOCKET";
/// Environment variable with the path of the write lease record.
pub const WRITE_LEASE_ENV: &str = "GAMECULT_IDUNN_PROCESS_WRITE_LEASE";
/// Environment variable with the path of this instance's 32-byte key seed. If it is unset, the seed is read from an
/// inherited descriptor with the same name, in lower case with hyphens.
pub const INSTANCE_KEY_ENV: &str = "GAMECULT_IDUNN_RUNTIME_ACTIVATION_KEY";
/// Like [`INSTANCE_KEY_ENV`], for the service's long-lived key file.
pub const SERVICE_KEY_ENV: &str = "GAMECULT_RUNTIME_PRESENCE_IDENTITY";
const MAX_SECRET_BYTES: u64 = 4096;

/// The two records that identify a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityBundle {
    /// The release and configuration that the process should run.
    pub spec: ProcessSpec,
    /// The daemon's signed record of this process's ID and public key.
    pub certificate: InstanceCertificate,
}

impl IdentityBundle {
    /// Writes `expected.cc` and `activation.cc` to `directory` with mode 0644. Idempotent.
    ///
    /// # Errors
    /// When they cannot be written.
    pub fn write(&self, directory: &Path) -> Result<(), cultcache::CommitError> {
        write_record(directory, "expected.cc", self.spec.target.as_str(), &self.spec)?;
        write_record(directory, "activation.cc", self.spec.target.as_str(), &self.certificate)
    }

    /// Reads the records from a directory.
    ///
    /// # Errors
    /// When one is missing, damaged, or does not belong to the other.
    pub fn read(directory: &Path) -> Result<Self, StartupConfigError> {
        let spec: ProcessSpec = read_single_record(&directory.join("expected.cc"))?;
        let certificate: InstanceCertificate = read_single_record(&directory.join("activation.cc"))?;
        if certificate.expected != spec.digest() {
            return Err(StartupConfigError::Mismatch("the activation belongs to another incarnation"));
        }
        Ok(Self { spec, certificate })
    }
}

fn write_record<R: Record>(directory: &Path, name: &str, key: &str, record: &R) -> Result<(), cultcache::CommitError> {
    let file = File::new(directory.join(name), Options { mode: 0o644, ..Options::default() });
    let snapshot = file.read()?;
    let mut change = snapshot.change();
    change.put(key, record).expect("a bundle's record can be written");
    file.commit(change).map(drop)
}

fn read_single_record<R: Record>(path: &Path) -> Result<R, StartupConfigError> {
    let snapshot = File::new(path, Options::default()).read()?;
    let listing = snapshot.list::<R>();
    if let Some(unreadable) = listing.unreadable.into_iter().next() {
        return Err(unreadable.into());
    }
    let mut records = listing.records.into_values();
    match (records.next(), records.next()) {
        (Some(record), None) => Ok(record),
        _ => Err(StartupConfigError::NotOne { path: path.to_owned(), schema: R::SCHEMA }),
    }
}

/// The startup configuration of a process managed by Idunn.
#[derive(Debug)]
pub struct StartupConfig {
    /// The identity records.
    pub bundle: IdentityBundle,
    /// The service's long-lived key.
    pub service_key: SigningKey,
    /// This instance's key.
    pub instance_key: SigningKey,
    /// The listening address, if the service has a route.
    pub address: Option<SocketAddr>,
    /// The socket for health probes, if the service has no route.
    pub socket: Option<PathBuf>,
    /// The path of the write lease record, if the service is stateful.
    pub write_lease: Option<PathBuf>,
}

/// An error loading the startup configuration.
#[derive(Debug, thiserror::Error)]
pub enum StartupConfigError {
    /// The process was not started by Idunn.
    #[error("{IDENTITY_BUNDLE_ENV} is not set: this process was not started by Idunn")]
    NotUnderIdunn,
    /// An environment variable has an invalid value.
    #[error("{variable} is {value:?}, but must be {must}")]
    Variable {
        /// Its name.
        variable: &'static str,
        /// Its value.
        value: String,
        /// The expected format.
        must: &'static str,
    },
    /// A file of the bundle cannot be read.
    #[error(transparent)]
    Read(#[from] cultcache::ReadError),
    /// A record of the bundle cannot be read.
    #[error(transparent)]
    Record(#[from] cultcache::Unreadable),
    /// A file of the bundle does not contain exactly one record of the expected type.
    #[error("{path} must have exactly one record {schema}")]
    NotOne {
        /// The file.
        path: PathBuf,
        /// The expected schema.
        schema: &'static str,
    },
    /// A key was not provided.
    #[error("the secret {0} is missing: the variable names no file, and no descriptor was passed")]
    SecretMissing(&'static str),
    /// A key cannot be read.
    #[error("the secret {name} cannot be read")]
    Secret {
        /// Its name.
        name: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// The service's key file is invalid.
    #[error("the secret {SERVICE_KEY_ENV} is not a valid key")]
    Key(#[from] KeyFileError),
    /// The configuration is inconsistent.
    #[error("inconsistent startup configuration: {0}")]
    Mismatch(&'static str),
}

impl StartupConfig {
    /// Loads the configuration from this process's environment.
    ///
    /// # Errors
    /// When something is missing, damaged, or not meant for this process.
    pub fn from_environment() -> Result<Self, StartupConfigError> {
        let directory = std::env::var_os(IDENTITY_BUNDLE_ENV).ok_or(StartupConfigError::NotUnderIdunn)?;
        let bundle = IdentityBundle::read(Path::new(&directory))?;
        let seed = read_secret(INSTANCE_KEY_ENV)?;
        let seed = seed
            .as_slice()
            .try_into()
            .map_err(|_| StartupConfigError::Mismatch("the activation key is not 32 bytes long"))?;
        let identity = read_secret(SERVICE_KEY_ENV)?;
        Self {
            bundle,
            service_key: SigningKey::from_file_bytes(&identity, Role::Service)?,
            instance_key: SigningKey::from_seed(Role::Instance, seed),
            address: address_from_environment()?,
            socket: std::env::var_os(PROBE_SOCKET_ENV).map(PathBuf::from),
            write_lease: std::env::var_os(WRITE_LEASE_ENV).map(PathBuf::from),
        }
        .validated()
    }

    /// Checks consistency early, which gives a clearer error than a failed health probe later.
    pub(crate) fn validated(self) -> Result<Self, StartupConfigError> {
        let (spec, certificate) = (&self.bundle.spec, &self.bundle.certificate);
        let problem = if self.instance_key.id() != certificate.signer {
            "the activation key belongs to another instance"
        } else if self.service_key.id() != spec.signer {
            "the service's key is not the one that the operator bound"
        } else if spec.route.is_some() != self.address.is_some() {
            "a listening address must be set exactly when the service has a route"
        } else if spec.route.is_none() != self.socket.is_some() {
            "a presence socket must be set exactly when the service has no route"
        } else if spec.needs_write_lease != self.write_lease.is_some() {
            "a write lease path must be set exactly when the service writes state"
        } else {
            return Ok(self);
        };
        Err(StartupConfigError::Mismatch(problem))
    }
}

fn address_from_environment() -> Result<Option<SocketAddr>, StartupConfigError> {
    let Some(value) = std::env::var_os(LISTEN_ADDRESS_ENV) else { return Ok(None) };
    let value = value.to_string_lossy().into_owned();
    match value.parse() {
        Ok(address) => Ok(Some(address)),
        Err(_) => Err(StartupConfigError::Variable { variable: LISTEN_ADDRESS_ENV, value, must: "<IP>:<port>" }),
    }
}

/// Reads a secret from the file named by the environment variable, or else from an inherited descriptor.
fn read_secret(name: &'static str) -> Result<Vec<u8>, StartupConfigError> {
    let read = || {
        let mut file = match std::env::var_os(name) {
            Some(path) => std::fs::File::open(path)?,
            None => match os_linux::listen_fds::descriptor(&name.to_ascii_lowercase().replace('_', "-"))? {
                Some(descriptor) => descriptor.into(),
                None => return Ok(None),
            },
        };
        // An inherited descriptor shares its offset with earlier readers.
        file.rewind()?;
        let mut bytes = Vec::new();
        file.take(MAX_SECRET_BYTES).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    };
    let secret = read().map_err(|source| StartupConfigError::Secret { name, source })?;
    secret.ok_or(StartupConfigError::SecretMissing(name))
}
