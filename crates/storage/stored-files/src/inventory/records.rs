//! Reads and writes the inventory's keys in the store.

use crate::{Kind, Owner};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Condition, KeyRange, Op, RangeOptions, Revision, Store, Txn};

pub(super) const PREFIX: &str = KeyKind::File.prefix();
/// The value of a record without a length. Releases up to 0.1.4 wrote only this one, and read none.
pub(super) const NO_LENGTH: &str = "true";
const PAGE_ENTRIES: usize = 1024;
/// Every store driver accepts a transaction of this size.
const MAX_TXN_OPS: usize = 64;

/// The recorded file names, by kind and owner.
pub(super) type RecordedFiles = BTreeMap<(Kind, String), BTreeSet<String>>;

/// The condition under which records are added.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Precondition {
    None,
    /// Nothing would remove a record that is added after its owner has been deleted.
    OwnerExists,
}

/// The record of a disk image.
#[derive(PartialEq, Eq)]
pub(super) struct ImageRecord {
    pub(super) name: String,
    /// The greatest length that the image is known to have had.
    pub(super) length: Option<u64>,
    modified: Revision,
}

pub(super) struct Records(pub(super) Arc<dyn Store>);

impl Records {
    pub(super) async fn get(&self, key: &str) -> io::Result<Option<String>> {
        let entry = self.0.get(key.as_bytes(), None).await.map_err(io::Error::other)?;
        Ok(entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()))
    }

    pub(super) async fn put(&self, key: &str, value: &str) -> io::Result<()> {
        self.commit(None, vec![Op::Put { key: key.to_owned().into(), value: value.to_owned().into() }]).await
    }

    pub(super) async fn has_owner(&self, kind: Kind, owner: &str) -> io::Result<bool> {
        let Some(key) = owner_key(kind, owner) else { return Ok(true) };
        Ok(self.get(&key).await?.is_some())
    }

    pub(super) async fn names(&self, kind: Kind, owner: &str) -> io::Result<BTreeSet<String>> {
        Ok(self.read(key(kind, owner, "")).await?.into_values().flatten().collect())
    }

    /// The limit of a cluster's volumes bounds the result.
    pub(super) async fn images(&self, cluster: &str) -> io::Result<Vec<ImageRecord>> {
        let prefix = key(Kind::Volumes, cluster, "");
        let range = KeyRange::prefix(prefix.clone());
        let page = self.0.range(&range, RangeOptions::default()).await.map_err(io::Error::other)?;
        let records = page.entries.iter().map(|entry| ImageRecord {
            name: String::from_utf8_lossy(&entry.key[prefix.len()..]).into_owned(),
            length: String::from_utf8_lossy(&entry.value).parse().ok(),
            modified: entry.modified,
        });
        Ok(records.collect())
    }

    /// Writes nothing if `record` has changed since it was read.
    pub(super) async fn set_length(&self, cluster: &str, record: &ImageRecord, length: u64) -> io::Result<()> {
        let key = key(Kind::Volumes, cluster, &record.name);
        let conditions = vec![(key.clone().into(), Condition::ModifiedAt(record.modified))];
        let ops = vec![Op::Put { key: key.into(), value: length.to_string().into() }];
        self.0.commit(Txn { conditions, ops }).await.map(drop).map_err(io::Error::other)
    }

    pub(super) async fn all(&self) -> io::Result<RecordedFiles> {
        self.read(PREFIX.to_owned()).await
    }

    pub(super) async fn add(
        &self,
        kind: Kind,
        owner: &str,
        names: &BTreeSet<String>,
        precondition: Precondition,
    ) -> io::Result<()> {
        let required_key = match precondition {
            Precondition::None => None,
            Precondition::OwnerExists => owner_key(kind, owner),
        };
        let put = |name: &String| Op::Put { key: key(kind, owner, name).into(), value: NO_LENGTH.into() };
        let ops: Vec<Op> = names.iter().map(put).collect();
        for ops in ops.chunks(MAX_TXN_OPS) {
            self.commit(required_key.clone(), ops.to_vec()).await?;
        }
        Ok(())
    }

    pub(super) async fn remove(&self, kind: Kind, owner: &str, name: &str) -> io::Result<()> {
        self.commit(None, vec![Op::Delete { key: key(kind, owner, name).into() }]).await
    }

    pub(super) async fn remove_owner(&self, logical_cluster: &str) -> io::Result<()> {
        let range = KeyRange::prefix(KeyKind::ClusterFile.key(logical_cluster));
        // Most clusters have no file, and their deletion then needs no further write.
        if self.0.count(&range, None).await.map_err(io::Error::other)? == 0 {
            return Ok(());
        }
        self.commit(None, vec![Op::DeleteRange { range }]).await
    }

    async fn read(&self, prefix: String) -> io::Result<RecordedFiles> {
        let mut range = KeyRange::prefix(prefix);
        let mut files = RecordedFiles::new();
        loop {
            let options = RangeOptions { at: None, limit: NonZeroUsize::new(PAGE_ENTRIES) };
            let page = self.0.range(&range, options).await.map_err(io::Error::other)?;
            for entry in &page.entries {
                if let Some((kind, owner, name)) = Kind::parse(&String::from_utf8_lossy(&entry.key[PREFIX.len()..])) {
                    files.entry((kind, owner.to_owned())).or_default().insert(name.to_owned());
                }
            }
            match page.entries.last() {
                Some(last) if page.more => range.start = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(files),
            }
        }
    }

    /// Writes nothing if `required_key` does not exist.
    async fn commit(&self, required_key: Option<String>, ops: Vec<Op>) -> io::Result<()> {
        let conditions = required_key.into_iter().map(|key| (key.into(), Condition::Present)).collect();
        self.0.commit(Txn { conditions, ops }).await.map(drop).map_err(io::Error::other)
    }
}

fn key(kind: Kind, owner: &str, name: &str) -> String {
    format!("{PREFIX}{}/{name}", kind.relative_path(owner))
}

/// Returns the key that exists for as long as the owner does, unless the owner is permanent.
fn owner_key(kind: Kind, owner: &str) -> Option<String> {
    match kind.declaration().owner {
        Owner::Cluster | Owner::Account => Some(KeyKind::LogicalCluster.key(owner)),
        Owner::ImageStore => None,
    }
}
