//! Tests of tree updates and proofs. Those that read `../shared/oracle` are skipped without it.
//!
//! `RecordOp::new` takes a path and the CIDs before and after, with `None` for absent.

use super::edit::layer_for_key;
use super::*;
use ipld_core::ipld;
use serde_json::Value;
use std::collections::BTreeSet;

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../shared/oracle/atproto");

fn read_oracle(name: &str) -> Option<String> {
    if !std::path::Path::new(ORACLE).exists() {
        test_support::skip!("{ORACLE} is absent");
    }
    Some(std::fs::read_to_string(format!("{ORACLE}/{name}")).unwrap())
}

fn vectors(name: &str) -> Vec<Value> {
    read_oracle(name).map(|text| serde_json::from_str(&text).unwrap()).unwrap_or_default()
}

#[derive(Debug, PartialEq)]
struct Tree {
    root: Cid,
    blocks: Blocks,
}

impl Tree {
    async fn build(records: impl IntoIterator<Item = (String, Cid)>) -> Self {
        let mut tree = Self { root: empty_root(), blocks: [(empty_root(), EMPTY_NODE)].into() };
        let ops: Vec<_> = records.into_iter().map(|(path, cid)| RecordOp::new(&path, None, Some(cid))).collect();
        tree.commit(&ops).await;
        tree
    }

    /// Applies `ops`, checks that the proof suffices to invert them, and returns the proof.
    async fn commit(&mut self, ops: &[RecordOp]) -> Blocks {
        let update = update(Nodes::in_memory(self.blocks.clone()), self.root, ops).await.unwrap();
        assert_eq!(invert(update.proof.clone(), update.root, ops).await, Ok(self.root), "{ops:?}");
        self.root = update.root;
        self.blocks.retain(|cid, _| !update.removed.contains(cid));
        self.blocks.extend(update.added);
        update.proof
    }
}

#[tokio::test]
async fn commit_proofs_match_the_interop_vectors() {
    for case in vectors("firehose/commit-proof-fixtures.json") {
        let cid = |field: &str| case[field].as_str().unwrap().parse::<Cid>().unwrap();
        let list = |field: &str| serde_json::from_value::<Vec<String>>(case[field].clone()).unwrap().into_iter();
        let leaf = cid("leafValue");
        let mut tree = Tree::build(list("keys").map(|path| (path, leaf))).await;
        assert_eq!(tree.root, cid("rootBeforeCommit"));
        let mut ops: Vec<_> = list("adds").map(|path| RecordOp::new(&path, None, Some(leaf))).collect();
        ops.extend(list("dels").map(|path| RecordOp::new(&path, Some(leaf), None)));
        let proof: BTreeSet<_> = tree.commit(&ops).await.keys().map(Cid::to_string).collect();
        assert_eq!(
            (tree.root, proof),
            (cid("rootAfterCommit"), list("blocksInProof").collect()),
            "{}",
            case["comment"]
        );
    }
}

#[test]
fn key_heights_and_prefixes_match_the_interop_vectors() {
    for case in vectors("mst/key_heights.json") {
        assert_eq!(case["height"], layer_for_key(case["key"].as_str().unwrap()));
    }
    // The second character of an example key is its height.
    for key in read_oracle("mst/example_keys.txt").unwrap_or_default().lines() {
        assert_eq!(layer_for_key(key).to_string(), key[1..2], "{key}");
    }
    for case in vectors("mst/common_prefix.json") {
        assert_eq!(case["len"], common_prefix_len(case["left"].as_str().unwrap(), case["right"].as_str().unwrap()));
    }
}

#[tokio::test]
async fn random_commits_leave_the_same_nodes_as_a_fresh_build() {
    for key_count in [3, 5, 12, 120] {
        let (mut tree, mut records) = (Tree::build([]).await, BTreeMap::new());
        for round in 0..100 {
            // Each round changes one to five paths. An absent record is created, and an existing one is usually deleted
            // and otherwise updated.
            let random = atproto::sha256([key_count, round]);
            let mut ops = Vec::new();
            for byte in &random[1..=1 + usize::from(random[0] % 5)] {
                let path = format!("a.b.c{key_count}/{}", byte % key_count);
                let prev = records.remove(&path);
                let cid = (prev.is_none() || *byte > 200).then(|| data::block_cid(&random));
                ops.push(RecordOp::new(&path, prev, cid));
                records.extend(cid.map(|cid| (path, cid)));
            }
            tree.commit(&ops).await;
            assert_eq!(tree, Tree::build(records.clone()).await, "{key_count} keys, round {round}");
        }
    }
}

#[tokio::test]
async fn malformed_and_deep_trees_are_refused() {
    let mut blocks = Blocks::new();
    let mut add = |node: data::Ipld| {
        let block = data::encode(&node).unwrap();
        let cid = data::block_cid(&block);
        blocks.insert(cid, block.into());
        cid
    };
    let key = data::Ipld::Bytes(b"a/b".into());
    // `l` is a node's left subtree and `e` its entries. This first entry claims to share a 9-byte prefix (`p`) with a
    // previous key, which does not exist.
    let bad_prefix = add(ipld!({"l": null, "e": [{"k": key, "p": 9, "t": null, "v": empty_root()}]}));
    let deep = (0..100).fold(empty_root(), |child, _| add(ipld!({"l": child, "e": []})));
    for (root, reason) in [(bad_prefix, "malformed key"), (deep, "too deep")] {
        let error = invert(blocks.clone(), root, &[RecordOp::new("a/b", None, Some(root))]).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test]
async fn an_operation_must_match_the_tree_and_have_a_valid_path() {
    let (stored, other) = (data::block_cid(b"stored"), data::block_cid(b"other"));
    let tree = Tree::build([("a/b".to_owned(), stored)]).await;
    for (op, reason) in [
        (RecordOp::new("a/b", None, Some(other)), "does not match"),
        (RecordOp::new("a/b", Some(other), None), "does not match"),
        (RecordOp::new("a/c", Some(stored), Some(other)), "does not match"),
        (RecordOp::new("a/b/c", None, Some(other)), "not a valid"),
        (RecordOp::new(&format!("a/{}", "b".repeat(255)), None, Some(other)), "not a valid"),
    ] {
        let error = update(Nodes::in_memory(tree.blocks.clone()), tree.root, &[op]).await.err().unwrap();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
