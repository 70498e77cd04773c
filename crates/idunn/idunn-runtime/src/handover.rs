//! What Idunn hands to a process that it starts: the bundle of records, the keys, and where to listen.

use crate::records::{Activation, Expected};
use crate::signing::{KeyFileError, Role, SigningKey};
use cultcache::{File, Options, Record};
use std::io::{self, Read, Seek};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Variable with the directory of the bundle.
pub const BUNDLE: &str = "GAMECULT_IDUNN_RUNTIME_BUNDLE";
/// Variable with the address, `<IP>:<port>`, at which a service that takes traffic listens.
pub const CANDIDATE_BIND: &str = "GAMECULT_IDUNN_CANDIDATE_BIND";
/// Variable with the path of the socket at which a service answers questions that takes no traffic.
pub const PRESENCE_SOCKET: &str = "GAMECULT_IDUNN_PRESENCE_SOCKET";
/// Variable with the path of the record that says who may write.
pub const WRITE_LEASE: &str = "GAMECULT_IDUNN_PROCESS_WRITE_LEASE";
/// The secret with the key of this start: 32 bytes. It is a variable with the path of a file, or the name of a passed
/// descriptor in lower case with hyphens.
pub const ACTIVATION_KEY: &str = "GAMECULT_IDUNN_RUNTIME_ACTIVATION_KEY";
/// The secret with the service's own key: the bytes of its key file. Handed over as [`ACTIVATION_KEY`].
pub const PRESENCE_IDENTITY: &str = "GAMECULT_RUNTIME_PRESENCE_IDENTITY";
const MOST_SECRET_BYTES: u64 = 4096;

/// The two records that say who a process is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundle {
    /// What was sealed.
    pub expected: Expected,
    /// This start of it.
    pub activation: Activation,
}

impl Bundle {
    /// Writes `expected.cc` and `activation.cc` to a directory, readable for everybody who may enter it. Writing the
    /// same again is a success.
    ///
    /// # Errors
    /// When they cannot be written.
    pub fn write(&self, directory: &Path) -> Result<(), cultcache::CommitError> {
        put(directory, "expected.cc", self.expected.target.as_str(), &self.expected)?;
        put(directory, "activation.cc", self.expected.target.as_str(), &self.activation)
    }

    /// Reads the records from a directory.
    ///
    /// # Errors
    /// When one is missing, damaged, or does not belong to the other.
    pub fn read(directory: &Path) -> Result<Self, HandoverError> {
        let expected: Expected = only(&directory.join("expected.cc"))?;
        let activation: Activation = only(&directory.join("activation.cc"))?;
        if activation.expected != expected.digest() {
            return Err(HandoverError::Mismatch("the activation belongs to another incarnation"));
        }
        Ok(Self { expected, activation })
    }
}

fn put<R: Record>(directory: &Path, name: &str, key: &str, record: &R) -> Result<(), cultcache::CommitError> {
    let file = File::new(directory.join(name), Options { mode: 0o644, ..Options::default() });
    let snapshot = file.read()?;
    let mut change = snapshot.change();
    change.put(key, record).expect("a bundle's record can be written");
    file.commit(change).map(drop)
}

fn only<R: Record>(path: &Path) -> Result<R, HandoverError> {
    let snapshot = File::new(path, Options::default()).read()?;
    let listing = snapshot.list::<R>();
    if let Some(unreadable) = listing.unreadable.into_iter().next() {
        return Err(unreadable.into());
    }
    let mut records = listing.records.into_values();
    match (records.next(), records.next()) {
        (Some(record), None) => Ok(record),
        _ => Err(HandoverError::NotOne { path: path.to_owned(), schema: R::SCHEMA }),
    }
}

/// Everything that a process under Idunn is handed.
#[derive(Debug)]
pub struct Handover {
    /// Who it is.
    pub bundle: Bundle,
    /// The service's own key.
    pub service_key: SigningKey,
    /// The key of this start.
    pub activation_key: SigningKey,
    /// Where to listen, if it takes traffic.
    pub address: Option<SocketAddr>,
    /// Where to answer questions, if it takes none.
    pub socket: Option<PathBuf>,
    /// The record that says who may write, if it has state.
    pub write_lease: Option<PathBuf>,
}

/// Why a process cannot say who it is.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    /// Nobody handed anything over.
    #[error("{BUNDLE} is not set: this process was not started by Idunn")]
    NotUnderIdunn,
    /// A variable makes no sense.
    #[error("{variable} is {value:?}, but must be {must}")]
    Variable {
        /// Its name.
        variable: &'static str,
        /// Its value.
        value: String,
        /// What it must be.
        must: &'static str,
    },
    /// A file of the bundle cannot be read.
    #[error(transparent)]
    Read(#[from] cultcache::ReadError),
    /// A record of the bundle cannot be read.
    #[error(transparent)]
    Record(#[from] cultcache::Unreadable),
    /// A file of the bundle has no such record or several.
    #[error("{path} must have exactly one record {schema}")]
    NotOne {
        /// The file.
        path: PathBuf,
        /// What it must have.
        schema: &'static str,
    },
    /// A key was not handed over.
    #[error("the secret {0} is missing: the variable names no file, and no descriptor was passed")]
    SecretMissing(&'static str),
    /// A key cannot be read.
    #[error("the secret {name} cannot be read")]
    Secret {
        /// Its name.
        name: &'static str,
        /// What went wrong.
        source: io::Error,
    },
    /// A key is none.
    #[error("the secret {PRESENCE_IDENTITY} is no key")]
    Key(#[from] KeyFileError),
    /// The parts do not belong together.
    #[error("what Idunn handed over does not fit together: {0}")]
    Mismatch(&'static str),
}

impl Handover {
    /// Takes what this process was handed in its environment.
    ///
    /// # Errors
    /// When something is missing, damaged, or not meant for this process.
    pub fn from_environment() -> Result<Self, HandoverError> {
        let directory = std::env::var_os(BUNDLE).ok_or(HandoverError::NotUnderIdunn)?;
        let bundle = Bundle::read(Path::new(&directory))?;
        let seed = secret(ACTIVATION_KEY)?;
        let seed =
            seed.as_slice().try_into().map_err(|_| HandoverError::Mismatch("the activation key has not 32 bytes"))?;
        let identity = secret(PRESENCE_IDENTITY)?;
        Self {
            bundle,
            service_key: SigningKey::from_file_bytes(&identity, Role::Service)?,
            activation_key: SigningKey::from_seed(Role::Activation, seed),
            address: address()?,
            socket: std::env::var_os(PRESENCE_SOCKET).map(PathBuf::from),
            write_lease: std::env::var_os(WRITE_LEASE).map(PathBuf::from),
        }
        .checked()
    }

    /// Refuses what Idunn would refuse later anyway, with a reason that says what was handed over wrongly.
    pub(crate) fn checked(self) -> Result<Self, HandoverError> {
        let Bundle { expected, activation } = &self.bundle;
        let wrong = if self.activation_key.id() != activation.signer {
            "the activation key is another start's"
        } else if self.service_key.id() != expected.signer {
            "the service's key is not the one that the operator bound"
        } else if expected.route.is_some() != self.address.is_some() {
            "a service has an address to listen at if and only if it takes traffic"
        } else if expected.route.is_none() != self.socket.is_some() {
            "a service has a socket to answer questions at if and only if it takes no traffic"
        } else if expected.needs_write_lease != self.write_lease.is_some() {
            "a service has a write lease's path if and only if it has state to write"
        } else {
            return Ok(self);
        };
        Err(HandoverError::Mismatch(wrong))
    }
}

fn address() -> Result<Option<SocketAddr>, HandoverError> {
    let Some(value) = std::env::var_os(CANDIDATE_BIND) else { return Ok(None) };
    let value = value.to_string_lossy().into_owned();
    match value.parse() {
        Ok(address) => Ok(Some(address)),
        Err(_) => Err(HandoverError::Variable { variable: CANDIDATE_BIND, value, must: "<IP>:<port>" }),
    }
}

/// A secret, from the file that the variable names, or else from a passed descriptor.
fn secret(name: &'static str) -> Result<Vec<u8>, HandoverError> {
    let read = || {
        let mut file = match std::env::var_os(name) {
            Some(path) => std::fs::File::open(path)?,
            None => match os_linux::passed::descriptor(&name.to_ascii_lowercase().replace('_', "-"))? {
                Some(passed) => passed.into(),
                None => return Ok(None),
            },
        };
        // From the beginning, whoever read a passed one before.
        file.rewind()?;
        let mut bytes = Vec::new();
        file.take(MOST_SECRET_BYTES).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    };
    let secret = read().map_err(|source| HandoverError::Secret { name, source })?;
    secret.ok_or(HandoverError::SecretMissing(name))
}
