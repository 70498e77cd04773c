//! Encryption at rest for a store that several servers share, such as etcd or PostgreSQL.
//!
//! The *label*, which names the store's key, is an entry of the store. Such a store cannot be rewritten atomically, so
//! a rotation takes these steps, and repeats them after a crash:
//!
//! 1. A new primary key is written to the key file.
//! 2. The label is replaced with one that names both keys. From then on, the store does not open, and a server that
//!    still uses the old key cannot write an encrypted value.
//! 3. Each value is encrypted with the new key.
//! 4. The history, which has values under the old key, is compacted, and the old key is removed from the label.

use super::guard::{LABEL_KEY, LabelGuard};
use super::{EncryptionError as Error, KeyStatus, LABEL_VERSION, Label, cipher, read_keys, remove_key};
use crate::encrypted_store::Cipher;
use crate::key_file::KeyFile;
use crate::keyring::Keyring;
use crate::{EncryptedStore, KeyWrapper, key_file};
use bytes::Bytes;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use store::{Commit, Condition, Entry, KeyRange, Op, RangeOptions, Revision, Store, Txn};

/// Maximum number of entries that a rotation rewrites in one transaction.
const ROTATION_ENTRIES: usize = 64;
/// Maximum size of such a transaction, unless it has only one entry.
const ROTATION_BYTES: usize = 1 << 20;

/// The encryption settings of a shared store. Every server needs the same keys.
#[derive(Clone, Debug)]
pub struct SharedEncryption {
    /// The key file.
    pub key_file: PathBuf,
    /// The prefixes of the store keys whose values are encrypted. A change takes effect at the next rotation.
    pub prefixes: Vec<String>,
    /// Whether to create a missing key file if the store is empty. Default: `false`.
    pub generate_key: bool,
    /// Decrypts the key file if it is wrapped. Default: `None`, which rejects a wrapped file.
    pub key_wrapper: Option<Arc<dyn KeyWrapper>>,
}

impl SharedEncryption {
    /// Returns the default settings.
    pub fn new(key_file: PathBuf, prefixes: &[&str]) -> Self {
        Self {
            key_file,
            prefixes: prefixes.iter().map(|prefix| (*prefix).to_owned()).collect(),
            generate_key: false,
            key_wrapper: None,
        }
    }

    /// Wraps `store`. An empty store is assigned the primary key; any other keeps its key.
    ///
    /// Keys that start with a zero byte are reserved, and hidden by the returned store.
    ///
    /// # Errors
    /// If the key file is unusable or lacks the store's key, a rotation has not finished, or the store has data but no
    /// label. Nothing is changed in these cases.
    pub async fn open(&self, store: Arc<dyn Store>) -> Result<Arc<dyn Store>, Error> {
        let (label, revision) = match read_label(&*store).await? {
            Some(found) => found,
            None => self.initialize(&*store).await?,
        };
        if label.previous.is_some() {
            return Err(Error::RotationPending);
        }
        if self.prefixes.iter().any(|prefix| !label.prefixes.contains(prefix)) {
            tracing::warn!(
                "this release encrypts more kinds of values than the store does; rotate the key to include them"
            );
        }
        let Cipher { key, prefixes } = cipher(self.file(), label)?;
        let guard = LabelGuard::new(store, revision, prefixes.clone());
        Ok(Arc::new(EncryptedStore::new(Arc::new(guard), key, prefixes)))
    }

    /// Checks the key file against the store. During a rotation, the store's key is still the old one.
    ///
    /// # Errors
    /// If the key file is unusable or lacks a key that the store needs.
    pub async fn status(&self, store: &dyn Store) -> Result<KeyStatus, Error> {
        let Some((label, _)) = read_label(store).await? else {
            let keys = key_file::read(self.file())?.as_ref().map(Keyring::ids).unwrap_or_default();
            return Ok(KeyStatus { store_key: None, keys });
        };
        read_keys(self.file(), &label)?;
        let (keyring, key) = read_keys(self.file(), label.previous.as_deref().unwrap_or(&label))?;
        Ok(KeyStatus { store_key: Some(key.id()), keys: keyring.ids() })
    }

    /// Re-encrypts the store, or finishes an interrupted rotation. Adds a new primary key, unless the key file already
    /// has one that the store does not use. All servers must be stopped.
    ///
    /// # Errors
    /// If the store is not encrypted, the key file is unusable, or the store fails. No value is lost.
    pub async fn rotate(&self, store: &dyn Store) -> Result<(), Error> {
        let (mut label, mut revision) = read_label(store).await?.ok_or(Error::Unlabelled)?;
        if label.previous.is_none() {
            let prefixes = label.prefixes.iter().chain(&self.prefixes).cloned().collect();
            let key_id = self.next_key(&label)?;
            label = Label { version: LABEL_VERSION, key_id, prefixes, previous: Some(Box::new(label)) };
            revision =
                write_label(store, &label, Condition::ModifiedAt(revision)).await?.ok_or_else(concurrent_write)?;
        }
        let old = cipher(self.file(), *label.previous.take().expect("a rotation is in progress"))?;
        let new = cipher(self.file(), label.clone())?;
        for prefix in &new.prefixes {
            reencrypt(store, KeyRange::prefix(prefix.clone()), &old, &new, revision).await?;
        }
        store.compact(store.revision()).await?;
        write_label(store, &label, Condition::ModifiedAt(revision)).await?.ok_or_else(concurrent_write)?;
        Ok(())
    }

    /// Removes a key that the store no longer needs from the key file.
    ///
    /// # Errors
    /// If the key is unknown or in use, or a rotation has not finished.
    pub async fn retire(&self, store: &dyn Store, id: &str) -> Result<(), Error> {
        let (label, _) = read_label(store).await?.ok_or(Error::Unlabelled)?;
        if label.previous.is_some() {
            return Err(Error::RotationPending);
        }
        remove_key(key_file::Writer::lock(self.file())?, self.file(), &label, id)
    }

    /// Returns the label of `store`, for a migration that copies its encrypted values. The format is the same as in the
    /// header of an embedded store.
    ///
    /// # Errors
    /// If the store is not encrypted, or a rotation has not finished.
    pub async fn export_label(store: &dyn Store) -> Result<Vec<u8>, Error> {
        match read_label(store).await?.ok_or(Error::Unlabelled)? {
            (Label { previous: Some(_), .. }, _) => Err(Error::RotationPending),
            (label, _) => Ok(label.encode()),
        }
    }

    /// Sets the label of the target of a migration.
    ///
    /// # Errors
    /// If the label has an unknown format, or the store already has one.
    pub async fn import_label(store: &dyn Store, label: &[u8]) -> Result<(), Error> {
        write_label(store, &Label::decode(label)?, Condition::Absent).await?.map(drop).ok_or_else(concurrent_write)
    }

    fn file(&self) -> KeyFile<'_> {
        KeyFile { path: &self.key_file, wrapper: self.key_wrapper.as_deref() }
    }

    /// Labels an empty store. If several servers do so at once, all return the first one's label.
    async fn initialize(&self, store: &dyn Store) -> Result<(Label, Revision), Error> {
        let first = store.range(&KeyRange::prefix(""), RangeOptions { at: None, limit: NonZeroUsize::new(1) }).await?;
        if first.entries.is_empty() {
            if self.generate_key && self.key_file.symlink_metadata().is_err() {
                let id = key_file::generate_key_file(&self.key_file)?;
                tracing::info!(id, file = %self.key_file.display(), "generated an encryption key; back up this file");
            }
            let keyring =
                key_file::read(self.file())?.ok_or_else(|| Error::NoKeyFile { path: self.key_file.clone() })?;
            key_file::sync(&self.key_file)?;
            let prefixes = self.prefixes.iter().cloned().collect();
            let label = Label { version: LABEL_VERSION, key_id: keyring.primary().id(), prefixes, previous: None };
            write_label(store, &label, Condition::Absent).await?;
        }
        read_label(store).await?.ok_or(Error::Unlabelled)
    }

    /// Returns the ID of a durable primary key that differs from the key of `label`.
    fn next_key(&self, label: &Label) -> Result<String, Error> {
        let writer = key_file::Writer::lock(self.file())?;
        let (mut keyring, store_key) = read_keys(self.file(), label)?;
        if keyring.primary().id() == store_key.id() {
            keyring = keyring.with_new_key().map_err(key_file::invalid(&self.key_file))?;
            writer.write(&keyring)?;
        }
        key_file::sync(&self.key_file)?;
        Ok(keyring.primary().id())
    }
}

/// Rewrites the values in `range` that were last written before `started`, the revision of the rotation's label.
async fn reencrypt(
    store: &dyn Store,
    mut range: KeyRange,
    old: &Cipher,
    new: &Cipher,
    started: Revision,
) -> Result<(), Error> {
    loop {
        let page = store.range(&range, RangeOptions { at: None, limit: NonZeroUsize::new(ROTATION_ENTRIES) }).await?;
        if page.entries.is_empty() {
            return Ok(());
        }
        let mut txn = Txn { conditions: vec![(LABEL_KEY, Condition::ModifiedAt(started))], ops: Vec::new() };
        let mut bytes = 0;
        for Entry { key, mut value, modified, .. } in page.entries {
            bytes += key.len() + value.len();
            if bytes > ROTATION_BYTES && !txn.ops.is_empty() {
                break;
            }
            // Appending a zero byte gives the next possible key.
            range.start = [&key[..], &[0]].concat().into();
            // An earlier attempt may have rewritten the value.
            if modified > started && new.decrypt(&key, &mut value.clone()).is_ok() {
                continue;
            }
            old.decrypt(&key, &mut value)?;
            new.encrypt(&key, &mut value)?;
            txn.conditions.push((key.clone(), Condition::ModifiedAt(modified)));
            txn.ops.push(Op::Put { key, value });
        }
        if let Commit::Conflict { .. } = store.commit(txn).await? {
            return Err(concurrent_write());
        }
    }
}

async fn read_label(store: &dyn Store) -> Result<Option<(Label, Revision)>, Error> {
    let Some(entry) = store.get(&LABEL_KEY, None).await? else { return Ok(None) };
    Ok(Some((Label::decode(&entry.value)?, entry.modified)))
}

/// Returns the label's revision, or `None` if `condition` does not hold.
async fn write_label(store: &dyn Store, label: &Label, condition: Condition) -> Result<Option<Revision>, Error> {
    let ops = vec![Op::Put { key: LABEL_KEY, value: Bytes::from(label.encode()) }];
    Ok(match store.commit(Txn { conditions: vec![(LABEL_KEY, condition)], ops }).await? {
        Commit::Done { revision } => Some(revision),
        Commit::Conflict { .. } => None,
    })
}

fn concurrent_write() -> Error {
    store::Error::Failed("another process is writing to the store; stop it and try again".to_owned()).into()
}
