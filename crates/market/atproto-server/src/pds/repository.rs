//! Stores repositories. Only the latest tree is kept, so readers use a snapshot of the store.
//!
//! An account's `head` is the latest signed commit, and its `data` is the tree's root. `swapRecord` and `swap_commit`
//! are compare-and-swap preconditions on the CID of a record or of the head.

use super::Pds;
use super::accounts::{StoredAccount, account_key};
use crate::db::{Batch, Db};
use crate::error::{Error, Result};
use crate::repo::{Blocks, Commit, Nodes, RecordOp, tree};
use atproto::data::{Cid, block_cid};
use atproto::{AtIdentifier, CidString, Did};
use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) fn repo_prefix(did: &Did) -> String {
    format!("pds/repos/{did}/")
}

fn node_prefix(did: &Did) -> String {
    format!("{}nodes/", repo_prefix(did))
}

pub(super) fn node_key(did: &Did, cid: &Cid) -> String {
    format!("{}{cid}", node_prefix(did))
}

fn record_key(did: &Did, path: &str) -> String {
    format!("{}records/{path}", repo_prefix(did))
}

/// A consistent view of one repository.
pub(super) struct Snapshot {
    db: Db,
    pub(super) account: StoredAccount,
}

impl Snapshot {
    pub(super) async fn record(&self, path: &str) -> Result<Option<Bytes>> {
        self.db.get_bytes(&record_key(&self.account.did, path)).await
    }

    pub(super) fn nodes(&self) -> Nodes {
        Nodes::stored(self.db.clone(), node_prefix(&self.account.did))
    }

    pub(super) async fn contents(&self) -> Result<tree::Contents> {
        tree::walk(&self.nodes(), self.account.head.data).await
    }
}

/// A requested change of one record.
pub(super) struct Write {
    pub(super) path: String,
    /// The encoded record, or `None` to delete it.
    pub(super) record: Option<Bytes>,
    pub(super) precondition: Precondition,
}

/// The state that a record must have before a [`Write`].
pub(super) enum Precondition {
    Any,
    Absent,
    Present,
    /// The value of `swapRecord`: a CID, or `None` for an absent record.
    Swap(Option<String>),
}

impl Write {
    pub(super) fn cid(&self) -> Option<Cid> {
        self.record.as_deref().map(block_cid)
    }

    fn check_precondition(&self, current: Option<Cid>) -> Result<()> {
        match &self.precondition {
            Precondition::Absent if current.is_some() => {
                Err(Error::invalid(format!("the record {} already exists", self.path)))
            }
            Precondition::Present if current.is_none() => {
                Err(Error::invalid(format!("the record {} does not exist", self.path)))
            }
            Precondition::Swap(expected) if *expected != current.map(|cid| cid.to_string()) => {
                Err(Error::bad_request("InvalidSwap", format!("the record {} does not match swapRecord", self.path)))
            }
            _ => Ok(()),
        }
    }
}

impl Pds {
    pub(super) async fn snapshot(&self, repo: &AtIdentifier) -> Result<Snapshot> {
        let db = self.db.snapshot();
        let account = StoredAccount::find(&db, repo).await?.ok_or_else(|| Error::repo_not_found(repo))?;
        account.state.check_read(&account.did)?;
        Ok(Snapshot { account, db })
    }

    /// Applies all writes in one signed commit. Returns `None` if they change nothing.
    pub(super) async fn write(
        &self,
        did: &Did,
        writes: &[Write],
        swap_commit: Option<&CidString>,
    ) -> Result<Option<Commit>> {
        let _lock = self.write_lock.lock().await;
        let mut batch = Batch::default();
        let account: Option<StoredAccount> = self.db.get_for_update(&mut batch, &account_key(did)).await?;
        let mut account = account.filter(|account| account.active).ok_or_else(|| Error::repo_not_found(did))?;
        account.state.check_write()?;
        let parent = account.head;
        if swap_commit.is_some_and(|expected| expected.as_str() != parent.cid().to_string()) {
            return Err(Error::bad_request("InvalidSwap", format!("the latest commit is {}", parent.cid())));
        }
        let (ops, mut blocks) = self.write_records(&mut batch, did, writes).await?;
        if ops.is_empty() {
            return Ok(None);
        }

        let update = tree::update(Nodes::stored(self.db.clone(), node_prefix(did)), parent.data, &ops).await?;
        for cid in update.removed {
            batch.delete(&node_key(did, &cid));
        }
        for (cid, block) in update.added {
            batch.put_bytes(&node_key(did, &cid), block);
        }
        blocks.extend(update.proof);
        account.head =
            Commit::sign(did.clone(), parent.rev.successor(), update.root, &self.credentials(did).await?.signing_key);
        batch.put(&account_key(did), &account)?;
        self.events.commit(batch, vec![account.head.event(Some(&parent), ops, blocks)?]).await?;
        Ok(Some(account.head))
    }

    /// Checks the preconditions and adds the records to `batch`. Returns one operation per changed path, and the new records.
    async fn write_records(&self, batch: &mut Batch, did: &Did, writes: &[Write]) -> Result<(Vec<RecordOp>, Blocks)> {
        let mut last_writes: BTreeMap<&str, (Option<Cid>, &Write)> = BTreeMap::new();
        for write in writes {
            let stored = self.db.get_bytes(&record_key(did, &write.path)).await?.as_deref().map(block_cid);
            let earlier = last_writes.insert(&write.path, (stored, write));
            write.check_precondition(earlier.map_or(stored, |(_, earlier)| earlier.cid()))?;
        }
        let mut ops = Vec::new();
        let mut records = Blocks::new();
        for (stored, write) in last_writes.into_values().filter(|(stored, write)| *stored != write.cid()) {
            match &write.record {
                Some(record) => batch.put_bytes(&record_key(did, &write.path), record.clone()),
                None => batch.delete(&record_key(did, &write.path)),
            }
            records.extend(write.cid().zip(write.record.clone()));
            ops.push(RecordOp::new(&write.path, stored, write.cid()));
        }
        Ok((ops, records))
    }
}
