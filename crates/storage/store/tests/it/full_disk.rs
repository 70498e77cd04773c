//! On a full disk the store rejects writes, keeps serving reads, and recovers when space is freed.
//!
//! Each test runs on a small tmpfs, and is skipped if it cannot mount one. "History" is the old values that the store
//! keeps for reads at past revisions.

use bytes::Bytes;
use std::path::Path;
use store::{Commit, Embedded, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn, embedded};

fn options() -> embedded::Options {
    // A small cache, so that pages leave memory before the commit.
    embedded::Options { cache_bytes: 1 << 20, history_bytes: 256 << 10, ..embedded::Options::default() }
}

async fn put(store: &Embedded, key: &str, value_bytes: usize) -> Result<Revision, Error> {
    let op = Op::Put { key: Bytes::copy_from_slice(key.as_bytes()), value: vec![b'v'; value_bytes].into() };
    match store.commit(Txn { conditions: vec![], ops: vec![op] }).await? {
        Commit::Done { revision } => Ok(revision),
        Commit::Conflict { .. } => unreachable!("there is no condition"),
    }
}

/// Writes until the disk is full, checks that nothing is lost, and returns the number of successful writes.
async fn fill_disk(store: &Embedded) -> usize {
    let mut count = 0;
    let error = loop {
        match put(store, &format!("k/{count:05}"), 20_000).await {
            Ok(revision) => assert_eq!(revision.0, count as u64 + 1),
            Err(error) => break error,
        }
        count += 1;
        assert!(count < 5000, "the disk never filled up");
    };
    assert_eq!(error, Error::OutOfSpace);
    assert_eq!(store.revision(), Revision(count as u64), "a rejected write keeps the revision");
    for _ in 0..3 {
        assert_eq!(put(store, "big", 2 << 20).await, Err(Error::OutOfSpace));
        assert_all_readable(store, count).await;
    }
    count
}

async fn assert_all_readable(store: &Embedded, count: usize) {
    let all = store.range(&KeyRange::prefix(Bytes::new()), RangeOptions::default()).await.unwrap();
    assert_eq!(all.entries.len(), count, "every acknowledged write can be read, and no other");
    assert!(all.entries.iter().all(|entry| entry.value.len() == 20_000));
}

async fn assert_writable(store: &Embedded, count: usize) {
    let revision = put(store, "later", 1 << 20).await.unwrap();
    assert_eq!(revision.0, count as u64 + 1, "the next revision follows the last that was acknowledged");
    assert_eq!(store.get(b"later", None).await.unwrap().unwrap().value.len(), 1 << 20);
}

/// Deletes half of the `count` keys that `fill_disk` wrote, and checks that new writes then succeed.
async fn delete_half(store: &Embedded, count: usize) {
    for number in 0..count / 2 {
        let op = Op::Delete { key: format!("k/{number:05}").into() };
        store.commit(Txn { conditions: vec![], ops: vec![op] }).await.unwrap();
    }
    for number in 0..count / 8 {
        put(store, &format!("later/{number}"), 20_000).await.unwrap();
    }
    assert_eq!(store.get(b"k/00000", None).await, Ok(None));
}

/// Acknowledged writes must fit even if page rounding doubles their size.
#[tokio::test(flavor = "multi_thread")]
async fn values_that_fill_half_a_page_are_not_lost() {
    let Some(disk) = Tmpfs::mount("size=10m") else { return };
    let path = disk.path().join("store");
    let mut store = Embedded::open(&path, options()).unwrap();
    let mut written = Vec::new();
    for (round, value_bytes) in [66_000, 33_000, 16_500, 8_250, 4_120, 2_060, 100].into_iter().enumerate() {
        for number in 0.. {
            let key = format!("{round}/{number}");
            match put(&store, &key, value_bytes).await {
                Ok(_) => written.push((key, value_bytes)),
                Err(error) => {
                    assert_eq!(error, Error::OutOfSpace);
                    break;
                }
            }
            assert!(number < 50_000, "the disk never filled up");
        }
        for reopened in [false, true] {
            if reopened {
                drop(store);
                store = Embedded::open(&path, options()).unwrap();
            }
            let all = store.range(&KeyRange::prefix(Bytes::new()), RangeOptions::default()).await.unwrap();
            assert_eq!(all.entries.len(), written.len(), "after {value_bytes} bytes did not fit");
        }
    }
    for (key, value_bytes) in written {
        assert_eq!(store.get(key.as_bytes(), None).await.unwrap().unwrap().value.len(), value_bytes);
    }
}

/// The file grows in large increments, so these disk sizes leave different amounts of space unused.
const SIZES: [&str; 3] = ["size=8m", "size=10m", "size=12m"];

#[tokio::test]
async fn deletion_frees_space_on_a_full_disk() {
    for size in SIZES {
        let Some(disk) = Tmpfs::mount(size) else { return };
        let store = Embedded::open(disk.path().join("store"), options()).unwrap();
        let count = fill_disk(&store).await;
        delete_half(&store, count).await;
    }
}

/// Another file fills the disk and is then removed.
#[tokio::test]
async fn writes_resume_when_space_is_freed() {
    let Some(disk) = Tmpfs::mount("size=24m") else { return };
    let store = Embedded::open(disk.path().join("store"), options()).unwrap();
    let ballast = disk.path().join("ballast");
    std::fs::write(&ballast, vec![0; 17 << 20]).unwrap();
    let count = fill_disk(&store).await;
    std::fs::remove_file(ballast).unwrap();
    assert_writable(&store, count).await;
    drop(store);
    let store = Embedded::open(disk.path().join("store"), options()).unwrap();
    assert_eq!(store.revision(), Revision(count as u64 + 1));
}

struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    fn mount(size: &str) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let size = std::ffi::CString::new(size).unwrap();
        let flags = rustix::mount::MountFlags::empty();
        match rustix::mount::mount("store-test", directory.path(), "tmpfs", flags, &*size) {
            Ok(()) => Some(Self(directory)),
            Err(cause) => {
                test_support::skip!("mounting a file system needs root: {cause}");
            }
        }
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0.path(), rustix::mount::UnmountFlags::DETACH);
    }
}

mod long {
    use super::*;

    /// Free pages may be too fragmented for a large value. Such a write must be rejected before it is acknowledged.
    #[tokio::test(flavor = "multi_thread")]
    async fn fragmented_free_space_is_not_relied_on() {
        let Some(disk) = Tmpfs::mount("size=12m") else { return };
        let path = disk.path().join("store");
        let options = embedded::Options { history_bytes: 0, ..options() };
        let mut store = Embedded::open(&path, options).unwrap();
        // Write one value per page, then delete four out of five.
        for number in 0..1500 {
            put(&store, &format!("k/{number:05}"), 3000).await.unwrap();
        }
        for number in (0..1500).filter(|number| number % 5 != 0) {
            let op = Op::Delete { key: format!("k/{number:05}").into() };
            store.commit(Txn { conditions: vec![], ops: vec![op] }).await.unwrap();
        }
        let mut large_count = 0;
        while put(&store, &format!("large/{large_count}"), 300_000).await.is_ok() {
            large_count += 1;
            assert!(large_count < 30, "the disk never filled up");
        }
        for reopened in [false, true] {
            if reopened {
                drop(store);
                store = Embedded::open(&path, options).unwrap();
            }
            assert_eq!(store.count(&KeyRange::prefix("large/"), None).await, Ok(large_count));
            assert_eq!(store.count(&KeyRange::prefix("k/"), None).await, Ok(300));
        }
        put(&store, "k/00000", 100).await.unwrap();
    }

    #[tokio::test]
    async fn history_is_discarded_before_a_write_is_rejected() {
        for size in SIZES {
            let Some(disk) = Tmpfs::mount(size) else { return };
            let options = embedded::Options { history_bytes: 1 << 30, ..options() };
            let store = Embedded::open(disk.path().join("store"), options).unwrap();
            for _ in 0..1000 {
                put(&store, "same", 20_000).await.unwrap();
            }
            assert!(store.compacted() > Revision(500), "20 MB of history do not fit");
        }
    }

    /// Returns a transaction that writes `count` numbered keys.
    fn put_batch(first: usize, count: usize, value_bytes: usize) -> Txn {
        let value = Bytes::from(vec![b'v'; value_bytes]);
        let ops = (first..first + count).map(|key| Op::Put { key: format!("k/{key}").into(), value: value.clone() });
        Txn { conditions: vec![], ops: ops.collect() }
    }

    /// A store that has filled its disk can still be opened and read, and deletions free space.
    #[tokio::test]
    async fn store_opens_on_a_full_disk() {
        let Some(disk) = Tmpfs::mount("size=48m") else { return };
        let path = disk.path().join("store");
        let mut store = Embedded::open(&path, options()).unwrap();
        let mut value_sizes: Vec<usize> = Vec::new();
        let mut commits = 0;
        for (value_bytes, batch_len) in [(200_000, 1), (20_000, 1), (2_000, 16), (200, 128)] {
            // Commits are slow on a nearly full disk, so batches use most of the space and single writes use the rest.
            for count in [batch_len, 1] {
                while store.commit(put_batch(value_sizes.len(), count, value_bytes)).await.is_ok() {
                    value_sizes.extend(std::iter::repeat_n(value_bytes, count));
                    commits += 1;
                }
            }
            let all = store.range(&KeyRange::prefix("k/"), RangeOptions::default()).await.unwrap();
            assert_eq!(all.entries.len(), value_sizes.len(), "after {value_bytes} bytes did not fit");
            drop(store);
            store = Embedded::open(&path, options()).unwrap();
            assert_eq!(store.revision(), Revision(commits));
        }
        let written: usize = value_sizes.iter().sum();
        assert!(written > 12 << 20, "only {written} bytes fit");
        for key in 0..50 {
            let op = Op::Delete { key: format!("k/{key}").into() };
            store.commit(Txn { conditions: vec![], ops: vec![op] }).await.unwrap();
        }
        put(&store, "later", 1 << 20).await.unwrap();
    }
}
