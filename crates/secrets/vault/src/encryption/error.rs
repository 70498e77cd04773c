//! The errors of opening an encrypted store and managing its keys.

use crate::KEY_BYTES;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

/// Why a store could not be opened, or its keys could not be changed. Messages never contain key material.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    /// The store is not encrypted yet, and the key file does not exist.
    #[error("the key file {path} does not exist")]
    NoKeyFile {
        /// The key file.
        path: PathBuf,
    },
    /// The store is encrypted, and the key file does not exist.
    #[error("the store is encrypted with key {id}, but the key file {path} does not exist")]
    MissingKey {
        /// The key file.
        path: PathBuf,
        /// The ID of the store's key.
        id: String,
    },
    /// The key file does not contain the store's key.
    #[error("the store is encrypted with key {id}, but the key file {path} contains only {}", found.join(", "))]
    WrongKey {
        /// The key file.
        path: PathBuf,
        /// The ID of the store's key.
        id: String,
        /// The IDs of the keys in the file.
        found: Vec<String>,
    },
    /// The key file is malformed.
    #[error("cannot use the key file {path}: {reason}. Each line must be {KEY_BYTES} bytes in base64, or a # comment")]
    InvalidKeyFile {
        /// The key file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The key file is wrapped or was to be wrapped, and the key management service failed.
    #[error("cannot use the wrapped key file {path}: {reason}")]
    Wrapping {
        /// The key file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The key file is accessible to other users, or writable by its group.
    #[error("other users can access the key file {path} (mode {mode:04o}); restrict it with `chmod 600`")]
    InsecureKeyFile {
        /// The key file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// A new key file would overwrite an existing file.
    #[error("{path} already exists and was not changed")]
    KeyFileExists {
        /// The existing file.
        path: PathBuf,
    },
    /// An operation on the key file failed.
    #[error("cannot {action} the key file {path}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The key file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The store in this directory does not exist or is not encrypted yet.
    #[error("there is no encrypted store in {0}")]
    NotEncrypted(PathBuf),
    /// A shared store has no label, the entry that names its key.
    #[error("the store was not initialized by a server or a migration")]
    Unlabelled,
    /// The key file has no key with this ID.
    #[error("the key file has no key with the ID {0:?}")]
    UnknownKey(String),
    /// The key with this ID cannot be retired (removed from the key file).
    #[error("the store is encrypted with key {0}; rotate the key first")]
    KeyInUse(String),
    /// No key can be retired until the store uses the primary key, which is the last one in the key file.
    #[error("a key rotation has not finished")]
    RotationPending,
    /// The header that describes the store's encryption was written by a newer release.
    #[error("the store has an unknown encryption format: run the newer release that wrote it. No file was changed")]
    UnknownFormat,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl EncryptionError {
    /// Returns whether the cause is a full disk or an exceeded quota.
    pub fn is_out_of_space(&self) -> bool {
        match self {
            Self::Store(error) => *error == store::Error::OutOfSpace,
            Self::Io { source, .. } => matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded),
            _ => false,
        }
    }
}
