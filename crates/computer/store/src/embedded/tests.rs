//! Tests of what this module promises.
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

fn entry() -> Entry {
    Entry { key: "key".into(), value: "value".into(), created: Revision(1), modified: Revision(u64::MAX) }
}

#[test]
fn records_survive_encoding() {
    for (put, previous) in [(true, None), (true, Some(entry())), (false, Some(entry()))] {
        let record = Record { key: "key".into(), put, previous: previous.clone() };
        let decoded = Record::decode(&record.encode()).unwrap();
        assert_eq!((decoded.key, decoded.put, decoded.previous), ("key".into(), put, previous));
    }
}

#[test]
fn damaged_records_are_errors() {
    let whole = Record { key: "key".into(), put: true, previous: Some(entry()) }.encode();
    let value = whole.len() - entry().value.len();
    for length in 0..value {
        assert!(Record::decode(&whole[..length]).is_err(), "{length} bytes are no record");
    }
}

async fn put(store: &Embedded, value: &'static str) -> Result<Commit, Error> {
    let op = Op::Put { key: "key".into(), value: value.into() };
    store.commit(Txn { conditions: vec![], ops: vec![op] }).await
}

/// A handle that was retired stands for one that redb gave up after an I/O error.
#[tokio::test]
async fn a_failed_file_is_opened_again() {
    let directory = tempfile::tempdir().unwrap();
    let store = Embedded::open(directory.path(), Options::default()).unwrap();
    put(&store, "1").await.unwrap();
    store.shared.file().unwrap().retire();
    assert!(matches!(store.compact(Revision(1)).await, Err(Error::Failed(_))), "the outcome is told as it is");
    assert_eq!(store.get(b"key", None).await.unwrap().unwrap().value, "1");
    assert_eq!(put(&store, "2").await, Ok(Commit::Done { revision: Revision(2) }));
    assert_eq!(store.get(b"key", Some(Revision(1))).await.unwrap().unwrap().value, "1");
}

/// What a power cut leaves when it comes at this moment: the files as they were last synchronised.
async fn cut(store: &Embedded, directory: &Path) -> tempfile::TempDir {
    let left = tempfile::tempdir().unwrap();
    let _unchanged = store.shared.cabinet.open();
    for name in ["store.redb", "journal"] {
        std::fs::copy(directory.join(name), left.path().join(name)).unwrap();
    }
    assert!(store.revision() > Revision(0));
    left
}

#[tokio::test]
async fn the_journal_has_what_the_file_lacks() {
    let directory = tempfile::tempdir().unwrap();
    // Room for a few records, so that it is full now and then.
    let options = Options { journal_bytes: 1000, settle: Duration::MAX, quiet: Duration::MAX, ..Options::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    let values: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    for value in &values {
        put(&store, value.clone().leak()).await.unwrap();
        let left = cut(&store, directory.path()).await;
        let after = Embedded::open(left.path(), options).unwrap();
        assert_eq!(after.revision(), store.revision());
        assert_eq!(after.get(b"key", None).await.unwrap().unwrap().value, value.as_bytes());
        let past = after.get(b"key", Some(Revision(1))).await.unwrap().unwrap();
        assert_eq!(past.value, "0", "history is replayed too");
        // It goes on from there.
        assert_eq!(put(&after, "on").await, Ok(Commit::Done { revision: Revision(store.revision().0 + 1) }));
    }
}

/// Whatever way a value takes to its readers: the journal is full every few writes, and the file shows them at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn who_reads_never_goes_back() {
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
                    let least = acknowledged.load(Ordering::SeqCst).max(last);
                    let entry = store.get(b"key", None).await.unwrap().unwrap();
                    last = std::str::from_utf8(&entry.value).unwrap().parse().unwrap();
                    assert!(last >= least, "{last} was read after {least}");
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

#[tokio::test]
async fn a_journal_of_another_file_is_refused() {
    let (directory, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let options = Options { settle: Duration::MAX, quiet: Duration::MAX, ..Options::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    put(&store, "1").await.unwrap();
    store.compact(Revision(1)).await.unwrap();
    put(&store, "2").await.unwrap();
    drop(Embedded::open(other.path(), options).unwrap());
    std::fs::copy(directory.path().join("journal"), other.path().join("journal")).unwrap();
    let refused = Embedded::open(other.path(), options).map(|_| ()).unwrap_err();
    assert!(refused.to_string().contains("not all that follows 0:"), "{refused}");
}

#[tokio::test]
async fn what_is_missing_or_damaged_is_not_passed_over() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { settle: Duration::MAX, quiet: Duration::MAX, ..Options::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    for value in ["1", "2", "3"] {
        put(&store, value).await.unwrap();
    }
    let refused = |left: &tempfile::TempDir| Embedded::open(left.path(), options).map(drop).unwrap_err().to_string();

    let left = cut(&store, directory.path()).await;
    let journal = left.path().join("journal");
    let mut bytes = std::fs::read(&journal).unwrap();
    let mut salt = bytes.windows(16).enumerate().filter(|(_, window)| *window == &bytes[..16]);
    // The file begins with it, then each record does.
    let (second, _) = salt.nth(2).unwrap();
    bytes[second + 40] ^= 1;
    std::fs::write(&journal, &bytes).unwrap();
    assert!(refused(&left).contains("not all that follows 1:"), "{}", refused(&left));
    // As the message says.
    std::fs::write(&journal, "").unwrap();
    assert_eq!(Embedded::open(left.path(), options).unwrap().revision(), Revision(0));

    for name in ["journal", "store.redb"] {
        let left = cut(&store, directory.path()).await;
        std::fs::remove_file(left.path().join(name)).unwrap();
        assert!(refused(&left).contains(&format!("{name} is missing")), "{}", refused(&left));
    }
}

#[tokio::test]
async fn an_unknown_format_is_refused() {
    let path = tempfile::tempdir().unwrap();
    drop(Embedded::open(path.path(), Options::default()).unwrap());
    let directory = Directory::lock(path.path()).unwrap();
    let file = directory.open_data(&Options::default()).unwrap();
    let txn = file.db.begin_write().unwrap();
    txn.open_table(super::schema::META).unwrap().insert("", [99, 0, 0, 0, 0]).unwrap();
    txn.commit().unwrap();
    drop((file, directory));
    let refused = Embedded::open(path.path(), Options::default()).map(|_| ()).unwrap_err();
    assert!(refused.to_string().contains("unknown format 99"), "{refused}");
}

#[test]
fn a_file_of_something_else_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("store.redb"), vec![7; 100_000]).unwrap();
    assert!(matches!(Embedded::open(directory.path(), Options::default()), Err(Error::Failed(_))));
    assert!(matches!(Embedded::open(Path::new("/dev/null/store"), Options::default()), Err(Error::Failed(_))));
}

#[tokio::test]
async fn an_interrupted_shrink_leaves_no_trace() {
    let directory = tempfile::tempdir().unwrap();
    let left_over = directory.path().join("store.redb.new");
    std::fs::write(&left_over, "half a copy").unwrap();
    let store = Embedded::open(directory.path(), Options::default()).unwrap();
    assert!(!left_over.exists());
    put(&store, "1").await.unwrap();
    let all = KeyRange::prefix(Bytes::new());
    assert_eq!(store.range(&all, RangeOptions::default()).await.unwrap().entries.len(), 1);
}

/// What history, cache and ring remember of keys that are deleted goes while nobody writes; nothing
/// that is stored does, and a watch from the past still sees everything.
#[tokio::test]
async fn a_quiet_store_gives_memory_back() {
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
    // A reader that does not end keeps the file, and with it the cache, as it is.
    let snapshot = Snapshot::open(&store.shared.file().unwrap()).ok().unwrap();
    store.commit(Txn { conditions: vec![], ops: vec![delete] }).await.unwrap();
    let moved = || store.shared.file().unwrap().moved_bytes();
    eventually("the recent transactions are forgotten", || store.shared.hub.recent() == (0, 0)).await;
    let cached = moved();
    assert!(cached > options.quiet_cache_bytes as u64);
    assert_eq!(snapshot.get(&key(7), None).ok().unwrap().unwrap().value.len(), 8 << 10);
    assert!(moved() >= cached, "the file that is being read was not opened again");
    drop(snapshot);
    eventually("the cache is emptied", || moved() < cached).await;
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

async fn eventually(what: &str, holds: impl Fn() -> bool) {
    let end = tokio::time::Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(tokio::time::Instant::now() < end, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn the_file_has_everything_soon_after_the_last_write() {
    let directory = tempfile::tempdir().unwrap();
    let settle = Duration::from_millis(10);
    let options = Options { draft_time: settle, settle, quiet: Duration::MAX, ..Options::default() };
    let store = Embedded::open(directory.path(), options).unwrap();
    put(&store, "value").await.unwrap();
    let cabinet = &store.shared.cabinet;
    let begin = std::time::Instant::now();
    while cabinet.synchronised() < store.revision().0 || cabinet.open().cached.is_some() {
        assert!(begin.elapsed() < Duration::from_secs(60), "the device lacks something");
        tokio::time::sleep(settle).await;
    }
}
