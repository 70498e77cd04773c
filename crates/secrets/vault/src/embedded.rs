//! The default driver, which keeps secrets in a [`Store`].
//!
//! A vault holds small secrets, such as sessions, by path. This implementation maps each path to a key in the server's
//! etcd-like store, and each precondition to a transaction condition.

use crate::{Error, Expected, Vault, Versioned, validate_path, validate_value};
use async_trait::async_trait;
use bytes::Bytes;
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Revision, Store, Txn};

/// Number of entries per read of a list, which bounds the values held in memory.
const LIST_PAGE_ENTRIES: usize = 256;

/// A vault in a [`Store`]. The version of a secret is the revision of its last write.
pub struct Embedded {
    store: Arc<dyn Store>,
}

impl Embedded {
    /// The prefix of the vault's keys in the store.
    pub const KEY_PREFIX: &str = KeyKind::Vault.prefix();

    /// Creates a vault in `store`, which is responsible for encrypting the values under [`Self::KEY_PREFIX`].
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store }
    }
}

#[async_trait]
impl Vault for Embedded {
    async fn get(&self, path: &str) -> Result<Option<Versioned>, Error> {
        let entry = self.store.get(&store_key(path)?, None).await.map_err(store_error)?;
        Ok(entry.map(|entry| Versioned { value: Vec::from(entry.value).into(), version: entry.modified.0 }))
    }

    async fn put(&self, path: &str, value: &[u8], expected: Expected) -> Result<u64, Error> {
        let key = store_key(path)?;
        validate_value(value)?;
        let conditions = conditions(&key, expected);
        let ops = vec![Op::Put { key, value: Bytes::copy_from_slice(value) }];
        match self.store.commit(Txn { conditions, ops }).await.map_err(store_error)? {
            Commit::Done { revision } => Ok(revision.0),
            Commit::Conflict { .. } => Err(Error::Conflict),
        }
    }

    async fn delete(&self, path: &str, expected: Expected) -> Result<bool, Error> {
        let key = store_key(path)?;
        let mut conditions = conditions(&key, expected);
        conditions.push((key.clone(), Condition::Present));
        match self.store.commit(Txn { conditions, ops: vec![Op::Delete { key }] }).await.map_err(store_error)? {
            Commit::Done { .. } => Ok(true),
            Commit::Conflict { current: None, .. } => Ok(false),
            Commit::Conflict { .. } => Err(Error::Conflict),
        }
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let mut range = KeyRange::prefix([Self::KEY_PREFIX, prefix].concat());
        let options = RangeOptions { at: None, limit: NonZeroUsize::new(LIST_PAGE_ENTRIES) };
        let mut paths = Vec::new();
        loop {
            let page = self.store.range(&range, options).await.map_err(store_error)?;
            for entry in &page.entries {
                paths.push(String::from_utf8_lossy(&entry.key[Self::KEY_PREFIX.len()..]).into_owned());
            }
            match page.entries.last() {
                // Appending a zero byte gives the smallest key after `last`.
                Some(last) if page.more => range.start = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(paths),
            }
        }
    }
}

fn store_key(path: &str) -> Result<Bytes, Error> {
    validate_path(path)?;
    Ok([Embedded::KEY_PREFIX, path].concat().into())
}

fn conditions(key: &Bytes, expected: Expected) -> Vec<(Bytes, Condition)> {
    match expected {
        Expected::Any => Vec::new(),
        Expected::Absent => vec![(key.clone(), Condition::Absent)],
        Expected::Version(version) => vec![(key.clone(), Condition::ModifiedAt(Revision(version)))],
    }
}

fn store_error(error: store::Error) -> Error {
    match error {
        store::Error::OutOfSpace => Error::OutOfSpace,
        error => Error::Failed(error.to_string()),
    }
}
