//! Tests of the embedded store's lifecycle: opening, locking and closing it, trimming its history of old values, and
//! shrinking its data file. The store shrinks the file after it has been idle for the duration of the `quiet` option.

use bytes::Bytes;
use futures_util::StreamExt;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use store::{Embedded, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn, WatchItem, WatchOptions, embedded};
use test_support::{WAIT_TIMEOUT, eventually_true};

/// Writes the numbered keys in one transaction, each with a value of `bytes` bytes.
async fn put_all(store: &Embedded, keys: std::ops::Range<usize>, bytes: usize) {
    let value = Bytes::from(vec![b'v'; bytes]);
    let ops = keys.map(|number| Op::Put { key: format!("k/{number:07}").into(), value: value.clone() }).collect();
    store.commit(Txn { conditions: vec![], ops }).await.unwrap();
}

#[tokio::test]
async fn second_open_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let store = Embedded::open(directory.path(), embedded::Options::default()).unwrap();
    let rejected = Embedded::open(directory.path(), embedded::Options::default()).map(|_| ());
    let path = directory.path().display().to_string();
    assert_eq!(rejected, Err(Error::Locked { path: path.clone() }));
    assert!(rejected.unwrap_err().to_string().contains(&path), "the message names the path");
    drop(store);
    Embedded::open(directory.path(), embedded::Options::default()).unwrap();
}

#[tokio::test]
async fn closing_ends_watches_and_releases_the_files() {
    let directory = tempfile::tempdir().unwrap();
    let store = Embedded::open(directory.path(), embedded::Options::default()).unwrap();
    let mut watch = store.watch(&KeyRange::prefix(""), Revision(0)).await.unwrap();
    assert_eq!(watch.next().await, Some(Ok(WatchItem::Progress(Revision(0)))));
    let unread = store.watch(&KeyRange::prefix(""), Revision(0)).await.unwrap();
    drop(store);
    assert_eq!(watch.next().await, Some(Err(Error::Closed)));
    assert_eq!(watch.next().await, None);
    let store = Embedded::open(directory.path(), embedded::Options::default()).unwrap();
    assert_eq!(unread.collect::<Vec<_>>().await, [Err(Error::Closed)]);
    drop(store);
}

#[tokio::test]
async fn cancelled_commit_is_atomic() {
    let directory = tempfile::tempdir().unwrap();
    let store = Embedded::open(directory.path(), embedded::Options::default()).unwrap();
    for number in 0..50 {
        let ops = ["a", "b"].map(|key| Op::Put { key: key.into(), value: number.to_string().into() });
        let mut commit = store.commit(Txn { conditions: vec![], ops: ops.into() });
        // Polled once, which hands it to the writer, then dropped.
        let pending = std::future::poll_fn(|cx| Poll::Ready(commit.as_mut().poll(cx).is_pending())).await;
        assert!(pending, "a commit waits for the disk");
    }
    drop(store);
    let store = Embedded::open(directory.path(), embedded::Options::default()).unwrap();
    assert_eq!(store.revision(), Revision(50), "queued transactions are committed on close");
    let entries = store.range(&KeyRange::prefix(""), RangeOptions::default()).await.unwrap().entries;
    assert!(entries.len() == 2 && entries[0].value == entries[1].value);
}

#[tokio::test]
async fn history_is_bounded_by_count_and_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let options = embedded::Options { history_revisions: 100, history_bytes: 50_000, ..Default::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    for _ in 0..150 {
        put_all(&store, 0..1, 10).await;
    }
    assert_eq!(store.compacted(), Revision(50));
    for _ in 0..20 {
        put_all(&store, 0..10, 1000).await;
    }
    let content = store.content_bytes().await.unwrap();
    assert!(content.history <= 50_000, "{content:?}");
    // The checkpointer publishes the revision just after the commit that has trimmed the history.
    eventually_true("the compacted revision advances", async || store.compacted() > Revision(150)).await;
    assert!(store.compacted() < store.revision());
    put_all(&store, 0..5000, 100).await;
    put_all(&store, 0..5000, 100).await;
    eventually_true("a large transaction's history is trimmed", async || {
        store.content_bytes().await.unwrap().history <= 50_000
    })
    .await;
}

/// With one record per step, the store becomes idle long before its history is trimmed.
#[tokio::test]
async fn file_shrinks_after_slow_trimming() {
    let directory = tempfile::tempdir().unwrap();
    let options = embedded::Options { quiet: Duration::MAX, ..Default::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    for _ in 0..100 {
        put_all(&store, 0..1, 10_000).await;
    }
    drop(store);
    let old_file = std::fs::File::open(directory.path().join("store.redb")).unwrap();
    let options = embedded::Options {
        history_bytes: 0,
        trim_step: 1,
        quiet: Duration::from_millis(1),
        shrink_min_bytes: 0,
        shrink_ratio: 1000,
        ..options
    };
    let store = Embedded::open(directory.path(), options).unwrap();
    put_all(&store, 0..1, 1).await;
    eventually_true("the data file is replaced", async || old_file.metadata().unwrap().nlink() == 0).await;
}

#[tokio::test]
async fn a_deletion_frees_its_space_when_the_history_has_expired() {
    for (history_age, is_freed) in [(Duration::MAX, false), (Duration::from_millis(50), true)] {
        let directory = tempfile::tempdir().unwrap();
        let options = embedded::Options {
            history_age,
            idle_history_bytes: 1 << 20,
            quiet: Duration::from_millis(1),
            shrink_min_bytes: 1 << 20,
            ..Default::default()
        };
        let store = Embedded::open(directory.path(), options).unwrap();
        put_all(&store, 0..20, 900_000).await;
        let before_deletion = store.revision();
        let range = KeyRange { start: "k/0000001".into(), end: None };
        store.commit(Txn { conditions: vec![], ops: vec![Op::DeleteRange { range }] }).await.unwrap();
        if is_freed {
            eventually_true("the file shrinks", async || store.disk_bytes().unwrap() < 9_000_000).await;
        }
        assert_eq!(store.count(&KeyRange::prefix("k/"), None).await, Ok(1));
        assert_eq!(store.count(&KeyRange::prefix("k/"), Some(before_deletion)).await.is_err(), is_freed);
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn large_store_needs_no_full_repair_after_a_kill() {
        // Simulate a kill by copying the files of an open store.
        let (directory, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = Embedded::open(directory.path(), embedded::Options::default()).unwrap();
        for first in (0..100_000).step_by(10_000) {
            put_all(&store, first..first + 10_000, 100).await;
        }
        for name in ["store.redb", "journal"] {
            std::fs::copy(directory.path().join(name), copy.path().join(name)).unwrap();
        }
        // A full repair reads every page, so its duration grows with the store.
        let data_file = copy.path().join("repair-check.redb");
        std::fs::copy(copy.path().join("store.redb"), &data_file).unwrap();
        let opened = redb::Database::builder().set_repair_callback(redb::RepairSession::abort).open(&data_file);
        drop(opened.expect("the data file opens without a full repair"));
        let copied = Embedded::open(copy.path(), embedded::Options::default()).unwrap();
        assert_eq!(copied.revision(), store.revision());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn file_shrinks_with_concurrent_readers() {
        let directory = tempfile::tempdir().unwrap();
        let options = embedded::Options {
            history_bytes: 1 << 20,
            quiet: Duration::from_millis(50),
            shrink_min_bytes: 1 << 20,
            watch: WatchOptions { buffer_bytes: 64 << 20, ..WatchOptions::default() },
            ..Default::default()
        };
        // Without an idle timeout, a pause between the writes cannot shrink the file before it is measured.
        let store = Embedded::open(directory.path(), embedded::Options { quiet: Duration::MAX, ..options }).unwrap();
        for first in (0..20_000).step_by(1000) {
            put_all(&store, first..first + 1000, 1000).await;
        }
        assert_eq!(store.count(&KeyRange::prefix("k/"), None).await, Ok(20_000), "the writes are in the data file");
        let initial_file_bytes = store.disk_bytes().unwrap();
        drop(store);
        let store = Arc::new(Embedded::open(directory.path(), options).unwrap());
        let mut watch = store.watch(&KeyRange::prefix(""), store.revision()).await.unwrap();
        let range = KeyRange { start: "k/0001000".into(), end: None };
        store.commit(Txn { conditions: vec![], ops: vec![Op::DeleteRange { range }] }).await.unwrap();
        let reader = tokio::spawn({
            let (store, initial_file_bytes) = (store.clone(), initial_file_bytes);
            async move {
                while store.disk_bytes().unwrap() > initial_file_bytes / 4 {
                    let result = store.range(&KeyRange::prefix("k/"), RangeOptions::default()).await.unwrap();
                    assert_eq!(result.entries.len(), 1000);
                    tokio::task::yield_now().await;
                }
            }
        });
        tokio::time::timeout(WAIT_TIMEOUT, reader).await.expect("the file shrinks").unwrap();
        put_all(&store, 0..1, 10).await;
        let last = store.revision();
        loop {
            match watch.next().await.unwrap().unwrap() {
                WatchItem::Changes { revision, .. } if revision == last => break,
                _ => {}
            }
        }
        drop((watch, store));
        let store = Embedded::open(directory.path(), options).unwrap();
        assert_eq!(store.revision(), last);
        let result = store.range(&KeyRange::prefix("k/"), RangeOptions::default()).await.unwrap();
        assert_eq!(result.entries.len(), 1000);
    }
}
