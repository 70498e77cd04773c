//! Makes the server of a migrated state directory the first replica.
//!
//! Until it has started, only that directory has the records of the VMs and of the rented nodes' disks. Another replica
//! would report those disks as detached.

use super::identity;
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use std::path::Path;
use store::keys::KeyKind;
use store::{Op, Store, Txn};

/// The value is the name of the replica that must start first.
const FIRST_REPLICA_KEY: Bytes = Bytes::from_static(KeyKind::FirstReplica.prefix().as_bytes());

/// Records in the target of a migration that the server of `state_dir` must start first. The caller must have locked
/// that directory.
pub async fn reserve_first_start(store: &dyn Store, state_dir: &Path) -> Result<()> {
    let op = Op::Put { key: FIRST_REPLICA_KEY, value: identity::name(state_dir)?.into() };
    store.commit(Txn { conditions: Vec::new(), ops: vec![op] }).await.context("cannot record the first replica")?;
    Ok(())
}

/// Returns the replica that must start first, if it has not started yet.
pub(super) async fn first_replica(store: &dyn Store) -> Result<Option<String>> {
    let entry = store.get(&FIRST_REPLICA_KEY, None).await.context("cannot read the first replica")?;
    Ok(entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()))
}

pub(super) fn require_first(first_replica: Option<&str>, name: &str) -> Result<()> {
    match first_replica {
        Some(first) if first != name => bail!(
            "the store was migrated from the state directory of the replica {first}, which has not started on it yet. \
             Start that server first, because only it knows its nodes and their disks. If its state directory is \
             lost, add --skip-replica-check migration"
        ),
        _ => Ok(()),
    }
}

/// Admits the other replicas.
pub(super) async fn finish(store: &dyn Store) -> Result<()> {
    let txn = Txn { conditions: Vec::new(), ops: vec![Op::Delete { key: FIRST_REPLICA_KEY }] };
    store.commit(txn).await.context("cannot record the first start after the migration")?;
    Ok(())
}
