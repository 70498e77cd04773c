//! The source of tree nodes for `jacquard_repo`.
//!
//! That crate implements the Merkle tree of an AT Protocol repository. It reads and writes encoded nodes (blocks) by
//! content hash (CID) through its `BlockStore` trait, which this file implements for the account server (PDS) and the
//! relay.

use super::Blocks;
use crate::db::Db;
use atproto::data::Cid;
use bytes::Bytes;
use jacquard_repo::{BlockStore, CommitData, MemoryBlockStore, RepoError, Result};

/// Blocks in memory, layered over those in the store. Writes stay in memory: the PDS commits them in its own batch.
#[derive(Clone)]
pub(crate) struct Nodes {
    memory: MemoryBlockStore,
    /// The store and the key prefix of one repository's nodes.
    stored: Option<(Db, String)>,
}

impl Nodes {
    pub(crate) fn in_memory(blocks: Blocks) -> Self {
        Self { memory: MemoryBlockStore::new_from_blocks(blocks), stored: None }
    }

    pub(crate) fn stored(db: Db, prefix: String) -> Self {
        Self { memory: MemoryBlockStore::new(), stored: Some((db, prefix)) }
    }
}

impl BlockStore for Nodes {
    async fn get(&self, cid: &Cid) -> Result<Option<Bytes>> {
        match (self.memory.get(cid).await?, &self.stored) {
            (None, Some((db, prefix))) => db.get_bytes(&format!("{prefix}{cid}")).await.map_err(RepoError::storage),
            (block, _) => Ok(block),
        }
    }

    async fn has(&self, cid: &Cid) -> Result<bool> {
        Ok(self.get(cid).await?.is_some())
    }

    async fn get_many(&self, cids: &[Cid]) -> Result<Vec<Option<Bytes>>> {
        let mut blocks = Vec::new();
        for cid in cids {
            blocks.push(self.get(cid).await?);
        }
        Ok(blocks)
    }

    async fn put(&self, block: &[u8]) -> Result<Cid> {
        self.memory.put(block).await
    }

    async fn put_many(&self, blocks: impl IntoIterator<Item = (Cid, Bytes)> + Send) -> Result<()> {
        self.memory.put_many(blocks).await
    }

    async fn apply_commit(&self, commit: CommitData) -> Result<()> {
        self.memory.apply_commit(commit).await
    }
}
