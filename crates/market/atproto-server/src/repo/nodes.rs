//! The source of a repository's encoded tree nodes (blocks), by content hash (CID).

use super::Blocks;
use crate::db::Db;
use crate::error::Result;
use atproto::data::Cid;
use bytes::Bytes;

/// Blocks in memory, layered over those in the store. Writes stay in memory: the PDS commits them in its own batch.
pub(crate) struct Nodes {
    memory: Blocks,
    /// The store and the key prefix of one repository's nodes.
    stored: Option<(Db, String)>,
}

impl Nodes {
    pub(crate) fn in_memory(blocks: Blocks) -> Self {
        Self { memory: blocks, stored: None }
    }

    pub(crate) fn stored(db: Db, prefix: String) -> Self {
        Self { memory: Blocks::new(), stored: Some((db, prefix)) }
    }

    pub(super) async fn get(&self, cid: &Cid) -> Result<Option<Bytes>> {
        match (self.memory.get(cid), &self.stored) {
            (None, Some((db, prefix))) => db.get_bytes(&format!("{prefix}{cid}")).await,
            (block, _) => Ok(block.cloned()),
        }
    }

    pub(super) fn extend(&mut self, blocks: Blocks) {
        self.memory.extend(blocks);
    }
}
