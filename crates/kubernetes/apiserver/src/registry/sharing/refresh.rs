//! Updates the bindings of an APIExport after the export has changed, and removes the record of a deleted export.
//!
//! A new schema revision needs no update, because consumers read it from the export's record. The update writes the
//! bindings' status, binds added resources and applies added claims. The key `apis/pending/<identity>` makes the work
//! survive a restart. All steps are idempotent, so every replica may run them.

use super::budget;
use super::exports::ENDPOINT_SLICES;
use crate::registry::accounts::Writer;
use crate::registry::transaction::Outcome;
use crate::registry::{Registry, Transaction};
use crate::storage::hibernation::Scan;
use crate::storage::keys::KeyParts;
use crate::storage::sharing::grants::{self, StoredGrant};
use crate::storage::sharing::{self, BINDINGS, EXPORTS};
use crate::storage::{Kind, Target, store_error};
use apimachinery::status::ApiError;
use futures_util::{StreamExt as _, stream};
use std::time::Duration;
use store::keys::KeyKind;
use store::{Condition, Entry, KeyRange, Op, RangeOptions, Txn, WatchItem};

const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Concurrent transactions share an fsync.
const CONCURRENT_UPDATES: usize = 16;

/// Updates the published URLs, and then processes the pending exports as they appear. Returns only if the server has no
/// APIBindings.
pub(crate) async fn run(registry: Registry) {
    let Some(kind) = registry.storage().sharing_kind(BINDINGS) else { return };
    if let Err(error) = refresh_urls(&registry).await {
        tracing::warn!(%error, "cannot update the URLs of APIExports");
    }
    loop {
        if let Err(error) = process_and_wait(&registry, kind).await {
            // The store reports its own unavailability.
            if error.code != 503 {
                tracing::warn!(%error, "cannot update the bindings of an APIExport; retrying");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Rewrites the objects whose status has the URL of a server that listened on another address.
async fn refresh_urls(registry: &Registry) -> Result<(), ApiError> {
    let storage = registry.storage();
    for kind in [EXPORTS, ENDPOINT_SLICES].into_iter().filter_map(|plural| storage.sharing_kind(plural)) {
        let mut scan = Scan::new(KeyRange::prefix(kind.key_prefix().to_owned()), &[], None);
        while let Some(entries) = scan.next_page(storage).await? {
            for entry in &entries {
                if let Some(parts) = KeyParts::parse(&entry.key, kind.key_prefix()) {
                    refresh_object(registry, kind, parts.cluster.to_owned(), parts.name.to_owned()).await?;
                }
            }
        }
    }
    Ok(())
}

async fn process_and_wait(registry: &Registry, kind: &Kind) -> Result<(), ApiError> {
    let range = KeyRange::prefix(KeyKind::PendingExport.prefix());
    let pending = registry.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
    let mut result = Ok(());
    for marker in &pending.entries {
        result = result.and(refresh_export(registry, kind, marker).await);
    }
    result?;
    let mut changes = registry.store().watch(&range, pending.revision).await.map_err(store_error)?;
    while let WatchItem::Progress(_) = changes.next().await.unwrap_or(Err(store::Error::Closed)).map_err(store_error)? {
    }
    Ok(())
}

async fn refresh_export(registry: &Registry, kind: &Kind, marker: &Entry) -> Result<(), ApiError> {
    let identity = String::from_utf8_lossy(&marker.key[KeyKind::PendingExport.prefix().len()..]).into_owned();
    // Every binding grants its provider access to the APIBinding itself, so those grants list the consumers.
    let prefix = grants::prefix(kind.storage_resource());
    let mut scan = Scan::new(KeyRange::prefix(prefix.clone()), &[], None);
    let (mut has_bindings, mut result) = (false, Ok(()));
    while let Some(entries) = scan.next_page(registry.storage()).await? {
        let mut bindings = Vec::new();
        for entry in &entries {
            if let Some(cluster) = grants::cluster_of(&entry.key, &prefix, &identity) {
                bindings.push((cluster.to_owned(), StoredGrant::decode(entry)?.grant.name.unwrap_or_default()));
            }
        }
        has_bindings |= !bindings.is_empty();
        let updates = stream::iter(bindings).map(|(cluster, name)| refresh_object(registry, kind, cluster, name));
        let mut updates = updates.buffer_unordered(CONCURRENT_UPDATES);
        while let Some(update) = updates.next().await {
            result = result.and(update);
        }
        tokio::task::yield_now().await;
    }
    result?;
    // Every change of the export's record rewrites the marker, which makes this transaction conflict.
    let conditions = vec![(marker.key.clone(), Condition::ModifiedAt(marker.modified))];
    let mut ops = vec![Op::Delete { key: marker.key.clone() }];
    if !has_bindings
        && let Some(export) = registry.storage().export(&identity).await?.filter(|export| export.record.deleted)
    {
        ops.extend(budget::refund(&identity, &export.record));
        ops.push(Op::DeleteRange { range: KeyRange::prefix(sharing::export_prefix(&identity)) });
    }
    registry.store().commit(Txn { conditions, ops }).await.map(drop).map_err(store_error)
}

/// Writes an object again if its strategy would change it.
async fn refresh_object(registry: &Registry, kind: &Kind, cluster: String, name: String) -> Result<(), ApiError> {
    let Some(record) = registry.logical_cluster(&cluster).await? else { return Ok(()) };
    let target = Target { record: &record, kind, namespace: None, name: &name };
    let transaction = |dry_run| {
        let mut transaction = Transaction::new(registry, target, dry_run);
        transaction.writer = Writer::Controller;
        transaction
    };
    tokio::task::yield_now().await;
    for _ in 0..registry.options().attempts.max(1) {
        let current = registry.storage().read_state(&target).await?;
        let Some(mut object) = current.value.clone() else { return Ok(()) };
        transaction(true).commit(&current, Some(&mut object)).await?;
        if current.value.as_ref() == Some(&object) {
            return Ok(());
        }
        if let Outcome::Committed { .. } = transaction(false).commit(&current, Some(&mut object)).await? {
            return Ok(());
        }
    }
    Err(target.stale_version_error())
}
