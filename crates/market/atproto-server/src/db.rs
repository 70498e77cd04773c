//! Typed access to the store. Values are DAG-CBOR, and keys are relative to [`KEY_PREFIX`].
//!
//! | Key | Value |
//! | --- | --- |
//! | `format` | version of this layout |
//! | `plc/DID` | audit log |
//! | `pds/accounts/DID`, `pds/handles/HANDLE` | account with its latest commit; handle index |
//! | `pds/repos/DID/` | tree nodes, records and blobs |
//! | `pds/events/`, `relay/events/` | event logs |
//! | `relay/hosts/NAME`, `relay/repos/DID`, `relay/collections/NSID/DID` | cursors, repository state, index |
//! | `relay/shared-hosts/NAME` | URL of a host that the relay of a gateway crawls |
//! | `secrets/credentials/DID`, `secrets/sessions/ID` | keys and password hash; token hashes |

use crate::error::{Error, Result};
use atproto::data;
use axum::http::StatusCode;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Revision, Store, Txn, WatchStream};
use tokio::sync::mpsc;

/// The prefix of every store key of the local network.
pub const KEY_PREFIX: &str = KeyKind::Atproto.prefix();

/// The prefix of the store keys whose values hold private keys, password hashes and token hashes. Encrypt these.
pub const SECRET_KEY_PREFIX: &str = KeyKind::AtprotoSecret.prefix();

const FORMAT: u32 = 1;

fn full_key(key: &str) -> Bytes {
    format!("{KEY_PREFIX}{key}").into()
}

/// The decoder's message is discarded because it can quote a secret.
fn decode<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T> {
    data::decode(value).map_err(|_| Error::internal(format!("a stored value at {KEY_PREFIX}{key} is corrupt")))
}

#[derive(Clone)]
pub(crate) struct Db {
    store: Arc<dyn Store>,
    snapshot: Option<Revision>,
    _in_use: mpsc::Sender<()>,
}

impl Db {
    /// Checks the format version. The returned channel closes when the last clone is dropped.
    pub(crate) async fn open(store: Arc<dyn Store>) -> Result<(Self, mpsc::Receiver<()>)> {
        let (in_use, released) = mpsc::channel(1);
        let db = Self { store, snapshot: None, _in_use: in_use };
        match db.get::<u32>("format").await? {
            Some(FORMAT) => {}
            Some(format) => {
                return Err(Error::internal(format!(
                    "the local network's data has format {format}; use a newer release to open it"
                )));
            }
            None => db.put("format", &FORMAT).await?,
        }
        Ok((db, released))
    }

    /// Returns a view that does not see later writes.
    pub(crate) fn snapshot(&self) -> Self {
        Self { snapshot: Some(self.store.revision()), ..self.clone() }
    }

    pub(crate) async fn get_bytes(&self, key: &str) -> Result<Option<Bytes>> {
        Ok(self.store.get(&full_key(key), self.snapshot).await?.map(|entry| entry.value))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        self.get_bytes(key).await?.map(|value| decode(key, &value)).transpose()
    }

    /// Reads a value, and makes `batch` fail if the value changes before the commit.
    pub(crate) async fn get_for_update<T: DeserializeOwned>(&self, batch: &mut Batch, key: &str) -> Result<Option<T>> {
        let entry = self.store.get(&full_key(key), self.snapshot).await?;
        let condition = entry.as_ref().map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
        batch.txn.conditions.push((full_key(key), condition));
        entry.map(|entry| decode(key, &entry.value)).transpose()
    }

    /// Returns up to `limit` entries whose keys sort after `prefix` + `after`. The keys are returned without `prefix`.
    pub(crate) async fn page_bytes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>> {
        let range = KeyRange { start: full_key(&format!("{prefix}{after}\0")), ..KeyRange::prefix(full_key(prefix)) };
        let limit = NonZeroUsize::new(limit).filter(|limit| *limit != NonZeroUsize::MAX);
        let entries = self.store.range(&range, RangeOptions { at: self.snapshot, limit }).await?.entries;
        let prefix_len = KEY_PREFIX.len() + prefix.len();
        Ok(entries
            .into_iter()
            .map(|entry| (String::from_utf8_lossy(&entry.key[prefix_len..]).into(), entry.value))
            .collect())
    }

    /// Like [`Self::page_bytes`], but decodes the values.
    pub(crate) async fn page<T: DeserializeOwned>(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<(String, T)>> {
        self.page_bytes(prefix, after, limit)
            .await?
            .into_iter()
            .map(|(key, value)| Ok((key, decode(prefix, &value)?)))
            .collect()
    }

    pub(crate) async fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(String, T)>> {
        self.page(prefix, "", usize::MAX).await
    }

    pub(crate) async fn watch(&self, key: &str) -> Result<WatchStream> {
        Ok(self.store.watch(&KeyRange::key(full_key(key)), self.store.revision()).await?)
    }

    pub(crate) async fn put(&self, key: &str, value: &impl Serialize) -> Result<()> {
        let mut batch = Batch::default();
        batch.put(key, value)?;
        self.commit(batch).await
    }

    pub(crate) async fn delete(&self, key: &str) -> Result<()> {
        let mut batch = Batch::default();
        batch.delete(key);
        self.commit(batch).await
    }

    pub(crate) async fn commit(&self, Batch { mut txn, changes }: Batch) -> Result<()> {
        txn.ops.extend(changes.into_iter().map(|(key, value)| match value {
            Some(value) => Op::Put { key, value },
            None => Op::Delete { key },
        }));
        match self.store.commit(txn).await? {
            Commit::Done { .. } => Ok(()),
            Commit::Conflict { .. } => {
                Err(Error::new(StatusCode::CONFLICT, "Conflict", "a concurrent request changed the same data; retry"))
            }
        }
    }
}

/// Changes that are committed atomically. The last change of a key wins.
#[derive(Default)]
pub(crate) struct Batch {
    txn: Txn,
    changes: BTreeMap<Bytes, Option<Bytes>>,
}

impl Batch {
    pub(crate) fn put(&mut self, key: &str, value: &impl Serialize) -> Result<()> {
        self.put_bytes(key, data::encode(value)?.into());
        Ok(())
    }

    pub(crate) fn put_bytes(&mut self, key: &str, value: Bytes) {
        self.changes.insert(full_key(key), Some(value));
    }

    pub(crate) fn delete(&mut self, key: &str) {
        self.changes.insert(full_key(key), None);
    }

    /// The batch must contain no other change under `prefix`.
    pub(crate) fn delete_prefix(&mut self, prefix: &str) {
        self.txn.ops.push(Op::DeleteRange { range: KeyRange::prefix(full_key(prefix)) });
    }
}
