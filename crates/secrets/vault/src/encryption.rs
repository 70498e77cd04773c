//! Encryption at rest for the embedded store: opening, migration and key rotation.
//!
//! One key encrypts the whole store. The store's *label*, a small header in its data file, names that key. The last key
//! of the key file is the *primary* key. Migration (encrypting a plaintext store) and rotation both take two atomic
//! steps:
//!
//! 1. A new primary key is written to the key file, which keeps its other keys.
//! 2. The store is rewritten with the primary key.
//!
//! Opening the store performs step 2 whenever the label names another key, so a crash needs no other recovery.

mod error;
mod guard;
mod shared;

pub use error::EncryptionError;
pub use shared::SharedEncryption;

use crate::encrypted_store::Cipher;
use crate::key_file::KeyFile;
use crate::keyring::Keyring;
use crate::{EncryptedStore, Key, KeyWrapper, key_file};
use EncryptionError as Error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use store::Store;
use store::embedded::{Offline, Options, read_label};

const LABEL_VERSION: u32 = 1;

/// Describes how a store is encrypted. Stored as JSON in the header of its data file, or in a shared store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Label {
    version: u32,
    key_id: String,
    prefixes: BTreeSet<String>,
    /// While a shared store is being rotated, the label under which some values are still encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous: Option<Box<Label>>,
}

impl Label {
    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a label has only strings and integers")
    }

    fn decode(bytes: &[u8]) -> Result<Self, Error> {
        match serde_json::from_slice(bytes) {
            Ok(label @ Self { version: LABEL_VERSION, .. }) => Ok(label),
            _ => Err(Error::UnknownFormat),
        }
    }
}

/// The encryption settings of one embedded store. All methods block on file I/O.
#[derive(Clone, Debug)]
pub struct Encryption {
    /// The store's directory.
    pub directory: PathBuf,
    /// The key file.
    pub key_file: PathBuf,
    /// The prefixes of the store keys whose values are encrypted. A prefix that was encrypted once stays encrypted.
    pub prefixes: Vec<String>,
    /// Whether to create a missing key file if the store is not encrypted yet. Default: `false`.
    pub generate_key: bool,
    /// Decrypts the key file if it is wrapped. Default: `None`, which rejects a wrapped file.
    pub key_wrapper: Option<Arc<dyn KeyWrapper>>,
    /// The options of the store.
    pub store_options: Options,
}

/// The keys of a store. See [`Encryption::status`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStatus {
    /// The ID of the store's key, or `None` if the store does not exist or is not encrypted.
    pub store_key: Option<String>,
    /// The IDs of the keys in the key file. The last is the primary key.
    pub keys: Vec<String>,
}

impl Encryption {
    /// Returns the default settings for the store in `directory`.
    pub fn new(directory: PathBuf, key_file: PathBuf, prefixes: &[&str]) -> Self {
        let prefixes = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        Self {
            directory,
            key_file,
            prefixes,
            generate_key: false,
            key_wrapper: None,
            store_options: Options::default(),
        }
    }

    /// Opens or creates the store. First rewrites it, unless all prefixes are encrypted with the primary key.
    ///
    /// If the disk is too full for that, logs an error and opens the store as it is, because the operator may need it
    /// to free space. The next call tries again.
    pub fn open(&self) -> Result<Arc<dyn Store>, Error> {
        // Check the key file before locking, which creates the store.
        self.status()?;
        let mut offline = Offline::lock(&self.directory, self.store_options)?;
        match self.apply_primary_key(&mut offline) {
            Err(error) if error.is_out_of_space() => {
                let outcome =
                    if self.label()?.is_some() { "keeps its previous encryption" } else { "is NOT encrypted" };
                tracing::error!(
                    store = %self.directory.display(),
                    "the store {outcome}, because the disk has no space to rewrite it; free space and restart"
                );
            }
            result => result?,
        }
        let cipher = self.label()?.map(|label| cipher(self.file(), label)).transpose()?;
        let store = Arc::new(offline.open()?);
        Ok(match cipher {
            Some(Cipher { key, prefixes }) => Arc::new(EncryptedStore::new(store, key, prefixes)),
            None => store,
        })
    }

    /// Checks the key file against the store. Changes no file, and works while the store is open.
    ///
    /// # Errors
    /// If [`Self::open`] would reject the key file.
    pub fn status(&self) -> Result<KeyStatus, Error> {
        let label = self.label()?;
        let keyring = match &label {
            Some(label) => Some(read_keys(self.file(), label)?.0),
            None => key_file::read(self.file())?,
        };
        if keyring.is_none() && !self.generate_key {
            return Err(self.no_key_file());
        }
        let keys = keyring.as_ref().map(Keyring::ids).unwrap_or_default();
        Ok(KeyStatus { store_key: label.map(|label| label.key_id), keys })
    }

    /// Adds a new primary key and re-encrypts the store with it, or finishes an interrupted rotation. Old keys stay in
    /// the key file, because backups may need them.
    ///
    /// # Errors
    /// If the store is open or not encrypted, the key file is unusable, or the disk is full. The store stays readable.
    pub fn rotate(&self) -> Result<(), Error> {
        // Check before locking, which creates the store.
        read_keys(self.file(), &self.required_label()?)?;
        let mut offline = Offline::lock(&self.directory, self.store_options)?;
        {
            let writer = key_file::Writer::lock(self.file())?;
            let (keyring, store_key) = read_keys(self.file(), &self.required_label()?)?;
            if keyring.primary().id() == store_key.id() {
                writer.write(&keyring.with_new_key().map_err(key_file::invalid(&self.key_file))?)?;
            }
        }
        self.apply_primary_key(&mut offline)
    }

    /// Removes a key that the store no longer needs from the key file. Works while the store is open.
    ///
    /// # Errors
    /// If the key is unknown or in use, or a rotation has not finished.
    pub fn retire(&self, id: &str) -> Result<(), Error> {
        let writer = key_file::Writer::lock(self.file())?;
        remove_key(writer, self.file(), &self.required_label()?, id)
    }

    /// Rewrites the store, unless all prefixes are already encrypted with the primary key.
    fn apply_primary_key(&self, offline: &mut Offline) -> Result<(), Error> {
        let old_label = self.label()?;
        if old_label.is_none() && self.generate_key && self.key_file.symlink_metadata().is_err() {
            let id = key_file::generate_key_file(&self.key_file)?;
            tracing::info!(id, file = %self.key_file.display(), "generated an encryption key; back up this file");
        }
        let keyring = key_file::read(self.file())?.ok_or_else(|| self.no_key_file())?;
        let prefixes = old_label.iter().flat_map(|label| &label.prefixes).chain(&self.prefixes).cloned().collect();
        let label = Label { version: LABEL_VERSION, key_id: keyring.primary().id(), prefixes, previous: None };
        if old_label.as_ref() == Some(&label) {
            return Ok(());
        }
        key_file::sync(&self.key_file)?;
        tracing::info!(key = label.key_id, store = %self.directory.display(), "encrypting the store");
        let encoded_label = label.encode();
        let old = old_label.map(|label| cipher(self.file(), label)).transpose()?;
        let new = cipher(self.file(), label)?;
        // Here `store_key` is the name under which `value` is stored, not an encryption key.
        Ok(offline.rewrite(&encoded_label, |store_key, mut value| {
            if let Some(old) = &old {
                old.decrypt(store_key, &mut value)?;
            }
            new.encrypt(store_key, &mut value)?;
            Ok(value)
        })?)
    }

    fn file(&self) -> KeyFile<'_> {
        KeyFile { path: &self.key_file, wrapper: self.key_wrapper.as_deref() }
    }

    fn label(&self) -> Result<Option<Label>, Error> {
        read_label(&self.directory)?.map(|bytes| Label::decode(&bytes)).transpose()
    }

    fn required_label(&self) -> Result<Label, Error> {
        self.label()?.ok_or_else(|| Error::NotEncrypted(self.directory.clone()))
    }

    fn no_key_file(&self) -> Error {
        Error::NoKeyFile { path: self.key_file.clone() }
    }
}

/// Returns the content of the key file, and the key that `label` names.
fn read_keys(file: KeyFile<'_>, label: &Label) -> Result<(Keyring, Key), Error> {
    let (path, id) = (file.path.to_owned(), label.key_id.clone());
    let Some(keyring) = key_file::read(file)? else { return Err(Error::MissingKey { path, id }) };
    match keyring.get(&id).cloned() {
        Some(key) => Ok((keyring, key)),
        None => Err(Error::WrongKey { path, id, found: keyring.ids() }),
    }
}

fn cipher(file: KeyFile<'_>, label: Label) -> Result<Cipher, Error> {
    let (_, key) = read_keys(file, &label)?;
    Ok(Cipher { key, prefixes: label.prefixes.into_iter().collect() })
}

/// Removes the key `id` from the key file, unless the store with `label` may need it.
fn remove_key(writer: key_file::Writer<'_>, file: KeyFile<'_>, label: &Label, id: &str) -> Result<(), Error> {
    let (keyring, store_key) = read_keys(file, label)?;
    if keyring.get(id).is_none() {
        Err(Error::UnknownKey(id.to_owned()))
    } else if keyring.primary().id() != store_key.id() {
        Err(Error::RotationPending)
    } else if id == store_key.id() {
        Err(Error::KeyInUse(id.to_owned()))
    } else {
        writer.write(&keyring.without(id).map_err(key_file::invalid(file.path))?)
    }
}
