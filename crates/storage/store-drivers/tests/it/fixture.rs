//! Helpers that the tests share.

use bytes::Bytes;
use futures_util::StreamExt as _;
use std::sync::Arc;
use store::{Change, Commit, Error, KeyRange, Op, Revision, Store, Txn, WatchItem, WatchStream};
use store_drivers::Options;
use test_support::WAIT_TIMEOUT;

/// Timeouts that a busy test machine does not reach.
pub(crate) fn options() -> Options {
    Options { request_timeout: WAIT_TIMEOUT, ..Options::default() }
}

pub(crate) async fn open(url: &str) -> Arc<dyn Store> {
    store_drivers::open(url, options()).await.unwrap()
}

pub(crate) fn all_keys() -> KeyRange {
    KeyRange::prefix("")
}

pub(crate) fn put_txn(key: &str, value: impl Into<Bytes>) -> Txn {
    Txn { conditions: Vec::new(), ops: vec![Op::Put { key: key.to_owned().into(), value: value.into() }] }
}

pub(crate) async fn try_put(store: &dyn Store, key: &str, value: impl Into<Bytes>) -> Result<Revision, Error> {
    match store.commit(put_txn(key, value)).await? {
        Commit::Done { revision } => Ok(revision),
        conflict => panic!("a transaction without conditions returned {conflict:?}"),
    }
}

pub(crate) async fn put(store: &dyn Store, key: &str, value: impl Into<Bytes>) -> Revision {
    try_put(store, key, value).await.unwrap()
}

pub(crate) async fn next_changes(watch: &mut WatchStream) -> (Revision, Vec<Change>) {
    let changes = async {
        loop {
            if let WatchItem::Changes { revision, changes } = watch.next().await.unwrap().unwrap() {
                return (revision, changes);
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, changes).await.expect("the watch delivers a change")
}
