//! Routes the changes of a cluster's Pods to the watches of its nodes.
//!
//! Each node watches the Pods with its `spec.nodeName`. With one store watch per node, each change would be decrypted
//! and filtered once per node. A *feed* does this once per cluster, and exists only while a node watches.

use crate::storage::encoding::Stored;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use runtime::Shrink as _;
use std::collections::HashMap;
use std::sync::Arc;
use store::{Change, Entry, Error, KeyRange, Revision, Store, WatchItem, WatchStream};
use tokio::sync::mpsc;

pub(super) const NODE_NAME_FIELD: &str = "spec.nodeName";
/// The transactions that may wait for one watch. A watch that falls further behind ends, and its client resumes.
const QUEUE_LENGTH: usize = 1024;

/// The feeds, by the start of their key range.
#[derive(Clone, Default)]
pub(in crate::registry) struct NodeFeeds(Arc<Mutex<HashMap<bytes::Bytes, Arc<Feed>>>>);

struct Feed {
    state: Mutex<State>,
    /// Each watch holds a receiver, and the feed ends with the last one.
    in_use: tokio::sync::watch::Sender<()>,
}

struct State {
    /// All changes up to this revision have been routed.
    revision: Revision,
    watches: HashMap<String, Vec<mpsc::Sender<WatchItem>>>,
}

/// One node's watch.
struct Subscription {
    /// A store watch, until it has reached `joined_at`.
    history: Option<WatchStream>,
    /// `queue` has the changes after this revision.
    joined_at: Revision,
    queue: mpsc::Receiver<WatchItem>,
    delivered: Revision,
    _in_use: tokio::sync::watch::Receiver<()>,
}

impl NodeFeeds {
    /// Like [`Store::watch`] for all Pods of a cluster, but may omit the changes that do not concern `node`.
    pub(super) async fn watch(
        &self,
        store: &Arc<dyn Store>,
        range: &KeyRange,
        node: &str,
        after: Revision,
    ) -> Result<WatchStream, Error> {
        let history = store.watch(range, after).await?;
        let (sender, queue) = mpsc::channel(QUEUE_LENGTH);
        let mut feeds = self.0.lock();
        let feed = feeds.entry(range.start.clone()).or_insert_with(|| self.start(store, range));
        let mut state = feed.state.lock();
        let senders = state.watches.entry(node.to_owned()).or_default();
        senders.retain(|sender| !sender.is_closed());
        senders.push(sender);
        let subscription = Subscription {
            history: Some(history),
            joined_at: state.revision,
            queue,
            delivered: after,
            _in_use: feed.in_use.subscribe(),
        };
        let next = |mut subscription: Subscription| async { Some((subscription.next().await?, subscription)) };
        Ok(stream::unfold(subscription, next).boxed())
    }

    /// The caller holds the lock on the feeds until it has subscribed.
    fn start(&self, store: &Arc<dyn Store>, range: &KeyRange) -> Arc<Feed> {
        let revision = store.revision();
        let state = Mutex::new(State { revision, watches: HashMap::new() });
        let feed = Arc::new(Feed { state, in_use: tokio::sync::watch::Sender::new(()) });
        let (feeds, store, range, task_feed) = (self.clone(), store.clone(), range.clone(), feed.clone());
        runtime::spawn(async move {
            let started = store.watch(&range, revision).await;
            drop(store);
            feeds.run(&task_feed, &range, started.unwrap_or_else(|_| stream::empty().boxed())).await;
        });
        feed
    }

    /// Routes `changes` until they end or the feed is unused. Dropping the feed then ends its watches.
    async fn run(&self, feed: &Feed, range: &KeyRange, mut changes: WatchStream) {
        loop {
            let has_failed = tokio::select! {
                item = changes.next() => match item {
                    Some(Ok(item)) => {
                        feed.state.lock().route(item);
                        continue;
                    }
                    _ => true,
                },
                () = feed.in_use.closed() => false,
            };
            let mut feeds = self.0.lock();
            if has_failed || feed.in_use.is_closed() {
                feeds.remove(&range.start);
                feeds.shrink_if_sparse();
                return;
            }
        }
    }
}

impl State {
    fn route(&mut self, item: WatchItem) {
        match item {
            WatchItem::Progress(revision) => {
                self.revision = revision;
                self.watches.retain(|_, senders| {
                    send(senders, &item);
                    !senders.is_empty()
                });
            }
            WatchItem::Changes { revision, changes } => {
                self.revision = revision;
                let entries =
                    changes.iter().flat_map(|change: &Change| change.previous().into_iter().chain(change.entry()));
                let mut nodes: Vec<String> = entries.filter_map(node_of).collect();
                nodes.sort_unstable();
                nodes.dedup();
                let item = WatchItem::Changes { revision, changes };
                for node in nodes {
                    if let Some(senders) = self.watches.get_mut(&node) {
                        send(senders, &item);
                    }
                }
            }
        }
    }
}

/// Sends an item, and drops the watches that have ended or are too slow.
fn send(senders: &mut Vec<mpsc::Sender<WatchItem>>, item: &WatchItem) {
    senders.retain(|sender| sender.try_send(item.clone()).is_ok());
}

fn node_of(entry: &Entry) -> Option<String> {
    Some(Stored::decode(&entry.value).ok()?.object()?.field(NODE_NAME_FIELD)?.to_owned())
}

fn revision_of(item: &WatchItem) -> Revision {
    match item {
        WatchItem::Changes { revision, .. } | WatchItem::Progress(revision) => *revision,
    }
}

impl Subscription {
    async fn next(&mut self) -> Option<Result<WatchItem, Error>> {
        if let Some(history) = &mut self.history {
            let item = history.next().await?;
            if let Ok(item) = &item {
                self.delivered = revision_of(item);
                if self.delivered >= self.joined_at {
                    self.history = None;
                }
            }
            return Some(item);
        }
        loop {
            let Some(item) = self.queue.recv().await else { return Some(Err(Error::WatchLagged)) };
            let is_repeated = matches!(item, WatchItem::Changes { revision, .. } if revision <= self.delivered);
            if !is_repeated {
                return Some(Ok(item));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::encoding::Object;
    use serde_json::json;
    use std::time::Duration;
    use store::{Op, Txn};

    const PREFIX: &str = "pods/";

    async fn bind(store: &Arc<dyn Store>, pod: &str, node: &str) {
        let value = Object::encode(&json!({}), [(NODE_NAME_FIELD, node.to_owned())]).bytes();
        let put = Op::Put { key: format!("{PREFIX}{pod}").into(), value };
        store.commit(Txn { conditions: Vec::new(), ops: vec![put] }).await.unwrap();
    }

    /// Returns the changed Pods up to the time at which the watch becomes idle.
    async fn received(watch: &mut WatchStream) -> Vec<String> {
        let mut pods = Vec::new();
        while let Ok(item) = tokio::time::timeout(Duration::from_secs(1), watch.next()).await {
            if let WatchItem::Changes { changes, .. } = item.unwrap().unwrap() {
                pods.extend(
                    changes.iter().map(|change| String::from_utf8_lossy(&change.key()[PREFIX.len()..]).into_owned()),
                );
            }
        }
        pods
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_gets_its_own_changes_once_from_any_revision() {
        let (store, feeds): (Arc<dyn Store>, _) = (Arc::new(store::Memory::default()), NodeFeeds::default());
        let (range, start) = (KeyRange::prefix(PREFIX), store.revision());
        let mut first = feeds.watch(&store, &range, "a", start).await.unwrap();
        assert!(received(&mut first).await.is_empty());
        bind(&store, "early", "b").await;
        assert!(received(&mut first).await.is_empty());

        let mut second = feeds.watch(&store, &range, "b", start).await.unwrap();
        bind(&store, "late", "b").await;
        bind(&store, "moved", "b").await;
        assert_eq!(received(&mut second).await, ["early", "late", "moved"]);
        bind(&store, "own", "a").await;
        bind(&store, "moved", "a").await;
        assert_eq!(received(&mut first).await, ["own", "moved"]);
        assert_eq!(received(&mut second).await, ["moved"]);

        drop((first, second));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(feeds.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_watch_ends_without_a_gap() {
        let (store, feeds): (Arc<dyn Store>, _) = (Arc::new(store::Memory::default()), NodeFeeds::default());
        let mut watch = feeds.watch(&store, &KeyRange::prefix(PREFIX), "a", store.revision()).await.unwrap();
        assert!(received(&mut watch).await.is_empty());
        for number in 0..2 * QUEUE_LENGTH {
            bind(&store, &number.to_string(), "a").await;
            tokio::task::yield_now().await;
        }
        let mut count = 0;
        while let Ok(item) = watch.next().await.unwrap() {
            if let WatchItem::Changes { changes, .. } = item {
                assert_eq!(changes[0].key(), format!("{PREFIX}{count}").as_bytes());
                count += 1;
            }
        }
        assert!((1..=QUEUE_LENGTH).contains(&count), "{count}");
    }
}
