//! Several clients on one store, and values near the servers' limits.

use crate::fixture::{all_keys, next_changes, open, options, put, put_txn, try_put};
use futures_util::future::join_all;
use store::{Commit, Condition, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn, WatchOptions};
use store_drivers::Options;
use test_support::eventually;
use test_support::stores::{Etcd, Postgres};

async fn check_sharing(url: &str) {
    // Both initialize the store at once.
    let (a, b) = tokio::join!(open(url), open(url));
    let (a, b) = (&*a, &*b);
    commits_are_visible_at_once(a, b).await;
    concurrent_gets_return_their_own_newest_entries(a, b).await;
    a_client_without_a_feed_reads_and_commits(url, a).await;
    watches_see_all_writers_in_order(a, b).await;
    concurrent_compactions_are_safe(a, b).await;
    large_responses_are_read(url).await;
}

async fn commits_are_visible_at_once(a: &dyn Store, b: &dyn Store) {
    for _ in 0..10 {
        let revision = put(a, "key", "v").await;
        assert_eq!(b.get(b"key", None).await.unwrap().unwrap().modified, revision);
        assert_eq!(b.revision(), revision);
        let revision = put(a, "key", "v").await;
        assert_eq!(b.get(b"key", Some(revision)).await.unwrap().unwrap().modified, revision);
        let revision = put(a, "key", "v").await;
        let mut watch = b.watch(&all_keys(), revision).await.unwrap();
        let next = put(a, "key", "v").await;
        assert_eq!(next_changes(&mut watch).await.0, next);
    }
    let revision = put(a, "key", "v").await;
    eventually("the revision of an idle client", || async { (b.revision() == revision).then_some(()).ok_or("behind") })
        .await;
}

/// There are more reads than one statement takes, with repeated and missing keys.
async fn concurrent_gets_return_their_own_newest_entries(a: &dyn Store, b: &dyn Store) {
    put(a, "first", "old").await;
    let first = put(a, "first", "new").await;
    let second = put(a, "second", "v").await;
    let cases = [("first", Some(first)), ("missing", None), ("second", Some(second))].repeat(50);
    let entries = join_all(cases.iter().map(|(key, _)| b.get(key.as_bytes(), None))).await;
    for ((key, modified), entry) in cases.into_iter().zip(entries) {
        assert_eq!(entry.unwrap().map(|entry| entry.modified), modified, "{key}");
    }
}

async fn watches_see_all_writers_in_order(a: &dyn Store, b: &dyn Store) {
    const INCREMENTS: u64 = 60;
    let start = put(a, "counter", "0").await;
    let mut watch = b.watch(&all_keys(), start).await.unwrap();
    let increment = async |store: &dyn Store| loop {
        let entry = store.get(b"counter", None).await.unwrap().unwrap();
        let count: u64 = str::from_utf8(&entry.value).unwrap().parse().unwrap();
        if count == INCREMENTS {
            break;
        }
        let conditions = vec![(entry.key, Condition::ModifiedAt(entry.modified))];
        store.commit(Txn { conditions, ..put_txn("counter", (count + 1).to_string()) }).await.unwrap();
    };
    join_all([a, b, a, b].map(increment)).await;
    for count in 1..=INCREMENTS {
        let (revision, changes) = next_changes(&mut watch).await;
        assert_eq!(revision.0, start.0 + count);
        assert_eq!(changes[0].entry().unwrap().value, count.to_string());
    }
}

async fn concurrent_compactions_are_safe(a: &dyn Store, b: &dyn Store) {
    let newest = put(a, "key", "v").await;
    let (older, oldest) = (Revision(newest.0 - 20), Revision(newest.0 - 10));
    assert_eq!(join_all([a.compact(oldest), b.compact(older), a.compact(oldest)]).await, [Ok(()), Ok(()), Ok(())]);
    let compacted = Error::Compacted { requested: older, oldest };
    assert_eq!(b.get(b"key", Some(older)).await, Err(compacted.clone()));
    assert_eq!(b.watch(&all_keys(), older).await.err(), Some(compacted));
    assert_eq!(b.compacted(), oldest);
    assert!(b.get(b"counter", Some(oldest)).await.unwrap().is_some());
}

/// Ranges and watch responses exceed gRPC's default limit of 4 MiB.
async fn large_responses_are_read(url: &str) {
    let watch = WatchOptions { ring_transactions: 0, ..WatchOptions::default() };
    let store = store_drivers::open(url, Options { watch, ..options() }).await.unwrap();
    let (start, range) = (store.revision(), KeyRange::prefix("large/"));
    for number in 0..5 {
        put(&*store, &format!("large/{number}"), vec![number; 1 << 20]).await;
    }
    assert_eq!(store.range(&range, RangeOptions::default()).await.unwrap().entries.len(), 5);
    let mut replay = store.watch(&range, start).await.unwrap();
    for number in 0..5 {
        assert!(next_changes(&mut replay).await.1[0].entry().unwrap().value == vec![number; 1 << 20]);
    }
}

async fn a_client_without_a_feed_reads_and_commits(url: &str, other: &dyn Store) {
    let store = store_drivers::open_without_feed(url).await.unwrap();
    let range = KeyRange::prefix("without-feed/");
    let mut watch = other.watch(&range, other.revision()).await.unwrap();
    let revision = put(&*store, "without-feed/own", "v").await;
    assert_eq!(next_changes(&mut watch).await.0, revision);
    put(other, "without-feed/other", "v").await;
    assert_eq!(store.count(&range, None).await.unwrap(), 2);
    assert!(matches!(store.watch(&range, revision).await, Err(Error::Failed(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_is_shared_and_reports_its_limits() {
    let etcd = Etcd::start(1).unwrap();
    check_sharing(&etcd.url()).await;

    let store = open(&etcd.url()).await;
    // The first exceeds etcd's own limit, and the second also that of its gRPC server.
    for bytes in [1600 << 10, 2500 << 10] {
        let result = try_put(&*store, "large", vec![0; bytes]).await;
        assert_eq!(result, Err(Error::TooLarge { bytes: bytes + 5, limit: 1536 << 10 }));
    }
    let wide = |conditions: usize, ops: usize| Txn {
        conditions: (0..conditions).map(|number| (format!("none/{number}").into(), Condition::Absent)).collect(),
        ops: (0..ops).map(|number| Op::Put { key: format!("wide/{number}").into(), value: "v".into() }).collect(),
    };
    for (conditions, ops) in [(128, 128), (100, 200), (64, 4096)] {
        assert!(matches!(store.commit(wide(conditions, ops)).await, Ok(Commit::Done { .. })));
    }
    let error = store.commit(wide(129, 1)).await.unwrap_err();
    assert!(error.to_string().contains("--max-txn-ops"), "{error}");

    // A write under another prefix takes a revision, but is no change.
    let mut watch = store.watch(&all_keys(), store.revision()).await.unwrap();
    put(&*open(&etcd.url_for(&etcd.addresses(), "other")).await, "key", "v").await;
    let revision = put(&*store, "key", "v").await;
    assert_eq!(next_changes(&mut watch).await.0, revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_is_shared_and_reports_its_limits() {
    let postgres = Postgres::start().unwrap();
    check_sharing(&postgres.url()).await;

    let store = open(&postgres.url()).await;
    assert_eq!(try_put(&*store, &"k".repeat(2049), "v").await, Err(Error::TooLarge { bytes: 2049, limit: 2048 }));
    let revision = put(&*store, &"k".repeat(2048), "v").await;
    store.compact(revision).await.unwrap();
    let live = store.count(&all_keys(), None).await.unwrap();
    assert_eq!(postgres.execute("SELECT count(*) FROM socialweb.store_entries").unwrap(), live.to_string());
}
