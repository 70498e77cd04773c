//! A fork, a restore in place and a deletion treat each kind of private key as it is declared.

use super::restores::{BackupDirectory, back_up};
use anyhow::{Context, Result};
use e2e::gateway::{block_on, string};
use e2e::{TestEnv, WAIT_TIMEOUT, until};
use std::collections::BTreeMap;
use store::keys::{Deletion, Fork, InPlace, KeyKind};
use store::{KeyRange, Op, RangeOptions, Txn};

/// JSON permits this after a value, and the server never writes it.
const PADDING: &str = "\t\t";
const TIME: &str = r#""2026-01-01T00:00:00Z""#;

type Entries = BTreeMap<String, Vec<u8>>;

/// The kinds that belong to a cluster, except for the markers with which the server would refuse the operations.
fn checked_kinds() -> impl Iterator<Item = KeyKind> {
    let blocking = [KeyKind::PurgeMarker, KeyKind::StagingMarker, KeyKind::RestoreMarker, KeyKind::ReplacingMarker];
    KeyKind::ALL.iter().copied().filter(move |kind| kind.has_cluster() && !blocking.contains(kind))
}

/// Returns a value that the server accepts, and that it would not write for another cluster.
fn marked_value(kind: KeyKind, current: Option<&[u8]>) -> Result<Vec<u8>> {
    let certificate = serde_json::to_string(&api::account::CertificateRecord::default())?;
    let json = match kind {
        // The time of its creation identifies a secret.
        KeyKind::ClusterSecret => return Ok(current.context("the secret is not in the store")?.to_vec()),
        KeyKind::LogicalCluster | KeyKind::Closed => str::from_utf8(current.context("the cluster lacks a record")?)?,
        KeyKind::Sleep => r#""Asleep""#,
        KeyKind::IgnoresWork => "true",
        KeyKind::Work => r#"{"writtenAt": "2026-01-01T00:00:00Z", "object": "Shirt a"}"#,
        KeyKind::AnsweredWork | KeyKind::LastResponse | KeyKind::LastDenied | KeyKind::SignedOutUntil => TIME,
        KeyKind::JoinedNodes => r#"{"names": [], "history": {"samples": [], "nodeSeconds": 0}}"#,
        KeyKind::Certificate => certificate.as_str(),
        KeyKind::CustomKind | KeyKind::LastReleased => r#""example""#,
        _ => "{}",
    };
    Ok([json, PADDING].concat().into())
}

/// Applies `ops` to the store of a stopped server, and returns all of its private keys.
fn update_store(env: &TestEnv, ops: Vec<Op>) -> Result<Entries> {
    block_on(async {
        let store = server_base::encryption::open_store(
            &env.directory().join("state"),
            None,
            store::embedded::Options::default(),
        )
        .await?;
        if !ops.is_empty() {
            store.commit(Txn { conditions: Vec::new(), ops }).await?;
        }
        let mut entries = Entries::new();
        for entry in store.range(&KeyRange::prefix(""), RangeOptions::default()).await?.entries {
            if !entry.key.starts_with(store::shards::PREFIX.as_bytes()) {
                entries.insert(String::from_utf8(entry.key.to_vec())?, entry.value.to_vec());
            }
        }
        Ok(entries)
    })
}

fn logical_cluster(env: &TestEnv, name: &str) -> Result<String> {
    string(&env.root_kubectl().get(&format!("cluster/{name}"))?["status"]["logicalCluster"])
}

#[test]
fn each_kind_of_key_is_forked_restored_in_place_and_deleted_as_declared() -> Result<()> {
    let directory = BackupDirectory::new()?;
    let env = TestEnv::simulated(&[&directory.flag(), "--backup-interval=0"])?;
    for name in ["source", "restored"] {
        env.run(&["cluster", "create", name])?;
    }
    let backup = back_up(&env)?;
    for name in ["source", "restored"] {
        env.run(&["secret", "put", name, "example", "--from-literal=password=first"])?;
        env.run(&["cluster", "stop", name])?;
    }
    let source = logical_cluster(&env, "source")?;
    let restored = logical_cluster(&env, "restored")?;
    env.stop()?;

    let initial = update_store(&env, Vec::new())?;
    let mut ops = Vec::new();
    for kind in checked_kinds() {
        for key in [kind.example(&source), kind.example(&restored)] {
            let value = marked_value(kind, initial.get(&key).map(Vec::as_slice))?;
            ops.push(Op::Put { key: key.into(), value: value.into() });
        }
    }
    let before = update_store(&env, ops)?;

    env.start()?;
    env.run(&["cluster", "fork", "source", "fork"])?;
    let fork = logical_cluster(&env, "fork")?;
    env.run(&["cluster", "restore", "restored", "--in-place", "--backup", &backup])?;
    env.run(&["cluster", "delete", "source"])?;
    until("the deletion", WAIT_TIMEOUT, || Ok(env.root_kubectl().names(&["clusters"])?.len() == 2))?;
    env.stop()?;
    let after = update_store(&env, Vec::new())?;

    for kind in checked_kinds() {
        let declaration = kind.declaration();
        let is_copied = after.get(&kind.example(&fork)) == before.get(&kind.example(&source));
        assert_eq!(is_copied, declaration.fork == Fork::Copied, "{kind:?} in a fork");
        let is_unchanged = after.get(&kind.example(&restored)) == before.get(&kind.example(&restored));
        assert_eq!(is_unchanged, declaration.in_place == InPlace::Kept, "{kind:?} in a restore in place");
        let remains = after.contains_key(&kind.example(&source));
        assert_eq!(remains, declaration.deletion == Deletion::Kept, "{kind:?} in a deletion");
    }
    for key in initial.keys().chain(after.keys()) {
        assert!(KeyKind::of(key.as_bytes()).is_some(), "the key {key} has no kind");
    }
    env.discard()
}
