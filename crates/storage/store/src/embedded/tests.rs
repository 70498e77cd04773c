//! Tests of the embedded driver's encoding, recovery and idle behavior.
//!
//! The driver appends writes to a journal (write-ahead log) and later checkpoints them into a redb data file. Among its
//! options, `draft_time` is the flush interval, `settle` the delay before a checkpoint, and `quiet` the idle timeout.
#![allow(clippy::unwrap_used)]

use super::file::Directory;
use super::read::Snapshot;
use super::schema::Record;
use super::{Embedded, Options};
use crate::{Commit, Entry, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn};
use bytes::Bytes;
use futures_util::StreamExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use test_support::eventually_true;

/// Disables the checkpoint delay (`settle`) and the idle timeout (`quiet`), so that writes stay in the journal.
fn without_timed_checkpoints() -> Options {
    Options { settle: Duration::MAX, quiet: Duration::MAX, ..Options::default() }
}

fn entry() -> Entry {
    Entry { key: "key".into(), value: "value".into(), created: Revision(1), modified: Revision(u64::MAX) }
}

#[test]
fn records_round_trip() {
    for (is_put, previous) in [(true, None), (true, Some(entry())), (false, Some(entry()))] {
        let record = Record { key: "key".into(), is_put, previous: previous.clone() };
        let decoded = Record::decode(&record.encode()).unwrap();
        assert_eq!((decoded.key, decoded.is_put, decoded.previous), ("key".into(), is_put, previous));
    }
}

#[test]
fn truncated_records_are_corrupt() {
    let encoded = Record { key: "key".into(), is_put: true, previous: Some(entry()) }.encode();
    let value_offset = encoded.len() - entry().value.len();
    for length in 0..value_offset {
        let result = Record::decode(&encoded[..length]).map(drop);
        assert!(matches!(result, Err(redb::Error::Corrupted(_))), "{length} bytes: {result:?}");
    }
}

async fn put(store: &Embedded, value: &'static str) -> Result<Commit, Error> {
    let op = Op::Put { key: "key".into(), value: value.into() };
    store.commit(Txn { conditions: vec![], ops: vec![op] }).await
}

/// Disabling writes on the open file handle simulates an I/O error.
#[tokio::test]
async fn data_file_is_reopened_after_an_io_error() {
    let directory = tempfile::tempdir().unwrap();
    let store = Embedded::open(directory.path(), Options::default()).unwrap();
    put(&store, "1").await.unwrap();
    store.shared.file().unwrap().disable_writes();
    assert!(matches!(store.compact(Revision(1)).await, Err(Error::Failed(_))), "the I/O error is reported");
    assert_eq!(store.get(b"key", None).await.unwrap().unwrap().value, "1");
    assert_eq!(put(&store, "2").await, Ok(Commit::Done { revision: Revision(2) }));
    assert_eq!(store.get(b"key", Some(Revision(1))).await.unwrap().unwrap().value, "1");
}

/// Simulates a crash by copying the files of an open store to a new directory.
async fn crash_copy(store: &Embedded, directory: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    let _guard = store.shared.checkpoints.lock_data_file();
    for name in ["store.redb", "journal"] {
        std::fs::copy(directory.join(name), copy.path().join(name)).unwrap();
    }
    assert!(store.revision() > Revision(0));
    copy
}

#[tokio::test]
async fn recovery_replays_the_journal() {
    let directory = tempfile::tempdir().unwrap();
    // The journal holds only a few records, so it fills up repeatedly.
    let options = Options { journal_bytes: 1000, ..without_timed_checkpoints() };
    let store = Embedded::open(directory.path(), options).unwrap();
    let values: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    for value in &values {
        put(&store, value.clone().leak()).await.unwrap();
        let copy = crash_copy(&store, directory.path()).await;
        let recovered = Embedded::open(copy.path(), options).unwrap();
        assert_eq!(recovered.revision(), store.revision());
        assert_eq!(recovered.get(b"key", None).await.unwrap().unwrap().value, value.as_bytes());
        let past = recovered.get(b"key", Some(Revision(1))).await.unwrap().unwrap();
        assert_eq!(past.value, "0", "history is replayed too");
        // The recovered store accepts new writes.
        assert_eq!(put(&recovered, "on").await, Ok(Commit::Done { revision: Revision(store.revision().0 + 1) }));
    }
}

/// A tiny journal and immediate flushes make reads alternate between the cache, the memtable and the data file.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn reads_are_monotonic() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { journal_bytes: 400, draft_time: Duration::ZERO, ..Options::default() };
    let store = Arc::new(Embedded::open(directory.path(), options).unwrap());
    put(&store, "0").await.unwrap();
    let (acknowledged, done) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let readers: Vec<_> = (0..3)
        .map(|_| {
            let (store, acknowledged, done) = (store.clone(), acknowledged.clone(), done.clone());
            tokio::spawn(async move {
                let (mut last, mut reads) = (0, 0);
                while !done.load(Ordering::SeqCst) {
                    let minimum = acknowledged.load(Ordering::SeqCst).max(last);
                    let entry = store.get(b"key", None).await.unwrap().unwrap();
                    last = std::str::from_utf8(&entry.value).unwrap().parse().unwrap();
                    assert!(last >= minimum, "{last} was read after {minimum}");
                    reads += 1;
                }
                reads
            })
        })
        .collect();
    for value in 1..500_u64 {
        put(&store, value.to_string().leak()).await.unwrap();
        acknowledged.store(value, Ordering::SeqCst);
    }
    done.store(true, Ordering::SeqCst);
    for reader in readers {
        assert!(reader.await.unwrap() > 0);
    }
}

/// The compaction forces a checkpoint, so the journal continues from revision 1, which the empty store never reached.
#[tokio::test]
async fn journal_of_another_store_is_rejected() {
    let (directory, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let options = without_timed_checkpoints();
    let store = Embedded::open(directory.path(), options).unwrap();
    put(&store, "1").await.unwrap();
    store.compact(Revision(1)).await.unwrap();
    put(&store, "2").await.unwrap();
    drop(Embedded::open(other.path(), options).unwrap());
    std::fs::copy(directory.path().join("journal"), other.path().join("journal")).unwrap();
    let error = Embedded::open(other.path(), options).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("between revisions 0 and 1:"), "{error}");
}

#[tokio::test]
async fn missing_or_damaged_files_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let options = without_timed_checkpoints();
    let store = Embedded::open(directory.path(), options).unwrap();
    for value in ["1", "2", "3"] {
        put(&store, value).await.unwrap();
    }
    let error = |copy: &tempfile::TempDir| Embedded::open(copy.path(), options).map(drop).unwrap_err().to_string();

    let copy = crash_copy(&store, directory.path()).await;
    let journal = copy.path().join("journal");
    let mut bytes = std::fs::read(&journal).unwrap();
    let mut salt_offsets = bytes.windows(16).enumerate().filter(|(_, window)| *window == &bytes[..16]);
    // A 16-byte salt starts the file and each record. Byte 40 of a record is in its checksummed payload.
    let (second_record, _) = salt_offsets.nth(2).unwrap();
    bytes[second_record + 40] ^= 1;
    std::fs::write(&journal, &bytes).unwrap();
    assert!(error(&copy).contains("between revisions 1 and 2:"), "{}", error(&copy));
    // Apply the fix that the error message suggests.
    std::fs::write(&journal, "").unwrap();
    assert_eq!(Embedded::open(copy.path(), options).unwrap().revision(), Revision(0));

    for name in ["journal", "store.redb"] {
        let copy = crash_copy(&store, directory.path()).await;
        std::fs::remove_file(copy.path().join(name)).unwrap();
        assert!(error(&copy).contains(&format!("{name} is missing")), "{}", error(&copy));
    }
}

#[tokio::test]
async fn unknown_format_is_rejected() {
    let path = tempfile::tempdir().unwrap();
    drop(Embedded::open(path.path(), Options::default()).unwrap());
    let directory = Directory::lock(path.path()).unwrap();
    let file = directory.open_data(&Options::default()).unwrap();
    let txn = file.db.begin_write().unwrap();
    txn.open_table(super::schema::META).unwrap().insert("", [99, 0, 0, 0, 0]).unwrap();
    txn.commit().unwrap();
    drop((file, directory));
    let error = Embedded::open(path.path(), Options::default()).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("unknown format 99"), "{error}");
}

#[test]
fn invalid_data_file_or_path_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("store.redb"), vec![7; 100_000]).unwrap();
    assert!(matches!(Embedded::open(directory.path(), Options::default()), Err(Error::Failed(_))));
    assert!(matches!(Embedded::open(Path::new("/dev/null/store"), Options::default()), Err(Error::Failed(_))));
}

#[tokio::test]
async fn open_removes_an_interrupted_shrink() {
    let directory = tempfile::tempdir().unwrap();
    let left_over = directory.path().join("store.redb.new");
    std::fs::write(&left_over, "half a copy").unwrap();
    let store = Embedded::open(directory.path(), Options::default()).unwrap();
    assert!(!left_over.exists());
    put(&store, "1").await.unwrap();
    let all = KeyRange::prefix(Bytes::new());
    assert_eq!(store.range(&all, RangeOptions::default()).await.unwrap().entries.len(), 1);
}

/// An idle store frees its page cache and watch buffer. Data stays readable and history can still be replayed.
#[tokio::test]
async fn idle_store_frees_memory() {
    const ENTRIES: usize = 200;
    let directory = tempfile::tempdir().unwrap();
    let options = Options { quiet: Duration::from_millis(20), quiet_cache_bytes: 256 << 10, ..Options::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    let key = |number: usize| Bytes::from(format!("k/{number:04}"));
    for number in 0..ENTRIES {
        let op = Op::Put { key: key(number), value: vec![b'v'; 8 << 10].into() };
        store.commit(Txn { conditions: vec![], ops: vec![op] }).await.unwrap();
    }
    let delete = Op::DeleteRange { range: KeyRange::prefix("k/") };
    put(&store, "kept").await.unwrap();
    // An open snapshot prevents the reopen that drops the page cache.
    let snapshot = Snapshot::open(&store.shared.file().unwrap()).ok().unwrap();
    store.commit(Txn { conditions: vec![], ops: vec![delete] }).await.unwrap();
    let io_bytes = || store.shared.file().unwrap().io_bytes();
    eventually_true("the watch buffer is freed", async || store.shared.hub.ring_usage() == (0, 0)).await;
    let cached = io_bytes();
    assert!(cached > options.quiet_cache_bytes as u64);
    assert_eq!(snapshot.get(&key(7), None).ok().unwrap().unwrap().value.len(), 8 << 10);
    assert!(io_bytes() >= cached, "the file should not be reopened during a read");
    drop(snapshot);
    eventually_true("the cache is emptied", async || io_bytes() < cached).await;
    assert_eq!(store.get(b"key", None).await.unwrap().unwrap().value, "kept");
    let replayed = store.watch(&KeyRange::prefix("k/"), Revision(0)).await.unwrap();
    let changes = replayed.take(ENTRIES + 1).map(|item| match item.unwrap() {
        crate::WatchItem::Changes { changes, .. } => changes.len(),
        crate::WatchItem::Progress(_) => 0,
    });
    assert_eq!(changes.collect::<Vec<_>>().await.iter().sum::<usize>(), 2 * ENTRIES);
    put(&store, "after").await.unwrap();
    assert_eq!(store.get(b"key", None).await.unwrap().unwrap().value, "after");
}

#[tokio::test]
async fn checkpoint_follows_the_last_write() {
    let directory = tempfile::tempdir().unwrap();
    let delay = Duration::from_millis(10);
    let options = Options { draft_time: delay, settle: delay, quiet: Duration::MAX, ..Options::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    put(&store, "value").await.unwrap();
    let checkpoints = &store.shared.checkpoints;
    eventually_true("a checkpoint", async || {
        checkpoints.checkpointed_revision() >= store.revision().0 && checkpoints.lock_data_file().dirty_since.is_none()
    })
    .await;
}
