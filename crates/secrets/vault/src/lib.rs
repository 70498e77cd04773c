//! Secret storage for components, and encryption at rest.
//!
//! Components keep their secrets in a [`Vault`]. The default driver, [`Embedded`], uses the control plane's store.
//! Every driver passes the [`conformance`] suite.
//!
//! [`EncryptedStore`] encrypts selected values of any store. [`Encryption`] opens the embedded store with a key file,
//! encrypts its existing data and rotates its key. [`SharedEncryption`] does so for a store that several servers share.

pub mod clusters;
pub mod conformance;
mod embedded;
mod encrypted_store;
mod encryption;
mod key;
mod key_file;
mod keyring;
mod sealing;
pub mod testing;
mod wrapping;

pub use embedded::Embedded;
pub use encrypted_store::EncryptedStore;
pub use encryption::{Encryption, EncryptionError, KeyStatus, SharedEncryption};
pub use key::{KEY_BYTES, Key};
pub use key_file::generate_key_file;
pub use sealing::read_key_file;
pub use store::keys::KeyKind;
pub(crate) use vault_protocol::MAX_PATH_BYTES;
pub use vault_protocol::{Error, Expected, MAX_VALUE_BYTES, Secret, Versioned, validate_path, validate_value};
pub use wrapping::{KeyWrapper, WrappedKeys, export_key_file, rewrap_key_file};

use async_trait::async_trait;

/// Durable storage for secrets, with compare-and-swap.
///
/// **Paths** are segments separated by `/`, such as `oauth/sessions/did:plc:abc`; see [`validate_path`]. A path may
/// also be the prefix of other paths. Paths are not encrypted, so use the hash of a token, never the token itself.
///
/// **Versions** increase with every write to a path, though not necessarily by one. A path never reuses a version, even
/// after a deletion.
///
/// **Durability**: a write returns only when it is on stable storage, and every later read sees it.
#[async_trait]
pub trait Vault: Send + Sync + 'static {
    /// Reads a secret.
    ///
    /// # Errors
    /// [`Error::InvalidPath`] if the path is malformed.
    async fn get(&self, path: &str) -> Result<Option<Versioned>, Error>;

    /// Creates or replaces a secret, and returns its new version.
    ///
    /// # Errors
    /// [`Error::Conflict`] if `expected` does not hold, or [`Error::TooLarge`] above [`MAX_VALUE_BYTES`].
    async fn put(&self, path: &str, value: &[u8], expected: Expected) -> Result<u64, Error>;

    /// Deletes a secret, and returns whether it existed. Of several concurrent calls, only one returns `true`.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the secret exists and `expected` does not hold.
    async fn delete(&self, path: &str, expected: Expected) -> Result<bool, Error>;

    /// Returns the full paths that start with `prefix`, at any depth, in ascending order.
    async fn list(&self, prefix: &str) -> Result<Vec<String>, Error>;
}
