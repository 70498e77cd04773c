//! Migration into both drivers.

use crate::fixture::{all_keys, open, options, put, put_txn};
use store::{Commit, Condition, Error, Memory, RangeOptions, Store, Txn};
use store_drivers::migrate::{copy, finish, open_target};
use test_support::stores::{Etcd, Postgres};

async fn content(store: &dyn Store) -> Vec<(bytes::Bytes, bytes::Bytes)> {
    let entries = store.range(&all_keys(), RangeOptions::default()).await.unwrap().entries;
    entries.into_iter().map(|entry| (entry.key, entry.value)).collect()
}

async fn check_migration(url: &str) {
    let source = Memory::default();
    for number in 0..300 {
        put(&source, &format!("small/{number}"), number.to_string()).await;
    }
    for number in 0..3 {
        put(&source, &format!("large/{number}"), vec![number; 700 << 10]).await;
    }

    // A write to the source fails the migration, and the partial copy cannot be opened.
    let target = open_target(url, options(), source.revision()).await.unwrap();
    put(&source, "written late", "v").await;
    let error = copy(&source, &*target, |_| None).await.unwrap_err().to_string();
    assert!(error.contains("written late changed during the migration"), "{error}");
    drop(target);
    let error = store_drivers::open(url, options()).await.err().unwrap().to_string();
    assert!(error.contains("has not finished"), "{error}");

    let old_revision = source.revision();
    let target = open_target(url, options(), old_revision).await.unwrap();
    assert_eq!(copy(&source, &*target, |_| None).await.unwrap().entries, 304);
    finish(&*target).await.unwrap();
    let target = open(url).await;
    assert!(content(&*target).await == content(&source).await);

    let entries = target.range(&all_keys(), RangeOptions::default()).await.unwrap().entries;
    assert!(entries.iter().all(|entry| old_revision < entry.created && entry.modified < target.compacted()));
    assert!(matches!(target.watch(&all_keys(), old_revision).await, Err(Error::Compacted { .. })));
    assert!(matches!(target.get(b"small/0", Some(old_revision)).await, Err(Error::Compacted { .. })));
    let conditions = vec![("written late".into(), Condition::ModifiedAt(old_revision))];
    let stale_update = target.commit(Txn { conditions, ..put_txn("written late", "new") }).await;
    assert!(matches!(stale_update, Ok(Commit::Conflict { .. })));

    let revision = target.revision();
    let error = open_target(url, options(), old_revision).await.err().unwrap().to_string();
    assert!(error.contains("not empty"), "{error}");
    assert_eq!(open(url).await.revision(), revision);
}

#[tokio::test]
async fn migrates_to_etcd() {
    let etcd = Etcd::start(1).unwrap();
    check_migration(&etcd.url()).await;
}

#[tokio::test]
async fn migrates_to_postgres() {
    let postgres = Postgres::start().unwrap();
    check_migration(&postgres.url()).await;
}

#[tokio::test]
async fn significant_revisions_keep_their_order() {
    let etcd = Etcd::start(1).unwrap();
    let (source, keys) = (Memory::default(), ["b", "c", "a"]);
    for key in keys {
        put(&source, key, "v").await;
    }
    let target = open_target(&etcd.url(), options(), source.revision()).await.unwrap();
    copy(&source, &*target, |entry| Some(entry.modified)).await.unwrap();
    let mut revisions = Vec::new();
    for key in keys {
        revisions.push(target.get(key.as_bytes(), None).await.unwrap().unwrap().modified);
    }
    assert!(revisions.is_sorted_by(|earlier, later| earlier < later), "{revisions:?}");
}
