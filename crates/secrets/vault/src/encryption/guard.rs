//! Protects the encryption label of a shared store, which is one of its entries and names its key.

use async_trait::async_trait;
use bytes::Bytes;
use std::sync::Arc;
use store::shards::ShardMask;
use store::{
    Commit, Condition, Entry, Error, KeyRange, Op, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream,
};

pub(super) const LABEL_KEY: Bytes = Bytes::from_static(b"\0encryption");
/// Smaller keys are reserved.
const FIRST_KEY: Bytes = Bytes::from_static(&[1]);

/// A store that hides the reserved keys, and writes encrypted values only while the label is unchanged. A server that
/// was left running during a rotation thus cannot store a value under the old key.
pub(super) struct LabelGuard {
    inner: Arc<dyn Store>,
    label_revision: Revision,
    encrypted_prefixes: Vec<String>,
}

impl LabelGuard {
    pub(super) fn new(inner: Arc<dyn Store>, label_revision: Revision, encrypted_prefixes: Vec<String>) -> Self {
        Self { inner, label_revision, encrypted_prefixes }
    }

    fn writes_encrypted_value(&self, op: &Op) -> bool {
        let Op::Put { key, .. } = op else { return false };
        self.encrypted_prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }
}

fn without_reserved(range: &KeyRange) -> KeyRange {
    KeyRange { start: range.start.clone().max(FIRST_KEY), end: range.end.clone() }
}

fn is_reserved(key: &[u8]) -> bool {
    key.first() == Some(&0)
}

#[async_trait]
impl Store for LabelGuard {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        Ok(self.inner.get(key, at).await?.filter(|_| !is_reserved(key)))
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        self.inner.range(&without_reserved(range), options).await
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        self.inner.count(&without_reserved(range), at).await
    }

    async fn commit(&self, mut txn: Txn) -> Result<Commit, Error> {
        for op in &mut txn.ops {
            match op {
                Op::Put { key, .. } | Op::Delete { key } if is_reserved(key) => {
                    return Err(Error::Invalid("keys that start with a zero byte are reserved".to_owned()));
                }
                Op::DeleteRange { range } => *range = without_reserved(range),
                _ => {}
            }
        }
        if txn.ops.iter().any(|op| self.writes_encrypted_value(op)) {
            txn.conditions.insert(0, (LABEL_KEY, Condition::ModifiedAt(self.label_revision)));
        }
        match self.inner.commit(txn).await? {
            Commit::Conflict { key, .. } if key == LABEL_KEY => Err(Error::Failed(
                "the encryption key was rotated; restart the server with the new key file".to_owned(),
            )),
            commit => Ok(commit),
        }
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.inner.watch(&without_reserved(range), after).await
    }

    async fn watch_shards(&self, range: &KeyRange, after: Revision, shards: ShardMask) -> Result<WatchStream, Error> {
        self.inner.watch_shards(&without_reserved(range), after, shards).await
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
