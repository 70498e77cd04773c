//! A repository's Merkle search tree (MST): the encoding of its nodes, proofs, and the validation of untrusted nodes.
//!
//! The tree maps the paths of records to their CIDs. A *proof* is the subset of nodes with which a reader can undo a
//! commit's changes and arrive at the previous root, without having the whole tree.

mod edit;
#[cfg(test)]
mod tests;

use super::{Blocks, Nodes, RecordOp};
use crate::error::{Error, Result};
use atproto::data::{self, Cid};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A key's layer is half the number of leading zero bits of its hash. A deeper tree would need a key whose hash starts
/// with 64 zero bits.
const MAX_DEPTH: usize = 32;
/// A node with no entries and no left subtree: `{"e": [], "l": null}` in CBOR.
pub(crate) const EMPTY_NODE: Bytes = Bytes::from_static(b"\xa2\x61e\x80\x61l\xf6");

pub(crate) fn empty_root() -> Cid {
    data::block_cid(&EMPTY_NODE)
}

/// A node as it is stored.
#[derive(Serialize, Deserialize)]
struct EncodedNode {
    #[serde(rename = "e")]
    entries: Vec<EncodedEntry>,
    /// The subtree before the first entry.
    #[serde(rename = "l")]
    left: Subtree,
}

#[derive(Serialize, Deserialize)]
struct EncodedEntry {
    #[serde(rename = "k")]
    key_suffix: Bytes,
    /// The number of bytes that the key shares with the previous one. The type limits the size of a decoded node.
    #[serde(rename = "p")]
    prefix_len: u8,
    /// The subtree after this entry.
    #[serde(rename = "t")]
    right: Subtree,
    #[serde(rename = "v")]
    value: Cid,
}

/// The root of a subtree, or `None` if the subtree has no keys.
type Subtree = Option<Cid>;

struct Node {
    /// Record paths and CIDs.
    leaves: Vec<(String, Cid)>,
    /// The subtree before each leaf, and the one after the last leaf.
    children: Vec<Subtree>,
}

impl Node {
    fn parse(block: &[u8]) -> Result<Self> {
        let encoded: EncodedNode = data::decode(block)?;
        let mut node = Self { leaves: Vec::new(), children: vec![encoded.left] };
        for entry in encoded.entries {
            let previous = node.leaves.last().map_or("", |(path, _)| path);
            let prefix = match previous.get(..usize::from(entry.prefix_len)) {
                Some(prefix) if entry.key_suffix.is_ascii() => prefix,
                _ => return Err(Error::invalid("a tree node has a malformed key")),
            };
            node.leaves.push((format!("{prefix}{}", String::from_utf8_lossy(&entry.key_suffix)), entry.value));
            node.children.push(entry.right);
        }
        Ok(node)
    }

    fn encode(&self) -> Result<Vec<u8>> {
        let mut entries = Vec::new();
        let mut previous = "";
        for ((path, value), right) in self.leaves.iter().zip(&self.children[1..]) {
            let prefix_len = u8::try_from(common_prefix_len(previous, path)).unwrap_or(u8::MAX);
            let key_suffix = Bytes::copy_from_slice(&path.as_bytes()[usize::from(prefix_len)..]);
            entries.push(EncodedEntry { key_suffix, prefix_len, right: *right, value: *value });
            previous = path;
        }
        Ok(data::encode(&EncodedNode { entries, left: self.children[0] })?)
    }

    /// Returns the index of the leaf with `path`, or else that of the child in which it belongs.
    fn search(&self, path: &str) -> std::result::Result<usize, usize> {
        self.leaves.binary_search_by(|(leaf, _)| leaf.as_str().cmp(path))
    }
}

fn common_prefix_len(left: &str, right: &str) -> usize {
    left.bytes().zip(right.bytes()).take_while(|(left, right)| left == right).count()
}

async fn load(nodes: &Nodes, cid: Cid) -> Result<Bytes> {
    nodes.get(&cid).await?.ok_or_else(|| Error::internal(format!("tree node {cid} is missing")))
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
pub(crate) async fn update(mut nodes: Nodes, old_root: Cid, ops: &[RecordOp]) -> Result<Update> {
    let edit::Changes { root, added, removed } = edit::apply(&nodes, old_root, ops).await?;
    nodes.extend(added.clone());
    let mut proof = added.clone();
    for op in ops {
        proof.extend(covering_proof(&nodes, root, &op.path).await?);
    }
    Ok(Update { root, added, removed, proof })
}

/// Undoes `ops` on an untrusted partial tree, and returns the previous root.
pub(crate) async fn invert(blocks: Blocks, root: Cid, ops: &[RecordOp]) -> Result<Cid> {
    // An edit recurses through the tree, so its depth is checked first.
    let nodes = Nodes::in_memory(blocks);
    walk(&nodes, root).await?;
    let inverse: Vec<_> = ops.iter().rev().map(RecordOp::inverse).collect();
    Ok(edit::apply(&nodes, root, &inverse).await?.root)
}

/// Returns the nodes on the way to `path` and to its two neighbors. They prove its presence or absence.
pub(crate) async fn covering_proof(nodes: &Nodes, root: Cid, path: &str) -> Result<Blocks> {
    let mut proof = Blocks::new();
    let mut pending = vec![root];
    while let Some(cid) = pending.pop() {
        let block = load(nodes, cid).await?;
        let node = Node::parse(&block)?;
        let adjacent = match node.search(path) {
            Ok(index) => index..=index + 1,
            Err(index) => index..=index,
        };
        pending.extend(node.children[adjacent].iter().flatten());
        proof.insert(cid, block);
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
    let mut contents = Contents::default();
    let mut pending = vec![(root, 0)];
    while let Some((cid, depth)) = pending.pop() {
        let Some(block) = nodes.get(&cid).await? else {
            contents.has_missing_nodes = true;
            continue;
        };
        let node = Node::parse(&block)?;
        if depth > MAX_DEPTH || contents.nodes.insert(cid, block).is_some() {
            return Err(Error::invalid("the tree is too deep or contains a node twice"));
        }
        contents.records.extend(node.leaves);
        pending.extend(node.children.into_iter().flatten().map(|child| (child, depth + 1)));
    }
    Ok(contents)
}
