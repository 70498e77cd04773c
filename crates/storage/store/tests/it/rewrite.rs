//! Tests of `Offline::rewrite`, which re-encodes every current and past value of a closed store into a new data file.
//! It also stores a label in the file's header: opaque bytes that name the new encoding.

use bytes::Bytes;
use std::fs;
use std::path::Path;
use std::time::Duration;
use store::embedded::{Offline, Options, read_label};
use store::{Embedded, Entry, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn};

async fn apply(store: &Embedded, op: Op) {
    store.commit(Txn { conditions: vec![], ops: vec![op] }).await.unwrap();
}

/// Returns the content of the store at each of its revisions.
async fn snapshots(store: &Embedded) -> Vec<Vec<Entry>> {
    let mut snapshots = Vec::new();
    for revision in 0..=store.revision().0 {
        let options = RangeOptions { at: Some(Revision(revision)), limit: None };
        snapshots.push(store.range(&KeyRange::prefix(""), options).await.unwrap().entries);
    }
    snapshots
}

/// Creates a store with one current value and two past values, closes it, and returns its content at each revision.
async fn populate(path: &Path) -> Vec<Vec<Entry>> {
    let store = Embedded::open(path, Options::default()).unwrap();
    for (key, value) in [("a", "value-1"), ("b", "value-2"), ("a", "value-3")] {
        apply(&store, Op::Put { key: key.into(), value: value.into() }).await;
    }
    apply(&store, Op::Delete { key: "b".into() }).await;
    snapshots(&store).await
}

fn uppercase(_key: &[u8], value: Bytes) -> Result<Bytes, Error> {
    Ok([&value.to_ascii_uppercase()[..], b"!"].concat().into())
}

#[tokio::test]
async fn rewriting_changes_all_values_and_keeps_revisions() {
    let directory = tempfile::tempdir().unwrap();
    let mut expected = populate(directory.path()).await;
    expected.iter_mut().flatten().for_each(|entry| entry.value = uppercase(&entry.key, entry.value.clone()).unwrap());
    let before = Embedded::open(&directory, Options::default()).unwrap().content_bytes().await.unwrap();

    let mut offline = Offline::lock(&directory, Options::default()).unwrap();
    offline.rewrite(b"upper", uppercase).unwrap();
    let store = offline.open().unwrap();
    assert_eq!(snapshots(&store).await, expected);
    assert_eq!(read_label(&directory), Ok(Some(b"upper".to_vec())));
    let after = store.content_bytes().await.unwrap();
    // `uppercase` adds one byte to each value.
    assert_eq!((after.live, after.history), (before.live + 1, before.history + 2));
}

#[tokio::test]
async fn a_rewrite_that_stops_at_any_value_keeps_the_old_store() {
    let directory = tempfile::tempdir().unwrap();
    let expected = populate(directory.path()).await;
    for stop_at in 1..=3 {
        let crashed = tempfile::tempdir().unwrap();
        let mut calls = 0;
        let result = Offline::lock(&directory, Options::default()).unwrap().rewrite(b"upper", |key, value| {
            calls += 1;
            if calls < stop_at {
                return uppercase(key, value);
            }
            // The copy has the files as SIGKILL would leave them.
            for file in fs::read_dir(&directory).unwrap().map(Result::unwrap) {
                fs::copy(file.path(), crashed.path().join(file.file_name())).unwrap();
            }
            Err(Error::OutOfSpace)
        });
        assert_eq!(result, Err(Error::OutOfSpace));
        assert!(!directory.path().join("store.redb.new").exists());
        for path in [directory.path(), crashed.path()] {
            assert_eq!(read_label(path), Ok(None));
            assert_eq!(snapshots(&Embedded::open(path, Options::default()).unwrap()).await, expected);
        }
    }
}

#[tokio::test]
async fn shrinking_keeps_the_label() {
    use std::os::unix::fs::MetadataExt as _;

    let directory = tempfile::tempdir().unwrap();
    populate(directory.path()).await;
    // `quiet` is the idle timeout, after which the store replaces its data file with a compact copy.
    let options = Options { quiet: Duration::from_millis(10), shrink_min_bytes: 0, ..Options::default() };
    let mut offline = Offline::lock(&directory, options).unwrap();
    offline.rewrite(b"upper", uppercase).unwrap();
    let old_file = fs::File::open(directory.path().join("store.redb")).unwrap();
    let store = offline.open().unwrap();
    test_support::eventually_true("the data file is replaced", async || old_file.metadata().unwrap().nlink() == 0)
        .await;
    assert_eq!(read_label(&directory), Ok(Some(b"upper".to_vec())));
    assert_eq!(store.get(b"a", None).await.unwrap().unwrap().value, "VALUE-3!");
}

#[test]
fn a_damaged_or_newer_header_is_rejected_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    Offline::lock(&directory, Options::default()).unwrap().rewrite(b"upper", uppercase).unwrap();
    let path = directory.path().join("store.redb");
    let intact = fs::read(&path).unwrap();
    let flip = |offset: usize| {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1;
        bytes
    };
    // Corrupt the magic string, the label's length and the label, then truncate. Byte 11 is the format version.
    let damaged = [flip(0), flip(12), flip(20), intact[..10].to_vec(), intact[..4096].to_vec()];
    for (bytes, message) in damaged.map(|bytes| (bytes, "is damaged")).into_iter().chain([(flip(11), "has format 3")]) {
        fs::write(&path, &bytes).unwrap();
        let error = Embedded::open(&directory, Options::default()).map(drop).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
        assert!(fs::read(&path).unwrap() == bytes);
    }
}
