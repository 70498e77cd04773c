//! The conformance suite that every [`Store`] driver must pass.
//!
//! A driver's tests call [`run`] with a function that creates an empty store. The suite panics at the first failed
//! check. So that the suite can exercise limits, configure the store to:
//! - retain at least 10,000 transactions of history unless explicitly compacted,
//! - buffer fewer than [`LAG_TRANSACTIONS`] transactions for a slow watcher,
//! - report progress on an idle watch at least once per second,
//! - reject a value of [`OVERSIZE_BYTES`] bytes.

mod reads;
mod transactions;
mod watches;

use crate::{
    Commit, Condition, Entry, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn, WatchItem, WatchStream,
};
use bytes::Bytes;
use futures_util::StreamExt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

/// A watch that falls this many transactions behind must fail with [`Error::WatchLagged`].
pub(crate) const LAG_TRANSACTIONS: usize = 2000;

/// A value of this size must be rejected.
pub(crate) const OVERSIZE_BYTES: usize = 16 << 20;

/// Maximum wait for the next item of a watch.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the whole suite, calling `new_store` to create an empty store for each case.
///
/// # Panics
/// If the driver violates the [`Store`] contract.
pub async fn run<F, S>(new_store: F)
where
    F: Fn() -> S,
    S: Future<Output = Arc<dyn Store>>,
{
    transactions::only_changes_advance_the_revision(&*new_store().await).await;
    transactions::conditions_guard_all_operations(&*new_store().await).await;
    transactions::created_revision_resets_only_on_delete(&*new_store().await).await;
    transactions::ranges_are_deleted(&*new_store().await).await;
    transactions::malformed_transactions_are_rejected(&*new_store().await).await;
    transactions::concurrent_compare_and_swap_loses_no_update(new_store().await).await;
    reads::ranges_are_ordered_and_limited(&*new_store().await).await;
    reads::past_revisions_are_readable(&*new_store().await).await;
    reads::pagination_at_one_revision_is_consistent(&*new_store().await).await;
    reads::large_ranges_are_complete(&*new_store().await).await;
    reads::compacted_and_future_revisions_are_rejected(&*new_store().await).await;
    watches::live_changes_arrive_in_order(&*new_store().await).await;
    watches::changes_are_filtered_by_range(&*new_store().await).await;
    watches::history_is_replayed(&*new_store().await).await;
    watches::no_gaps_or_duplicates_with_concurrent_writers(new_store().await).await;
    watches::compacted_and_future_start_revisions_are_rejected(&*new_store().await).await;
    watches::lagging_watch_is_terminated(new_store().await).await;
    watches::progress_is_reported(&*new_store().await).await;
    watches::many_watches_see_their_own_key(&*new_store().await).await;
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> Op {
    Op::Put { key: bytes(key), value: bytes(value) }
}

fn delete(key: &str) -> Op {
    Op::Delete { key: bytes(key) }
}

fn delete_prefix(prefix: &str) -> Op {
    Op::DeleteRange { range: KeyRange::prefix(bytes(prefix)) }
}

fn all_keys() -> KeyRange {
    KeyRange::prefix(Bytes::new())
}

async fn commit(store: &dyn Store, ops: Vec<Op>) -> Revision {
    commit_if(store, Vec::new(), ops).await
}

async fn commit_if(store: &dyn Store, conditions: Vec<(Bytes, Condition)>, ops: Vec<Op>) -> Revision {
    match store.commit(Txn { conditions, ops }).await {
        Ok(Commit::Done { revision }) => revision,
        other => panic!("expected the transaction to commit, got {other:?}"),
    }
}

async fn get(store: &dyn Store, key: &str, at: Option<Revision>) -> Option<Entry> {
    store.get(key.as_bytes(), at).await.unwrap_or_else(|error| panic!("cannot read {key} at {at:?}: {error}"))
}

async fn value(store: &dyn Store, key: &str, at: Option<Revision>) -> Option<String> {
    get(store, key, at).await.map(|entry| String::from_utf8_lossy(&entry.value).into_owned())
}

async fn list(store: &dyn Store, range: &KeyRange, options: RangeOptions) -> (Vec<(String, String)>, bool) {
    let result = store.range(range, options).await.unwrap_or_else(|error| panic!("cannot read {range:?}: {error}"));
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    (result.entries.iter().map(|entry| (text(&entry.key), text(&entry.value))).collect(), result.more)
}

/// Returns the next item of a watch. Panics on timeout or end of stream.
async fn next(watch: &mut WatchStream) -> Result<WatchItem, Error> {
    match tokio::time::timeout(WATCH_TIMEOUT, watch.next()).await {
        Ok(Some(item)) => item,
        Ok(None) => panic!("a watch ended without an error"),
        Err(_) => panic!("no watch item within {WATCH_TIMEOUT:?}"),
    }
}

/// Returns the next changes of a watch, skipping progress notifications.
async fn next_changes(watch: &mut WatchStream) -> (Revision, Vec<crate::Change>) {
    loop {
        match next(watch).await {
            Ok(WatchItem::Changes { revision, changes }) => return (revision, changes),
            Ok(WatchItem::Progress(_)) => {}
            Err(error) => panic!("a watch failed: {error}"),
        }
    }
}

async fn watch(store: &dyn Store, range: &KeyRange, after: Revision) -> WatchStream {
    store.watch(range, after).await.unwrap_or_else(|error| panic!("cannot watch {range:?} after {after}: {error}"))
}
