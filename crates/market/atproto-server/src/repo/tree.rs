//! Operations on a repository's Merkle search tree (MST).
//!
//! `jacquard_repo` edits the tree. This module adds proofs, garbage collection and validation of untrusted nodes.
//!
//! The tree maps the paths of an AT Protocol account's records to their content hashes (CIDs). Its nodes are stored as
//! *blocks*, also by hash. A *proof* is the subset of nodes with which a reader can undo a commit's changes and arrive
//! at the previous root, without having the whole tree.

#[cfg(test)]
mod tests;

use super::{Blocks, Nodes, RecordOp};
use crate::error::{Error, Result};
use atproto::data::{self, Cid};
use bytes::Bytes;
use jacquard_repo::mst::NodeData;
use jacquard_repo::{BlockStore, Mst};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A key's level is half the number of leading zero bits of its hash. A deeper tree would need a key whose hash starts
/// with 64 zero bits.
const MAX_DEPTH: usize = 32;
/// A node with no entries and no left subtree: `{"e": [], "l": null}` in CBOR.
pub(crate) const EMPTY_NODE: Bytes = Bytes::from_static(b"\xa2\x61e\x80\x61l\xf6");

pub(crate) fn empty_root() -> Cid {
    data::block_cid(&EMPTY_NODE)
}

struct Node {
    block: Bytes,
    /// Record paths and CIDs.
    leaves: Vec<(String, Cid)>,
    /// The subtree before each leaf, and the one after the last leaf.
    children: Vec<Option<Cid>>,
}

impl Node {
    fn parse(block: Bytes) -> Result<Self> {
        let data: NodeData = data::decode(&block)?;
        let mut node = Self { block, leaves: Vec::new(), children: vec![data.left] };
        for entry in data.entries {
            let previous = node.leaves.last().map_or("", |(path, _)| path);
            let prefix = previous.get(..usize::from(entry.prefix_len)).filter(|_| entry.key_suffix.is_ascii());
            let prefix = prefix.ok_or_else(|| Error::invalid("a tree node has a malformed key"))?;
            node.leaves.push((format!("{prefix}{}", String::from_utf8_lossy(&entry.key_suffix)), entry.value));
            node.children.push(entry.tree);
        }
        Ok(node)
    }

    async fn load(nodes: &Nodes, cid: Cid) -> Result<Self> {
        Self::parse(nodes.get(&cid).await?.ok_or_else(|| Error::internal(format!("tree node {cid} is missing")))?)
    }
}

/// The result of [`update`].
pub(crate) struct Update {
    pub(crate) root: Cid,
    pub(crate) added: Blocks,
    pub(crate) removed: Vec<Cid>,
    /// The added nodes, and those that a consumer needs to invert the operations.
    pub(crate) proof: Blocks,
}

/// Applies `ops`. `nodes` must contain exactly the tree at `old_root`.
pub(crate) async fn update(nodes: Nodes, old_root: Cid, ops: &[RecordOp]) -> Result<Update> {
    let (root, added) = apply(&nodes, old_root, ops).await?.collect_blocks_sequential().await?;
    // The new tree consists of the added nodes and the old subtrees that they point to. Other old nodes are garbage.
    let mut reachable = BTreeSet::from([root]);
    for block in added.values() {
        reachable.extend(Node::parse(block.clone())?.children.into_iter().flatten());
    }
    let (mut removed, mut pending) = (Vec::new(), vec![old_root]);
    while let Some(cid) = pending.pop() {
        if !reachable.contains(&cid) {
            pending.extend(Node::load(&nodes, cid).await?.children.into_iter().flatten());
            removed.push(cid);
        }
    }
    nodes.put_many(added.clone()).await?;
    let mut proof = added.clone();
    for op in ops {
        proof.extend(covering_proof(&nodes, root, &op.path).await?);
    }
    Ok(Update { root, added, removed, proof })
}

/// Undoes `ops` on an untrusted partial tree, and returns the previous root.
pub(crate) async fn invert(blocks: Blocks, root: Cid, ops: &[RecordOp]) -> Result<Cid> {
    // `jacquard_repo` panics on malformed keys and recurses without a limit, so the nodes are validated first.
    let nodes = Nodes::in_memory(blocks);
    walk(&nodes, root).await?;
    let inverse: Vec<_> = ops.iter().rev().map(RecordOp::inverse).collect();
    Ok(apply(&nodes, root, &inverse).await?.root().await?)
}

async fn apply(nodes: &Nodes, root: Cid, ops: &[RecordOp]) -> Result<Mst<Nodes>> {
    let nodes = Arc::new(nodes.clone());
    let mut tree = Mst::load(nodes.clone(), root, None);
    for op in ops {
        if tree.get(&op.path).await? != op.prev {
            return Err(Error::invalid(format!("the operation on {} does not match the tree", op.path)));
        }
        tree = match op.cid {
            Some(cid) => tree.add(&op.path, cid).await?,
            None => tree.delete(&op.path).await?,
        };
        // An emptied `Mst` keeps its height, so the next insertion would create a non-canonical root.
        if tree.at_index(0).await?.is_none() {
            tree = Mst::new(nodes.clone());
        }
    }
    Ok(tree)
}

/// Returns the nodes on the way to `path` and to its two neighbors. They prove its presence or absence.
pub(crate) async fn covering_proof(nodes: &Nodes, root: Cid, path: &str) -> Result<Blocks> {
    let (mut proof, mut pending) = (Blocks::new(), vec![root]);
    while let Some(cid) = pending.pop() {
        let node = Node::load(nodes, cid).await?;
        let adjacent = match node.leaves.binary_search_by(|(leaf, _)| leaf.as_str().cmp(path)) {
            Ok(index) => index..=index + 1,
            Err(index) => index..=index,
        };
        pending.extend(node.children[adjacent].iter().flatten());
        proof.insert(cid, node.block);
    }
    Ok(proof)
}

/// The result of [`walk`].
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) nodes: Blocks,
    /// Record CIDs by path.
    pub(crate) records: BTreeMap<String, Cid>,
    pub(crate) has_missing_nodes: bool,
}

/// Reads and validates every available node of a tree.
pub(crate) async fn walk(nodes: &Nodes, root: Cid) -> Result<Contents> {
    let (mut contents, mut pending) = (Contents::default(), vec![(root, 0)]);
    while let Some((cid, depth)) = pending.pop() {
        let Some(block) = nodes.get(&cid).await? else {
            contents.has_missing_nodes = true;
            continue;
        };
        let node = Node::parse(block)?;
        if depth > MAX_DEPTH || contents.nodes.insert(cid, node.block).is_some() {
            return Err(Error::invalid("the tree is too deep or contains a node twice"));
        }
        contents.records.extend(node.leaves);
        pending.extend(node.children.into_iter().flatten().map(|child| (child, depth + 1)));
    }
    Ok(contents)
}
