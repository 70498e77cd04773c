//! Inserts, replaces and deletes the keys of a Merkle search tree.
//!
//! The hash of a key determines its *layer*. All keys of a node have the same layer, and its children are one layer
//! lower. A node without keys exists only above another node, and the root has keys unless the tree is empty. Equal
//! contents therefore give equal trees. An edit reads only the nodes on the way to its key and the key's neighbors.

use super::{Node, Nodes, RecordOp, Subtree};
use crate::error::{Error, Result};
use crate::repo::{Blocks, MAX_PATH_BYTES};
use atproto::data::{self, Cid};
use std::collections::BTreeSet;

/// The difference between two trees.
pub(super) struct Changes {
    pub(super) root: Cid,
    pub(super) added: Blocks,
    pub(super) removed: Vec<Cid>,
}

/// Applies `ops` to the tree at `root`.
pub(super) async fn apply(nodes: &Nodes, root: Cid, ops: &[RecordOp]) -> Result<Changes> {
    if ops.is_empty() {
        return Ok(Changes { root, added: Blocks::new(), removed: Vec::new() });
    }
    let mut editor = Editor { nodes, written: Blocks::new(), taken: BTreeSet::new() };
    let mut root = editor.take(Some(root)).await?;
    for op in ops {
        validate_path(&op.path)?;
        let op_layer = layer_for_key(&op.path);
        let root_layer = root.leaves.first().map_or(op_layer, |(path, _)| layer_for_key(path));
        for _ in root_layer..op_layer {
            root = Node { leaves: Vec::new(), children: vec![editor.write_subtree(&root)?] };
        }
        editor.edit(&mut root, root_layer.saturating_sub(op_layer), op).await?;
        while root.leaves.is_empty() && root.children[0].is_some() {
            root = editor.take(root.children[0]).await?;
        }
    }
    let root = editor.write(&root)?;
    let Editor { written: mut added, taken, .. } = editor;
    let removed = taken.iter().filter(|cid| !added.contains_key(*cid)).copied().collect();
    added.retain(|cid, _| !taken.contains(cid));
    Ok(Changes { root, added, removed })
}

/// Returns half the number of leading zero bits of the key's hash.
pub(super) fn layer_for_key(key: &str) -> usize {
    let hash = atproto::sha256(key);
    let bit_pairs = hash.iter().flat_map(|byte| [6, 4, 2, 0].map(|shift| (byte >> shift) & 3));
    bit_pairs.take_while(|pair| *pair == 0).count()
}

fn validate_path(path: &str) -> Result<()> {
    let is_segment = |segment: &str| {
        !segment.is_empty() && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:~-".contains(&byte))
    };
    match path.split_once('/') {
        Some((collection, key)) if path.len() <= MAX_PATH_BYTES && is_segment(collection) && is_segment(key) => Ok(()),
        _ => Err(Error::invalid("the path of an operation is not a valid collection/rkey")),
    }
}

/// Takes each node that it reads out of the tree, and writes its replacement.
struct Editor<'a> {
    nodes: &'a Nodes,
    /// The written nodes that are still in the tree.
    written: Blocks,
    /// The nodes that were taken from `nodes`.
    taken: BTreeSet<Cid>,
}

impl Editor<'_> {
    async fn take(&mut self, subtree: Subtree) -> Result<Node> {
        let Some(cid) = subtree else {
            return Ok(Node { leaves: Vec::new(), children: vec![None] });
        };
        if let Some(block) = self.written.remove(&cid) {
            return Node::parse(&block);
        }
        self.taken.insert(cid);
        Node::parse(&super::load(self.nodes, cid).await?)
    }

    fn write(&mut self, node: &Node) -> Result<Cid> {
        let block = node.encode()?;
        let cid = data::block_cid(&block);
        self.written.insert(cid, block.into());
        Ok(cid)
    }

    fn write_subtree(&mut self, node: &Node) -> Result<Subtree> {
        let is_empty = node.leaves.is_empty() && node.children[0].is_none();
        if is_empty { Ok(None) } else { self.write(node).map(Some) }
    }

    /// Applies an operation whose key belongs `depth` layers below `node`.
    async fn edit(&mut self, node: &mut Node, depth: usize, op: &RecordOp) -> Result<()> {
        match (node.search(&op.path), op.prev, op.cid) {
            (Err(index), ..) if depth > 0 => {
                let mut child = self.take(node.children[index]).await?;
                Box::pin(self.edit(&mut child, depth - 1, op)).await?;
                node.children[index] = self.write_subtree(&child)?;
            }
            (Err(index), None, Some(cid)) => {
                let (before, after) = self.split(node.children[index], &op.path).await?;
                node.leaves.insert(index, (op.path.clone(), cid));
                node.children[index] = before;
                node.children.insert(index + 1, after);
            }
            (Ok(index), Some(prev), Some(cid)) if node.leaves[index].1 == prev => node.leaves[index].1 = cid,
            (Ok(index), Some(prev), None) if node.leaves[index].1 == prev => {
                node.leaves.remove(index);
                let after = node.children.remove(index + 1);
                node.children[index] = self.join(node.children[index], after).await?;
            }
            _ => return Err(Error::invalid(format!("the operation on {} does not match the tree", op.path))),
        }
        Ok(())
    }

    /// Returns the subtrees with the keys before and after `path`.
    async fn split(&mut self, subtree: Subtree, path: &str) -> Result<(Subtree, Subtree)> {
        if subtree.is_none() {
            return Ok((None, None));
        }
        let mut before = self.take(subtree).await?;
        let Err(index) = before.search(path) else {
            return Err(Error::invalid(format!("the tree has {path} in the wrong layer")));
        };
        let mut after = Node { leaves: before.leaves.split_off(index), children: before.children.split_off(index) };
        let (child_before, child_after) = Box::pin(self.split(after.children[0], path)).await?;
        before.children.push(child_before);
        after.children[0] = child_after;
        Ok((self.write_subtree(&before)?, self.write_subtree(&after)?))
    }

    /// Joins two adjacent subtrees of one layer.
    async fn join(&mut self, before: Subtree, after: Subtree) -> Result<Subtree> {
        if before.is_none() || after.is_none() {
            return Ok(before.or(after));
        }
        let mut node = self.take(before).await?;
        let mut after = self.take(after).await?;
        after.children[0] = Box::pin(self.join(node.children.pop().flatten(), after.children[0])).await?;
        node.leaves.append(&mut after.leaves);
        node.children.append(&mut after.children);
        self.write_subtree(&node)
    }
}
