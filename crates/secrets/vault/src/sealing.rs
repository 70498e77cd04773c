//! Encrypts data outside the store, such as backups, with the keys of a key file.

use crate::key_file::{self, KeyFile};
use crate::{EncryptionError, Key, KeyWrapper};
use std::path::Path;

/// Reads the keys of a key file. The last one is the primary key.
///
/// # Errors
/// If the file is missing or unusable, or if it is wrapped and `wrapper` is `None` or fails.
pub fn read_key_file(path: &Path, wrapper: Option<&dyn KeyWrapper>) -> Result<Vec<Key>, EncryptionError> {
    let keyring = key_file::read_existing(KeyFile { path, wrapper })?;
    Ok(keyring.ids().iter().filter_map(|id| keyring.get(id).cloned()).collect())
}

impl Key {
    /// Encrypts and authenticates `data`. Returns `None` if the random number generator fails.
    pub fn seal(&self, associated_data: &[u8], data: &[u8]) -> Option<Vec<u8>> {
        self.encrypt(associated_data, data).ok()
    }

    /// Reverses [`Self::seal`]. Returns `None` if the key or the associated data differs, or `sealed` was changed.
    pub fn unseal(&self, associated_data: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        self.decrypt(associated_data, sealed).ok()
    }
}
