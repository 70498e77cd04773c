//! The relay's state of each repository, and the index by collection. The relay stores no records.
//!
//! The relay counts the records per collection as commits arrive, so that it can list the accounts that have any. In a
//! `RecordOp`, `prev` and `cid` are the record's CIDs before and after, or `None` if it is absent.

use crate::db::Batch;
use crate::error::{Error, Result};
use crate::repo::{Commit, RecordOp, collection_of, tree};
use atproto::data::Cid;
use atproto::{Did, Nsid, Tid};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const REPOS: &str = "relay/repos/";
const MAX_COLLECTIONS: usize = 1000;

pub(super) fn repo_key(did: &Did) -> String {
    format!("{REPOS}{did}")
}

pub(super) fn collection_prefix(collection: &str) -> String {
    format!("relay/collections/{collection}/")
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct RepoState {
    /// The name of the host that sent the last accepted event.
    pub(super) host: String,
    /// The reason why the account is inactive, such as `deleted`.
    pub(super) inactive_status: Option<String>,
    /// The revision of the last forwarded commit.
    pub(super) forwarded_rev: Option<Tid>,
    /// The commit that `record_counts` describes. After the relay has downloaded the whole repository, it can be newer
    /// than `forwarded_rev`.
    indexed: Option<Commit>,
    /// After [`Self::set_collections`], the counts are lower bounds.
    record_counts: BTreeMap<String, u64>,
}

impl RepoState {
    pub(super) fn has_indexed(&self, rev: &Tid) -> bool {
        self.indexed.as_ref().is_some_and(|commit| commit.rev >= *rev)
    }

    pub(super) fn indexed_root(&self) -> Cid {
        self.indexed.as_ref().map_or_else(tree::empty_root, |commit| commit.data)
    }

    /// Counts the operations of a commit that directly follows the indexed one.
    pub(super) fn advance(&mut self, commit: &Commit, ops: &[RecordOp]) -> Result<()> {
        for op in ops {
            let count = self.record_counts.entry(collection_of(&op.path).parse::<Nsid>()?.into()).or_default();
            *count = (*count + u64::from(op.cid.is_some())).saturating_sub(op.prev.is_some().into());
        }
        self.record_counts.retain(|_, count| *count > 0);
        if self.record_counts.len() > MAX_COLLECTIONS {
            return Err(Error::invalid(format!("the repository has more than {MAX_COLLECTIONS} collections")));
        }
        self.indexed = Some(commit.clone());
        Ok(())
    }

    /// Replaces the counts with those of a complete repository.
    pub(super) fn reset(&mut self, commit: &Commit, records: &BTreeMap<String, Cid>) -> Result<()> {
        self.record_counts.clear();
        self.advance(
            commit,
            &records.iter().map(|(path, cid)| RecordOp::new(path, None, Some(*cid))).collect::<Vec<_>>(),
        )
    }

    /// Replaces the counts with the collections that had a record at or after `commit`.
    pub(super) fn set_collections(&mut self, commit: Option<&Commit>, collections: Vec<String>) {
        self.record_counts = collections.into_iter().map(|collection| (collection, 1)).collect();
        self.indexed = commit.cloned();
    }

    /// Adds the deletion of the state and its index entries to `batch`.
    pub(super) fn delete(&self, batch: &mut Batch, did: &Did) {
        self.index_keys(did).iter().for_each(|key| batch.delete(key));
        batch.delete(&repo_key(did));
    }

    /// Adds the state to `batch`, with the index entries that differ from those of `previous`.
    pub(super) fn save(&self, batch: &mut Batch, did: &Did, previous: &Self) -> Result<()> {
        let old = previous.index_keys(did);
        let new = self.index_keys(did);
        old.difference(&new).for_each(|key| batch.delete(key));
        new.difference(&old).try_for_each(|key| batch.put(key, &true))?;
        batch.put(&repo_key(did), self)
    }

    fn index_keys(&self, did: &Did) -> BTreeSet<String> {
        if self.inactive_status.is_some() {
            return BTreeSet::new();
        }
        self.record_counts.keys().map(|collection| format!("{}{did}", collection_prefix(collection))).collect()
    }
}
