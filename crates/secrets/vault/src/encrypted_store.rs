//! A [`Store`] wrapper that encrypts the values of selected keys.
//!
//! `Key` is the encryption key. A `store_key` is the name under which the key-value store holds a value.

use crate::Key;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use std::sync::Arc;
use store::shards::ShardMask;
use store::{
    Change, Commit, Entry, Error, KeyRange, Op, RangeOptions, RangeResult, Revision, Store, Txn, WatchItem, WatchStream,
};

/// Encrypts and decrypts the values under a set of prefixes, and passes other values through.
pub(crate) struct Cipher {
    pub(crate) key: Key,
    pub(crate) prefixes: Vec<String>,
}

impl Cipher {
    pub(crate) fn encrypt(&self, store_key: &[u8], value: &mut Bytes) -> Result<(), Error> {
        if self.covers(store_key) {
            let failed = |_| Error::Failed("cannot encrypt a value: the random number generator failed".to_owned());
            *value = self.key.encrypt(store_key, value).map_err(failed)?.into();
        }
        Ok(())
    }

    pub(crate) fn decrypt(&self, store_key: &[u8], value: &mut Bytes) -> Result<(), Error> {
        if self.covers(store_key) {
            let failed = |cause| Error::Failed(format!("cannot decrypt {}: {cause}", store_key.escape_ascii()));
            *value = self.key.decrypt(store_key, value).map_err(failed)?.into();
        }
        Ok(())
    }

    fn decrypt_entries<'a>(&self, entries: impl IntoIterator<Item = &'a mut Entry>) -> Result<(), Error> {
        entries.into_iter().try_for_each(|entry| self.decrypt(&entry.key, &mut entry.value))
    }

    fn decrypt_change(&self, change: &mut Change) -> Result<(), Error> {
        match change {
            Change::Put { entry, previous } => self.decrypt_entries(previous.iter_mut().chain([entry])),
            Change::Delete { previous } => self.decrypt_entries([previous]),
        }
    }

    fn covers(&self, store_key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| store_key.starts_with(prefix.as_bytes()))
    }

    fn overlaps(&self, range: &KeyRange) -> bool {
        self.covers(&range.start) || self.prefixes.iter().any(|prefix| range.contains(prefix.as_bytes()))
    }
}

/// A store that encrypts the values under a set of key prefixes. Keys and revisions are not encrypted.
///
/// Reading a value under one of the prefixes fails unless it was encrypted for that store key. In particular, plaintext
/// is never accepted there; [`Encryption`](crate::Encryption) migrates existing data.
pub struct EncryptedStore {
    inner: Arc<dyn Store>,
    cipher: Arc<Cipher>,
}

impl EncryptedStore {
    /// Wraps `inner`.
    pub fn new(inner: Arc<dyn Store>, key: Key, prefixes: Vec<String>) -> Self {
        Self { inner, cipher: Arc::new(Cipher { key, prefixes }) }
    }

    fn decrypt_watch(&self, range: &KeyRange, watch: WatchStream) -> WatchStream {
        if !self.cipher.overlaps(range) {
            return watch;
        }
        // `try_unfold` ends the stream at the first error. Continuing would leave a gap.
        Box::pin(stream::try_unfold((watch, self.cipher.clone()), |(mut watch, cipher)| async move {
            let mut item = watch.try_next().await?;
            if let Some(WatchItem::Changes { changes, .. }) = &mut item {
                changes.iter_mut().try_for_each(|change| cipher.decrypt_change(change))?;
            }
            Ok(item.map(|item| (item, (watch, cipher))))
        }))
    }
}

#[async_trait]
impl Store for EncryptedStore {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        let mut entry = self.inner.get(key, at).await?;
        self.cipher.decrypt_entries(&mut entry)?;
        Ok(entry)
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        let mut result = self.inner.range(range, options).await?;
        if self.cipher.overlaps(range) {
            self.cipher.decrypt_entries(&mut result.entries)?;
        }
        Ok(result)
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        self.inner.count(range, at).await
    }

    async fn commit(&self, mut txn: Txn) -> Result<Commit, Error> {
        for op in &mut txn.ops {
            if let Op::Put { key, value } = op {
                self.cipher.encrypt(key, value)?;
            }
        }
        let mut commit = self.inner.commit(txn).await?;
        if let Commit::Conflict { current, .. } = &mut commit {
            self.cipher.decrypt_entries(current)?;
        }
        Ok(commit)
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        let watch = self.inner.watch(range, after).await?;
        Ok(self.decrypt_watch(range, watch))
    }

    async fn watch_shards(&self, range: &KeyRange, after: Revision, shards: ShardMask) -> Result<WatchStream, Error> {
        let watch = self.inner.watch_shards(range, after, shards).await?;
        Ok(self.decrypt_watch(range, watch))
    }

    fn received_changes(&self) -> Option<u64> {
        self.inner.received_changes()
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.inner.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.inner.revision()
    }

    fn compacted(&self) -> Revision {
        self.inner.compacted()
    }
}
