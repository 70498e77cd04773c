//! Tests of watch catch-up, buffering and progress notifications.
//!
//! The `Hub` delivers published transactions to watches and keeps the latest ones in a ring buffer. A watch that starts
//! before the ring first reads the store's change log, which `FakeLog` replaces here.
#![allow(clippy::unwrap_used)]

use super::{ChangeLog, Chunk, Event, Hub, Watch, WatchOptions};
use crate::{Change, Entry, Error, KeyRange, Revision, WatchItem};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;

fn event(revision: u64, keys: &[&str]) -> Arc<Event> {
    let changes = keys.iter().map(|key| {
        let (key, revision) = (Bytes::copy_from_slice(key.as_bytes()), Revision(revision));
        let value = Bytes::from_static(&[b'v'; 100]);
        Change::Put { entry: Entry { key, value, created: revision, modified: revision }, previous: None }
    });
    Arc::new(Event::new(Revision(revision), changes.collect()))
}

/// A fake log that retains the newest `retained` revisions up to `last`. Each one changes key `a`.
struct FakeLog {
    retained: u64,
    last: u64,
}

#[async_trait]
impl ChangeLog for FakeLog {
    async fn read_after(&self, after: Revision) -> Result<Chunk, Error> {
        if after.0 < self.last - self.retained {
            return Err(Error::Compacted { requested: after, oldest: Revision(self.last - self.retained) });
        }
        // Return two revisions at a time, so that catching up takes several reads.
        let through = Revision((after.0 + 2).min(self.last));
        let events = (after.0 + 1..=through.0).map(|revision| event(revision, &["a"])).collect();
        Ok(Chunk { events, through })
    }
}

fn options() -> WatchOptions {
    WatchOptions {
        ring_transactions: 4,
        buffer_transactions: 3,
        progress_interval: Duration::from_secs(60),
        ..WatchOptions::default()
    }
}

/// Starts a watch after revision `after`, backed by a log that holds revisions 1 to 10.
fn watch(hub: &Arc<Hub>, range: KeyRange, after: u64) -> Watch {
    Watch::new(hub.clone(), Arc::new(FakeLog { retained: 10, last: 10 }), range, Revision(after))
}

/// Drains the items that are ready without waiting. Returns the revision of each change, and skips progress items.
fn drain_ready(watch: &mut Watch) -> Vec<Result<u64, Error>> {
    let mut seen = Vec::new();
    while let Some(Some(item)) = watch.next().now_or_never() {
        match item {
            Ok(WatchItem::Changes { revision, .. }) => seen.push(Ok(revision.0)),
            Ok(WatchItem::Progress(_)) => {}
            Err(error) => seen.push(Err(error)),
        }
    }
    seen
}

#[tokio::test]
async fn switch_from_log_to_ring_has_no_gap() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    hub.publish((11..=13).map(|revision| event(revision, &["a"])).collect(), || ());
    for after in 0..=13 {
        let mut watch = watch(&hub, KeyRange::prefix("a"), after);
        let mut seen = Vec::new();
        while let Ok(WatchItem::Changes { revision, .. }) = watch.next().await.unwrap() {
            seen.push(revision.0);
        }
        assert_eq!(seen, (after + 1..=13).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn freeing_the_ring_leaves_no_gap() {
    let hub = Arc::new(Hub::new(options(), Revision(8)));
    hub.publish(vec![event(9, &["a"]), event(10, &["a"])], || ());
    let mut before = watch(&hub, KeyRange::prefix("a"), 9);
    assert_eq!(drain_ready(&mut before), [Ok(10)]);
    hub.free_ring();
    let mut after = watch(&hub, KeyRange::prefix("a"), 7);
    hub.publish(vec![event(11, &["a"])], || ());
    assert_eq!(drain_ready(&mut before), [Ok(11)]);
    assert_eq!(drain_ready(&mut after), [Ok(8), Ok(9), Ok(10), Ok(11)]);
}

/// A list can return a revision before the hub has published it.
#[tokio::test]
async fn watch_ahead_of_the_hub_gets_no_duplicate() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    let mut watch = watch(&hub, KeyRange::prefix("a"), 11);
    assert_eq!(watch.next().await, Some(Ok(WatchItem::Progress(Revision(11)))));
    hub.publish(vec![event(11, &["a"]), event(12, &["a"])], || ());
    assert_eq!(drain_ready(&mut watch), [Ok(12)]);
}

#[tokio::test]
async fn history_gap_terminates_only_existing_watches() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    let mut before = watch(&hub, KeyRange::prefix("a"), 10);
    hub.skip_to(Revision(15));
    assert_eq!(drain_ready(&mut before), [Err(Error::WatchLagged)]);
    assert_eq!(hub.revision(), Revision(15));
    let mut after = watch(&hub, KeyRange::prefix("a"), 15);
    hub.publish(vec![event(16, &["a"])], || ());
    assert_eq!(drain_ready(&mut after), [Ok(16)]);
}

#[tokio::test]
async fn watch_overtaken_by_compaction_is_terminated() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    let log = Arc::new(FakeLog { retained: 3, last: 10 });
    let mut watch = Watch::new(hub, log, KeyRange::prefix("a"), Revision(2));
    assert_eq!(watch.next().await, Some(Err(Error::WatchLagged)));
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn only_the_lagging_watch_is_terminated() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    let mut slow = watch(&hub, KeyRange::prefix("a/"), 10);
    let mut narrow = watch(&hub, KeyRange::key("a/2"), 10);
    let mut other = watch(&hub, KeyRange { start: "b".into(), end: Some("c".into()) }, 10);
    hub.publish((11..=13).map(|revision| event(revision, &["a/1"])).collect(), || ());
    assert_eq!(drain_ready(&mut slow), [Ok(11), Ok(12), Ok(13)], "an exactly full buffer does not overflow");
    hub.publish((14..=17).map(|revision| event(revision, &["a/1"])).collect(), || ());
    hub.publish(vec![event(18, &["a/2", "b/1"])], || ());
    assert_eq!(drain_ready(&mut slow), [Err(Error::WatchLagged)]);
    assert_eq!(drain_ready(&mut narrow), [Ok(18)]);
    assert_eq!(drain_ready(&mut other), [Ok(18)]);
    drop((slow, narrow, other));
    assert!(hub.has_no_watchers(), "dropped watches leave nothing behind");
}

#[tokio::test]
async fn bytes_are_bounded_but_one_transaction_always_fits() {
    let small_buffers = WatchOptions { buffer_bytes: 500, ring_bytes: 500, ..options() };
    let hub = Arc::new(Hub::new(small_buffers, Revision(10)));
    let mut watch = watch(&hub, KeyRange::prefix(""), 10);
    hub.publish(vec![event(11, &["a", "b", "c", "d", "e"])], || ());
    assert_eq!(drain_ready(&mut watch), [Ok(11)]);
    hub.publish(vec![event(12, &["a", "b"]), event(13, &["a", "b"])], || ());
    assert_eq!(drain_ready(&mut watch), [Err(Error::WatchLagged)]);
}

#[tokio::test(start_paused = true)]
async fn progress_is_exact_and_periodic() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    let mut watch = watch(&hub, KeyRange::prefix("a"), 10);
    assert_eq!(watch.next().await, Some(Ok(WatchItem::Progress(Revision(10)))));
    assert_eq!(watch.next().now_or_never(), None, "progress is not repeated before the interval");
    hub.publish(vec![event(11, &["b"])], || ());
    let start = tokio::time::Instant::now();
    assert_eq!(watch.next().await, Some(Ok(WatchItem::Progress(Revision(11)))));
    assert_eq!(start.elapsed().as_secs(), 60);
    hub.publish(vec![event(12, &["a"])], || ());
    tokio::time::advance(Duration::from_secs(61)).await;
    assert!(matches!(watch.next().await, Some(Ok(WatchItem::Changes { revision: Revision(12), .. }))));
    assert_eq!(watch.next().await, Some(Ok(WatchItem::Progress(Revision(12)))));
}

#[tokio::test]
async fn closing_ends_every_watch() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    let mut before = watch(&hub, KeyRange::key("a"), 10);
    hub.close();
    let mut after = watch(&hub, KeyRange::prefix("a"), 10);
    assert_eq!(drain_ready(&mut before), [Err(Error::Closed)]);
    assert_eq!(drain_ready(&mut after), [Err(Error::Closed)]);
    assert!(hub.has_no_watchers());
}

#[tokio::test]
async fn index_shrinks_when_watches_are_dropped() {
    let hub = Arc::new(Hub::new(options(), Revision(10)));
    let ranges = (0..2000).map(|number| KeyRange::prefix(format!("r/core/pods/cluster-{number}/")));
    let watches: Vec<_> = ranges.map(|range| watch(&hub, range, 10)).collect();
    let peak_capacity = hub.index_capacity();
    drop(watches);
    assert!(
        hub.has_no_watchers() && peak_capacity >= 2000 && hub.index_capacity() < 100,
        "{peak_capacity} {}",
        hub.index_capacity()
    );
}
