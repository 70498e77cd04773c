//! Wrapped key files, whose content is encrypted by a key management service (envelope encryption).
//!
//! A wrapped file is a JSON document with the ciphertext and the settings that locate the service. It is therefore
//! self-describing: a reader needs only a [`KeyWrapper`] that understands those settings.

use crate::key_file::{self, KeyFile, Writer};
use crate::{EncryptionError as Error, Secret};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt::Debug;
use std::path::Path;

const FORMAT_VERSION: u32 = 1;

/// A client of a key management service. Its methods block. An error is a message that contains no secret.
pub trait KeyWrapper: Debug + Send + Sync {
    /// Encrypts `plaintext` with the key that `settings` locates.
    fn encrypt(&self, settings: &Value, plaintext: &[u8]) -> Result<String, String>;

    /// Reverses [`Self::encrypt`].
    fn decrypt(&self, settings: &Value, ciphertext: &str) -> Result<Secret, String>;
}

/// The content of a wrapped key file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WrappedKeys {
    version: u32,
    /// The settings of the [`KeyWrapper`].
    pub wrapper: Value,
    /// The encrypted content of a plain key file.
    pub ciphertext: String,
}

impl WrappedKeys {
    /// Reads a key file without decrypting it. Returns `None` if it is missing or not wrapped.
    pub fn read(path: &Path) -> Result<Option<Self>, Error> {
        key_file::read_bytes(path)?.map_or(Ok(None), |bytes| Self::parse(path, &bytes))
    }

    pub(crate) fn parse(path: &Path, bytes: &[u8]) -> Result<Option<Self>, Error> {
        if !bytes.trim_ascii_start().starts_with(b"{") {
            return Ok(None);
        }
        match serde_json::from_slice(bytes) {
            Ok(wrapped @ Self { version: FORMAT_VERSION, .. }) => Ok(Some(wrapped)),
            _ => Err(wrapper_error(path)("it is damaged, or a newer release wrote it".to_owned())),
        }
    }

    /// Encrypts `text`, and checks that the service also decrypts it: a policy may allow only one of the two.
    pub(crate) fn encrypt(file: KeyFile<'_>, settings: &Value, text: &str) -> Result<Self, Error> {
        let ciphertext = file.wrapper()?.encrypt(settings, text.as_bytes()).map_err(wrapper_error(file.path))?;
        let wrapped = Self { version: FORMAT_VERSION, wrapper: settings.clone(), ciphertext };
        if wrapped.decrypt(file)?.expose() != text.as_bytes() {
            return Err(wrapper_error(file.path)("the service decrypted the keys incorrectly".to_owned()));
        }
        Ok(wrapped)
    }

    pub(crate) fn decrypt(&self, file: KeyFile<'_>) -> Result<Secret, Error> {
        file.wrapper()?.decrypt(&self.wrapper, &self.ciphertext).map_err(wrapper_error(file.path))
    }
}

/// Atomically replaces a key file with one that is wrapped according to `settings`, or with a plain one if `settings`
/// is `None`. The keys do not change, so a server may be running.
///
/// # Errors
/// If the file is unusable or the service fails. The file is then unchanged.
pub fn rewrap_key_file(path: &Path, wrapper: &dyn KeyWrapper, settings: Option<&Value>) -> Result<(), Error> {
    let file = KeyFile { path, wrapper: Some(wrapper) };
    Writer::lock(file)?.write_as(&key_file::read_existing(file)?, settings)
}

/// Writes the keys of a key file to the new plain key file `copy`.
///
/// # Errors
/// If the file is unusable, the service fails, or `copy` exists.
pub fn export_key_file(path: &Path, wrapper: &dyn KeyWrapper, copy: &Path) -> Result<(), Error> {
    key_file::create_new(copy, &key_file::read_existing(KeyFile { path, wrapper: Some(wrapper) })?)
}

pub(crate) fn wrapper_error(path: &Path) -> impl FnOnce(String) -> Error {
    move |reason| Error::Wrapping { path: path.to_owned(), reason }
}
