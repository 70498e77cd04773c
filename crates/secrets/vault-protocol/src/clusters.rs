//! The argument, result and error types of a cluster's vault, and its limits.

use crate::Secret;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of secrets in a cluster's vault.
pub const MAX_SECRETS: usize = 256;
/// Maximum number of versions retained per secret. Fewer are retained, but at least three, if they do not fit in one
/// entry of the driver.
pub const MAX_VERSIONS: usize = 10;
/// Maximum total size of the keys and values of one version.
pub const MAX_SECRET_BYTES: usize = 64 << 10;
/// Maximum number of keys in one version.
pub const MAX_KEYS: usize = 256;
/// Maximum length of a key, as in a Kubernetes Secret.
pub const MAX_KEY_BYTES: usize = 253;
/// Maximum length of a secret's path.
pub const MAX_PATH_BYTES: usize = 255;

/// The keys and values of one version. Values need not be UTF-8.
pub type Data = BTreeMap<String, Secret>;

/// One readable version of a secret.
#[derive(Clone, Debug)]
pub struct SecretVersion {
    /// The version number, from 1.
    pub version: u64,
    /// When the version was written.
    pub created: Timestamp,
    /// The keys and values.
    pub data: Data,
}

/// An entry in the history of a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionInfo {
    /// The version number, from 1.
    pub version: u64,
    /// When the version was written.
    pub created: Timestamp,
    /// Whether the version is readable.
    pub state: VersionState,
    /// The keys, in ascending order. A destroyed version has none.
    pub keys: Vec<String>,
}

/// Whether a version is readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VersionState {
    /// The version is readable.
    Active,
    /// The version is hidden, and can be undeleted.
    Deleted,
    /// The version's data is erased.
    Destroyed,
}

/// Reports that a secret was written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The logical cluster.
    pub cluster: String,
    /// The secret's path.
    pub path: String,
}

/// Why an operation on a cluster's vault failed. No message contains a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A path, key or size is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The secret or version does not exist, or is not readable.
    #[error("{0}")]
    NotFound(String),
    /// A check-and-set failed. Nothing changed.
    #[error("{0}")]
    Conflict(String),
    /// The cluster has [`MAX_SECRETS`] secrets.
    #[error("a cluster's vault holds at most {MAX_SECRETS} secrets; purge one that is no longer needed")]
    TooManySecrets,
    /// The vaults of the cluster's owner have no room for the write.
    #[error(
        "{growth} more bytes would exceed the account's limit for stored objects and secrets, which leaves {max_bytes} \
         bytes for its vaults ({used} in use); purge secrets or delete objects, or ask the operator to raise the limit"
    )]
    QuotaExceeded {
        /// The bytes that the write would add.
        growth: u64,
        /// The size of the owner's vaults.
        used: u64,
        /// The limit of that size.
        max_bytes: u64,
    },
    /// The secret at this path is damaged, or was written by a newer release.
    #[error("secret {0:?} is damaged, or was written by a newer release")]
    Unreadable(String),
    /// The driver is sealed, unreachable or full.
    #[error("the vault is unavailable: {0}")]
    Vault(crate::Error),
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        Self::Vault(error)
    }
}

impl Error {
    /// The error for a secret that does not exist.
    pub fn no_secret(path: &str) -> Self {
        Self::NotFound(format!("secret {path:?} not found"))
    }
}

fn is_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Checks the path of a secret, such as `apps/web/database`.
///
/// # Errors
/// [`Error::Invalid`] unless the path consists of names separated by `/`, and has at most [`MAX_PATH_BYTES`].
pub fn validate_path(path: &str) -> Result<(), Error> {
    if path.len() > MAX_PATH_BYTES {
        return Err(Error::Invalid(format!("a secret's path may have at most {MAX_PATH_BYTES} characters")));
    }
    if !path.split('/').all(is_name) {
        return Err(Error::Invalid(format!(
            "invalid secret path {path:?}: use names of letters, digits, '-', '_' and '.', other than '.' and '..', \
             separated by '/'"
        )));
    }
    Ok(())
}

/// Checks the keys and the size of a version.
///
/// # Errors
/// [`Error::Invalid`] if there is no key, a key is not valid in a Kubernetes Secret, or a limit is exceeded.
pub fn validate_data(data: &Data) -> Result<(), Error> {
    let bytes: usize = data.iter().map(|(key, value)| key.len() + value.expose().len()).sum();
    // The message omits the key, which may be a value that the user passed by mistake.
    let message = if data.is_empty() || data.len() > MAX_KEYS {
        format!("a secret must have from 1 to {MAX_KEYS} keys")
    } else if data.keys().any(|key| key.len() > MAX_KEY_BYTES || !is_name(key) || key.starts_with("..")) {
        format!("invalid key: use from 1 to {MAX_KEY_BYTES} letters, digits, '-', '_' and '.'")
    } else if bytes > MAX_SECRET_BYTES {
        format!("the secret is larger than the limit of {} KiB; split it into several secrets", MAX_SECRET_BYTES >> 10)
    } else {
        return Ok(());
    };
    Err(Error::Invalid(message))
}
