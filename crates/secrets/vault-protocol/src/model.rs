//! The argument, result and error types of the `vault::Vault` trait.

use std::fmt;
use zeroize::Zeroizing;

/// Maximum length of a path.
pub const MAX_PATH_BYTES: usize = 4096;
/// Maximum size of a secret.
pub const MAX_VALUE_BYTES: usize = 256 << 10;

/// Bytes that are redacted in `Debug` output and zeroed on drop.
#[derive(Clone)]
pub struct Secret(Zeroizing<Vec<u8>>);

impl Secret {
    /// Returns the secret bytes.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Secret {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(redacted)")
    }
}

/// A secret and its version.
#[derive(Clone, Debug)]
pub struct Versioned {
    /// The secret.
    pub value: Secret,
    /// The version to pass in [`Expected::Version`].
    pub version: u64,
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// No precondition.
    Any,
    /// The secret does not exist.
    Absent,
    /// The secret has exactly this version.
    Version(u64),
}

/// Why a vault operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The precondition did not hold. Nothing changed.
    #[error("the secret does not have the expected version; read it again and retry")]
    Conflict,
    /// The path is malformed, for the given reason.
    #[error("invalid secret path: {0}")]
    InvalidPath(String),
    /// The value is larger than [`MAX_VALUE_BYTES`].
    #[error("the secret is larger than the limit of {MAX_VALUE_BYTES} bytes")]
    TooLarge,
    /// The driver's storage is full. Nothing changed.
    #[error("no space left for the vault")]
    OutOfSpace,
    /// The driver failed. A write may or may not have been applied.
    #[error("vault failure: {0}")]
    Failed(String),
}

/// Checks a path against the rules that all drivers share.
///
/// # Errors
/// [`Error::InvalidPath`] if the path exceeds [`MAX_PATH_BYTES`], has a control character, or has a segment that is
/// empty, `.` or `..`.
pub fn validate_path(path: &str) -> Result<(), Error> {
    let reason = if path.len() > MAX_PATH_BYTES {
        format!("it is longer than {MAX_PATH_BYTES} bytes")
    } else if path.contains(char::is_control) {
        "it has a control character".to_owned()
    } else if path.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
        "a segment is empty, `.` or `..`".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::InvalidPath(reason))
}

/// Checks a value against the size limit that all drivers share.
///
/// # Errors
/// [`Error::TooLarge`] if the value exceeds [`MAX_VALUE_BYTES`].
pub fn validate_value(value: &[u8]) -> Result<(), Error> {
    if value.len() > MAX_VALUE_BYTES { Err(Error::TooLarge) } else { Ok(()) }
}
