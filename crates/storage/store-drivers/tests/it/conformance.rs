//! Runs the store's conformance suite over mutual TLS, with a new prefix or schema for each case.

use crate::fixture;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use store::WatchOptions;
use store_drivers::Options;
use test_support::stores::{Etcd, Postgres};

async fn run(url_for: impl Fn(&str) -> String) {
    // A small ring makes old watches read the server's history.
    let watch = WatchOptions {
        ring_transactions: 100,
        buffer_transactions: 700,
        progress_interval: Duration::from_millis(50),
        ..WatchOptions::default()
    };
    let cases = AtomicUsize::new(0);
    store::conformance::run(|| async {
        let url = url_for(&format!("case{}", cases.fetch_add(1, Ordering::Relaxed)));
        store_drivers::open(&url, Options { watch, ..fixture::options() }).await.unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_works_through_pgbouncer_in_session_mode() {
    let mut postgres = Postgres::start().unwrap();
    let pooler = postgres.start_pooler().unwrap();
    let url = postgres.url_for(&[pooler], "pooled");
    let (writer, reader) = (fixture::open(&url).await, fixture::open(&url).await);
    let first = fixture::put(&*writer, "a", "1").await;
    let mut watch = reader.watch(&fixture::all_keys(), first).await.unwrap();
    let second = fixture::put(&*writer, "b", "2").await;
    assert_eq!(fixture::next_changes(&mut watch).await.0, second);
    let schemas =
        "select distinct table_schema from information_schema.tables where table_schema in ('pooled', 'public')";
    assert_eq!(postgres.execute(schemas).unwrap().trim(), "pooled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_conforms() {
    let postgres = Postgres::start_with_tls().unwrap();
    run(|schema| postgres.url_for(&[postgres.address()], schema)).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn etcd_conforms() {
        let etcd = Etcd::start_with_tls(1).unwrap();
        run(|prefix| etcd.url_for(&etcd.addresses(), prefix)).await;
    }
}
