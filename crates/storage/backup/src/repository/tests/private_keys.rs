//! Each kind of private key is backed up and restored as it is declared.

use super::*;
use crate::archive::{Record, RecordSource};
use crate::server::{ExternalVault, drill_skipped_prefixes};
use store::keys::{Backup, KeyKind};

const SERVER: &str = "0000000a";
const CLUSTER: &str = "b";

async fn put(server: &Server, kinds: &[KeyKind]) {
    let put = |kind: &KeyKind| Op::Put { key: kind.example(CLUSTER).into(), value: "{}".into() };
    server.source.store.commit(Txn { conditions: Vec::new(), ops: kinds.iter().map(put).collect() }).await.unwrap();
}

/// Returns a moment that has the keys as changes, and a full backup.
async fn back_up(server: &Server, kinds: &[KeyKind]) -> (String, String) {
    let mut follower = server.follow().await;
    advance(&mut follower).await;
    put(server, kinds).await;
    let moment = follower.advance(Timestamp::now(), Vec::new()).await.unwrap().moment;
    drop(follower);
    (moment, server.back_up().await.id)
}

/// Returns the kinds that a backup or a moment has.
async fn saved(server: &Server, id: &str) -> Vec<KeyKind> {
    let mut reader = server.repository.read(id, |_| true).await.unwrap();
    let read_keys = move || {
        let mut keys = Vec::new();
        while let Some(record) = RecordSource::next_record(&mut reader)? {
            if let Record::Entry(entry) = record {
                keys.push(entry.key);
            }
        }
        Ok(keys)
    };
    let keys = blocking(read_keys).await.unwrap();
    KeyKind::ALL.iter().copied().filter(|kind| keys.contains(&kind.example(CLUSTER).into())).collect()
}

/// Returns the kinds that a restore writes.
async fn restored(server: &Server, id: &str, skipped_prefixes: Vec<&'static str>) -> Vec<KeyKind> {
    let mut reader = server.repository.read(id, |_| true).await.unwrap();
    let state = tempfile::tempdir().unwrap();
    let disk = disk(state.path());
    let store = Arc::new(Memory::default());
    let target = store.clone();
    blocking(move || crate::server::restore(&mut reader, &*target, &disk, &skipped_prefixes)).await.unwrap();
    let mut kinds = Vec::new();
    for kind in KeyKind::ALL {
        if store.get(kind.example(CLUSTER).as_bytes(), None).await.unwrap().is_some() {
            kinds.push(*kind);
        }
    }
    kinds
}

fn all_except(excluded: &[Backup]) -> Vec<KeyKind> {
    KeyKind::ALL.iter().copied().filter(|kind| !excluded.contains(&kind.declaration().backup)).collect()
}

#[tokio::test]
async fn each_kind_of_key_is_backed_up_and_restored_as_declared() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::new(SERVER, directory.path()).await;
    let (moment, full) = back_up(&server, KeyKind::ALL).await;

    assert_eq!(saved(&server, &full).await, all_except(&[Backup::Omitted]));
    assert_eq!(saved(&server, &moment).await, all_except(&[Backup::Omitted, Backup::Unrestored]));
    for id in [moment, full] {
        assert_eq!(restored(&server, &id, Vec::new()).await, all_except(&[Backup::Omitted, Backup::Unrestored]));
        assert_eq!(
            restored(&server, &id, drill_skipped_prefixes()).await,
            all_except(&[Backup::Omitted, Backup::Unrestored, Backup::NotInDrill])
        );
    }
}

/// A replica that starts with another address of OpenBao rewrites the reference.
#[tokio::test]
async fn a_backup_with_the_secrets_of_an_external_vault_never_refers_to_that_vault() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::new(SERVER, directory.path()).await;
    let vault = Arc::new(vault::Embedded::new(Arc::new(Memory::default())));
    server.source.vault = Some(ExternalVault::new(vault, KeyKind::VaultPlacement.prefix()));
    let (moment, full) = back_up(&server, &[KeyKind::VaultPlacement, KeyKind::CloudCosts]).await;
    for id in [moment, full] {
        assert_eq!(saved(&server, &id).await, [KeyKind::CloudCosts]);
    }
}
