//! Secret strings, random tokens and hashes.

use data_encoding::BASE64URL_NOPAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A token or password. `Debug` hides the value; serialization does not.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Wraps a value.
    pub fn new(value: impl Into<String>) -> Self {
        Self(value.into())
    }

    /// Returns the value.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl PartialEq for Secret {
    /// Compares hashes, so that timing does not reveal a common prefix.
    fn eq(&self, other: &Self) -> bool {
        sha256(&self.0) == sha256(&other.0)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// Returns bytes from the operating system's random number generator.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("getrandom does not fail");
    bytes
}

/// Returns 256 random bits in base64url.
pub fn random_token() -> String {
    BASE64URL_NOPAD.encode(&random_bytes::<32>())
}

/// Returns the SHA-256 hash of `data`.
pub fn sha256(data: impl AsRef<[u8]>) -> [u8; 32] {
    digest(&SHA256, data.as_ref()).as_ref().try_into().expect("a SHA-256 hash has 32 bytes")
}

/// Returns the SHA-256 hash of `data` in base64url, as PKCE and DPoP use it.
pub fn sha256_base64url(data: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(&sha256(data))
}
