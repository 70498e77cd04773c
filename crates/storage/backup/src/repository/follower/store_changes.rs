//! Collects the changes of the store between two rounds.

use crate::Result;
use crate::repository::timeline::change::deletion;
use crate::server::{all_keys, describes_a_node, is_backed_up};
use bytes::Bytes;
use futures_util::StreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;
use store::keys::KeyKind;
use store::{Change, Entry, RangeOptions, Revision, Store, WatchItem};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// With more changes than this, the next moment has the whole store instead.
const MAX_BYTES: usize = 64 << 20;
/// The memory of a collected entry, apart from its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// A watch is opened again after this wait, because only a new one reports its position at once.
const CATCH_UP_DELAY: Duration = Duration::from_millis(500);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The changes up to one revision.
#[derive(Default)]
pub(super) struct Batch {
    /// The last entry of each changed key.
    pub(super) entries: BTreeMap<Bytes, Entry>,
    /// The logical clusters whose volumes can have changed with these keys.
    pub(super) volume_clusters: BTreeSet<String>,
    bytes: usize,
}

impl Batch {
    fn add(&mut self, change: &Change) {
        self.volume_clusters.extend(cluster_with_changed_volumes(change.key()));
        if !is_followed(change.key()) {
            return;
        }
        let size = |entry: &Entry| entry.key.len() + entry.value.len() + ENTRY_OVERHEAD_BYTES;
        let entry = change.entry().cloned().unwrap_or_else(|| deletion(change.key().clone()));
        self.bytes += size(&entry);
        if let Some(replaced) = self.entries.insert(entry.key.clone(), entry) {
            self.bytes -= size(&replaced);
        }
    }
}

/// Whether a moment has this key. A restore leaves out the nodes, whose heartbeats would add a moment to each round.
pub(super) fn is_followed(key: &[u8]) -> bool {
    is_backed_up(key) && !describes_a_node(key)
}

/// Returns the logical cluster in which a change of this key can go with a change of the volumes. That includes a Node,
/// which can join, write and leave between two rounds.
fn cluster_with_changed_volumes(key: &[u8]) -> Option<String> {
    if let Some(cluster) = KeyKind::LogicalCluster.cluster_of(key).or(KeyKind::ClusterFile.cluster_of(key)) {
        return Some(cluster.to_owned());
    }
    match Vec::from_iter(str::from_utf8(key).ok()?.split('/'))[..] {
        ["r", "core", "nodes" | "persistentvolumes", cluster, ..] => Some(cluster.to_owned()),
        _ => None,
    }
}

struct Collected {
    /// `None` once changes have been lost.
    batch: Option<Batch>,
    position: Revision,
}

/// Watches the store until it is dropped.
pub(super) struct StoreChanges {
    store: Arc<dyn Store>,
    collected: watch::Sender<Collected>,
    reopen: Arc<Notify>,
    task: JoinHandle<()>,
}

impl StoreChanges {
    /// Collects the changes after the current revision.
    pub(super) async fn start(store: Arc<dyn Store>) -> Result<Self> {
        let position = current_revision(&*store).await?;
        let collected = watch::Sender::new(Collected { batch: Some(Batch::default()), position });
        let reopen = Arc::new(Notify::new());
        let task = runtime::spawn(collect(store.clone(), collected.clone(), reopen.clone()));
        Ok(Self { store, collected, reopen, task })
    }

    /// Returns the changes since the last call, which include all that were acknowledged before this one. Returns `None`
    /// if changes were lost. An error loses none.
    pub(super) async fn take(&self) -> Result<Option<Batch>> {
        let revision = current_revision(&*self.store).await?;
        let mut receiver = self.collected.subscribe();
        let has_caught_up = |collected: &Collected| collected.batch.is_none() || collected.position >= revision;
        if timeout(CATCH_UP_DELAY, receiver.wait_for(has_caught_up)).await.is_err() {
            self.reopen.notify_one();
            if timeout(CATCH_UP_TIMEOUT, receiver.wait_for(has_caught_up)).await.is_err() {
                return Err(
                    store::Error::Failed("the watch of the store does not deliver its changes".to_owned()).into()
                );
            }
        }
        let mut batch = None;
        self.collected.send_modify(|collected| batch = collected.batch.as_mut().map(std::mem::take));
        Ok(batch)
    }
}

impl Drop for StoreChanges {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn current_revision(store: &dyn Store) -> Result<Revision> {
    Ok(store.range(&all_keys(), RangeOptions { at: None, limit: Some(NonZeroUsize::MIN) }).await?.revision)
}

/// Runs until changes are lost.
async fn collect(store: Arc<dyn Store>, collected: watch::Sender<Collected>, reopen: Arc<Notify>) {
    while collected.borrow().batch.is_some() {
        match watch_once(&*store, &collected, &reopen).await {
            Ok(()) | Err(store::Error::WatchLagged) => {}
            Err(store::Error::Compacted { .. } | store::Error::Future { .. }) => {
                collected.send_modify(|collected| collected.batch = None);
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

async fn watch_once(
    store: &dyn Store,
    collected: &watch::Sender<Collected>,
    reopen: &Notify,
) -> Result<(), store::Error> {
    let position = collected.borrow().position;
    let mut items = store.watch(&all_keys(), position).await?;
    while collected.borrow().batch.is_some() {
        let item = tokio::select! {
            biased;
            item = items.next() => item.unwrap_or(Err(store::Error::Closed))?,
            () = reopen.notified() => break,
        };
        collected.send_modify(|collected| match item {
            WatchItem::Progress(revision) => collected.position = collected.position.max(revision),
            WatchItem::Changes { revision, changes } => {
                if let Some(batch) = &mut collected.batch {
                    changes.iter().for_each(|change| batch.add(change));
                }
                collected.batch.take_if(|batch| batch.bytes > MAX_BYTES);
                collected.position = revision;
            }
        });
    }
    Ok(())
}
