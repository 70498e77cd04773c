//! Conformance cases for transactions.

use super::{OVERSIZE_BYTES, all_keys, bytes, commit, commit_if, delete, delete_prefix, get, list, put, value};
use crate::{Commit, Condition, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn};
use bytes::Bytes;
use std::sync::Arc;

pub(super) async fn only_changes_advance_the_revision(store: &dyn Store) {
    assert_eq!(store.revision(), Revision(0), "an empty store is at revision 0");
    assert_eq!(store.compacted(), Revision(0), "an empty store has nothing compacted");
    let first = commit(store, vec![put("a", "1"), put("b", "1")]).await;
    assert_eq!(first, Revision(1), "the first transaction takes revision 1");
    assert_eq!(store.revision(), first, "the newest acknowledged revision is the transaction's");
    assert_eq!(commit(store, vec![delete("none"), delete_prefix("no/")]).await, first, "a no-op keeps the revision");
    assert_eq!(commit(store, vec![]).await, first, "an empty transaction keeps the revision");
    assert_eq!(commit(store, vec![put("a", "1")]).await, Revision(2), "writing the same value is a change");
    assert_eq!(get(store, "b", None).await.map(|entry| entry.modified), Some(first));
}

pub(super) async fn conditions_guard_all_operations(store: &dyn Store) {
    let first = commit_if(store, vec![(bytes("a"), Condition::Absent)], vec![put("a", "1")]).await;
    commit_if(store, vec![(bytes("a"), Condition::Present)], vec![put("b", "1")]).await;
    commit_if(store, vec![(bytes("a"), Condition::ModifiedAt(first))], vec![put("a", "2")]).await;
    let before = store.revision();
    let failing = [
        (bytes("a"), Condition::Absent),
        (bytes("a"), Condition::ModifiedAt(first)),
        (bytes("a"), Condition::ModifiedAt(Revision(first.0 + 1000))),
        (bytes("c"), Condition::Present),
        (bytes("c"), Condition::ModifiedAt(first)),
        (bytes("c"), Condition::ModifiedAt(Revision(0))),
    ];
    for (failing_key, condition) in failing {
        let txn = Txn {
            conditions: vec![(bytes("b"), Condition::Present), (failing_key.clone(), condition)],
            ops: vec![put("x", "1"), delete("a"), delete_prefix("b")],
        };
        match store.commit(txn).await {
            Ok(Commit::Conflict { key, current }) => {
                assert_eq!(key, failing_key, "a conflict names the key");
                let live = store.get(&failing_key, None).await;
                assert_eq!(Ok(current), live, "a conflict carries the live entry of {condition:?}");
            }
            other => panic!("{condition:?} on {failing_key:?} must be a conflict, not {other:?}"),
        }
    }
    assert_eq!(store.revision(), before, "a conflict keeps the revision");
    assert_eq!(value(store, "a", None).await.as_deref(), Some("2"), "a conflict changes nothing");
    assert_eq!(value(store, "x", None).await, None, "a conflict changes nothing");
}

pub(super) async fn created_revision_resets_only_on_delete(store: &dyn Store) {
    let first = commit(store, vec![put("a", "1")]).await;
    let second = commit(store, vec![put("a", "2")]).await;
    let entry = get(store, "a", None).await;
    assert_eq!(entry.map(|entry| (entry.created, entry.modified)), Some((first, second)));
    commit(store, vec![delete("a")]).await;
    assert_eq!(get(store, "a", None).await, None, "a deleted key is gone");
    let recreated = commit(store, vec![put("a", "3")]).await;
    let entry = get(store, "a", None).await;
    assert_eq!(
        entry.map(|entry| (entry.created, entry.modified)),
        Some((recreated, recreated)),
        "re-creation resets `created`"
    );
}

pub(super) async fn ranges_are_deleted(store: &dyn Store) {
    let keys = ["a", "a/1", "a/2", "a/\u{ff}", "a0", "b"];
    commit(store, keys.iter().map(|key| put(key, "v")).collect()).await;
    let before = store.revision();
    let revision = commit(store, vec![delete_prefix("a/"), put("c", "v")]).await;
    assert_eq!(revision.0, before.0 + 1, "a range is deleted at one revision, with the other operations");
    let (entries, _) = list(store, &all_keys(), RangeOptions::default()).await;
    let remaining: Vec<_> = entries.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(remaining, ["a", "a0", "b", "c"]);
    let inverted = KeyRange { start: bytes("z"), end: Some(bytes("a")) };
    assert_eq!(commit(store, vec![Op::DeleteRange { range: inverted }]).await, revision, "an inverted range is empty");
    commit(store, vec![Op::DeleteRange { range: all_keys() }]).await;
    assert_eq!(list(store, &all_keys(), RangeOptions::default()).await.0, []);
}

pub(super) async fn malformed_transactions_are_rejected(store: &dyn Store) {
    commit(store, vec![put("a", "1")]).await;
    let oversize = Op::Put { key: bytes("big"), value: Bytes::from(vec![0; OVERSIZE_BYTES]) };
    let malformed = [
        vec![put("", "v")],
        vec![delete("")],
        vec![put("x", "1"), put("x", "2")],
        vec![put("x", "1"), delete("x")],
        vec![put("x/1", "1"), delete_prefix("x/")],
        vec![delete_prefix("x/"), delete_prefix("x/y")],
    ];
    for ops in malformed {
        let kinds = format!("{:?}", ops.iter().map(kind).collect::<Vec<_>>());
        match store.commit(Txn { conditions: vec![], ops }).await {
            Err(Error::Invalid(_)) => {}
            other => panic!("{kinds} must be invalid, not {other:?}"),
        }
    }
    let oversized_txn = Txn { conditions: vec![], ops: vec![put("x", "1"), oversize] };
    let rejected = store.commit(oversized_txn).await;
    assert!(matches!(rejected, Err(Error::TooLarge { bytes, .. }) if bytes > OVERSIZE_BYTES), "{rejected:?}");
    let condition = Txn { conditions: vec![(Bytes::new(), Condition::Absent)], ops: vec![put("x", "1")] };
    assert!(matches!(store.commit(condition).await, Err(Error::Invalid(_))), "a condition needs a key");
    assert_eq!(store.revision(), Revision(1), "an invalid transaction changes nothing");
    commit(store, vec![put("binary\0key", ""), put("binary\0", "\0")]).await;
    assert_eq!(value(store, "binary\0key", None).await.as_deref(), Some(""), "keys and values are binary-safe");
}

fn kind(op: &Op) -> &'static str {
    match op {
        Op::Put { .. } => "put",
        Op::Delete { .. } => "delete",
        Op::DeleteRange { .. } => "delete range",
    }
}

/// Each writer increments a counter by compare-and-swap and updates a second key in the same transaction.
pub(super) async fn concurrent_compare_and_swap_loses_no_update(store: Arc<dyn Store>) {
    const WRITERS: usize = 8;
    const INCREMENTS_PER_WRITER: usize = 20;
    commit(&*store, vec![put("counter", "0"), put("mirror", "0")]).await;
    let writers: Vec<_> = (0..WRITERS)
        .map(|_| {
            let store = store.clone();
            tokio::spawn(async move {
                for _ in 0..INCREMENTS_PER_WRITER {
                    increment_counter(&*store).await;
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.expect("no writer fails");
    }
    let total = (WRITERS * INCREMENTS_PER_WRITER).to_string();
    assert_eq!(value(&*store, "counter", None).await.as_ref(), Some(&total));
    assert_eq!(value(&*store, "mirror", None).await.as_ref(), Some(&total), "both keys change together");
    assert_eq!(
        store.revision(),
        Revision(1 + (WRITERS * INCREMENTS_PER_WRITER) as u64),
        "each success takes one revision"
    );
}

async fn increment_counter(store: &dyn Store) {
    loop {
        let entry = get(store, "counter", None).await.expect("the counter exists");
        let count: usize = String::from_utf8_lossy(&entry.value).parse().expect("the counter is a number");
        let next = (count + 1).to_string();
        let txn = Txn {
            conditions: vec![(entry.key, Condition::ModifiedAt(entry.modified))],
            ops: vec![put("counter", &next), put("mirror", &next)],
        };
        match store.commit(txn).await {
            Ok(Commit::Done { .. }) => return,
            Ok(Commit::Conflict { current, .. }) => {
                let current = current.expect("the counter exists");
                assert!(current.modified > entry.modified, "the conflict returns the newer entry");
            }
            Err(error) => panic!("a swap failed: {error}"),
        }
    }
}
