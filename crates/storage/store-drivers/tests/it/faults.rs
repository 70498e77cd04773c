//! Servers that crash, freeze or lose data while clients write and watch.

use crate::fixture::{all_keys, next_changes, open, put, try_put};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::{Error, Revision, Store, WatchOptions, WatchStream};
use store_drivers::Options;
use test_support::stores::{Etcd, Postgres};
use test_support::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinHandle;

/// Opens a store with a short timeout. A busy machine may need several attempts.
async fn open_impatient(url: &str) -> Arc<dyn Store> {
    let watch = WatchOptions { buffer_transactions: usize::MAX, ..WatchOptions::default() };
    let options = Options { request_timeout: Duration::from_secs(4), watch, ..Options::default() };
    eventually("the store to open", || store_drivers::open(url, options)).await
}

/// A client that writes distinct keys, and a second client that watches them.
struct Workload {
    acknowledged: Arc<Mutex<BTreeMap<Revision, String>>>,
    stopped: Arc<AtomicBool>,
    writer: JoinHandle<()>,
    watch: WatchStream,
    _watcher: Arc<dyn Store>,
}

impl Workload {
    async fn start(url: &str) -> Self {
        let (store, watcher) = (open_impatient(url).await, open_impatient(url).await);
        let all_keys = all_keys();
        let watch = eventually("a watch", || watcher.watch(&all_keys, Revision(0))).await;
        let (acknowledged, stopped) = (Arc::new(Mutex::new(BTreeMap::new())), Arc::new(AtomicBool::new(false)));
        let (results, stop) = (acknowledged.clone(), stopped.clone());
        let writer = tokio::spawn(async move {
            for number in (0_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let key = number.to_string();
                match try_put(&*store, &key, "v").await {
                    Ok(revision) => assert_eq!(results.lock().insert(revision, key), None),
                    Err(error) => assert!(matches!(error, Error::Unavailable(_)), "{error}"),
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        let workload = Self { acknowledged, stopped, writer, watch, _watcher: watcher };
        workload.wait_for_writes().await;
        workload
    }

    async fn wait_for_writes(&self) {
        let count = || self.acknowledged.lock().len();
        let target = count() + 20;
        eventually("more writes", || async { if count() >= target { Ok(()) } else { Err(count()) } }).await;
    }

    /// Checks that the watch has every acknowledged write, no gap, and no write that was applied twice.
    async fn check(mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        self.writer.await.unwrap();
        let acknowledged = self.acknowledged.lock().clone();
        for expected in 1..=acknowledged.last_key_value().unwrap().0.0 {
            let (revision, changes) = next_changes(&mut self.watch).await;
            assert_eq!((revision.0, changes[0].previous()), (expected, None));
            assert!(acknowledged.get(&revision).is_none_or(|key| changes[0].key() == key.as_bytes()));
        }
    }
}

async fn check_calls_time_out(store: &dyn Store) {
    let all_keys = all_keys();
    let calls = async {
        tokio::join!(store.get(b"key", None), try_put(store, "key", "v"), store.watch(&all_keys, Revision(0)))
    };
    let (read, write, watch) = tokio::time::timeout(WAIT_TIMEOUT, calls).await.expect("no call hangs");
    for error in [read.err(), write.clone().err(), watch.err()] {
        assert!(matches!(error, Some(Error::Unavailable(_))), "{error:?}");
    }
    assert!(write.unwrap_err().to_string().contains("may or may not have been applied"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_survives_restarted_and_frozen_members() {
    let mut etcd = Etcd::start(3).unwrap();
    let workload = Workload::start(&etcd.url()).await;
    // Clients move to the next member, so each fault hits the one in use.
    etcd.stop_member(0);
    workload.wait_for_writes().await;
    etcd.restart_member(0).unwrap();
    etcd.freeze_member(1).unwrap();
    workload.wait_for_writes().await;
    etcd.thaw_member(1).unwrap();
    etcd.restart_member(2).unwrap();
    workload.wait_for_writes().await;
    workload.check().await;

    let store = open_impatient(&etcd.url()).await;
    etcd.stop_member(1);
    etcd.stop_member(2);
    check_calls_time_out(&*store).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_survives_a_crash_and_a_freeze() {
    let mut postgres = Postgres::start().unwrap();
    let workload = Workload::start(&postgres.url()).await;
    postgres.restart().unwrap();
    workload.wait_for_writes().await;
    let other = open_impatient(&postgres.url_for(&[postgres.address()], "other")).await;
    postgres.freeze().unwrap();
    check_calls_time_out(&*other).await;
    postgres.thaw().unwrap();
    workload.wait_for_writes().await;
    workload.check().await;

    // The first host accepts connections, but never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let store = open(&postgres.url_for(&[silent.local_addr().unwrap(), postgres.address()], "restored")).await;
    put(&*store, "key", "v").await;

    // A database that is restored under a running client would reuse revisions.
    postgres.execute("DELETE FROM restored.store_entries; UPDATE restored.store_meta SET revision = 0").unwrap();
    for error in [store.get(b"key", None).await.unwrap_err(), try_put(&*store, "key", "v").await.unwrap_err()] {
        assert!(error.to_string().contains("went back from 1 to 0"), "{error}");
    }
}
