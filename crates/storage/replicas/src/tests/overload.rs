//! Late leases, hung processes, and the pace of recovery.

use super::*;
use crate::keys;
use crate::lease_thread::LeaseThread;
use crate::pause::{MAX_PAUSE, MAX_UNCONFIRMED_PAUSE};
use crate::rebalancing::{CALM_PERIOD, MANY_NODES};
use crate::supervisor::ORPHANS_PER_STEP;
use crate::watchdog::HANG_TIMEOUT;

const MARGIN: Duration = Duration::from_secs(2);

#[tokio::test(start_paused = true)]
async fn a_pause_is_short_unless_the_other_replicas_confirm_the_lease() {
    for (are_peers_reachable, limit) in [(false, MAX_UNCONFIRMED_PAUSE), (true, MAX_PAUSE)] {
        let network = Network::default();
        let (a, b) = (network.start("a").await, network.start("b").await);
        until_balanced(&[&a, &b]).await;
        let route = a.replica.route("root").unwrap();
        if !are_peers_reachable {
            network.peers.0.lock().clear();
        }
        a.set_connected(false);
        b.set_connected(false);
        until("the expiry", || !a.replica.has_lease()).await;
        sleep(limit - MARGIN).await;
        assert!(!route.ended.is_triggered() && !a.running().is_empty());
        sleep(2 * MARGIN).await;
        assert!(route.ended.is_triggered() && a.running().is_empty());

        a.set_connected(true);
        b.set_connected(true);
        until_balanced(&[&a, &b]).await;
        assert_eq!(*a.starts.lock(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_in_a_pause_is_fenced_if_the_shards_were_taken() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    network.peers.0.lock().clear();
    a.set_connected(false);
    until_balanced(&[&b]).await;
    assert!(!a.running().is_empty(), "it cannot know that it was removed");
    let store = a.replica.store();
    let write = runtime::spawn(async move { store.commit(put("paused")).await });
    sleep(MARGIN).await;

    a.set_connected(true);
    assert!(matches!(write.await.unwrap(), Err(Error::Unavailable(_))));
    assert_eq!(network.store.get(b"paused", None).await.unwrap(), None);
    until_balanced(&[&a, &b]).await;
    assert_eq!(*a.starts.lock(), 2);
}

#[tokio::test(start_paused = true)]
async fn orphaned_shards_load_in_steps_and_return_after_a_calm_period() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    sleep(MARGIN).await;
    assert_eq!(std::mem::take(&mut *b.growth.lock()).len(), 1, "a handover is one step");

    b.replica.set_node_count(MANY_NODES);
    a.set_connected(false);
    until_balanced(&[&b]).await;
    a.set_connected(true);
    let delay = until_balanced(&[&a, &b]).await;
    assert!((CALM_PERIOD - MARGIN..CALM_PERIOD + MARGIN).contains(&delay), "{delay:?}");
    let growth = b.growth.lock().clone();
    let expected: Vec<usize> = (32..=64).step_by(ORPHANS_PER_STEP).skip(1).collect();
    assert_eq!(growth.iter().map(|shards| shards.len()).collect::<Vec<_>>(), expected);
    assert!(growth[0].contains(Shard::ROOT));
}

#[tokio::test(start_paused = true)]
async fn a_replica_with_few_nodes_returns_orphaned_shards_at_once() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    a.set_connected(false);
    until_balanced(&[&b]).await;
    a.set_connected(true);
    let delay = until_balanced(&[&a, &b]).await;
    assert!(delay < a.replica.options().lease_duration, "{delay:?}");
}

#[tokio::test(start_paused = true)]
async fn the_watchdog_stops_the_heartbeats_only_after_a_long_hang_with_a_lease() {
    let probe = Arc::new(crate::watchdog::Probe::default());
    let mut watchdog = crate::watchdog::Watchdog::new(probe.clone());
    sleep(10 * HANG_TIMEOUT).await;
    assert!(!watchdog.check_for_hang(true), "the whole process was frozen");
    for has_lease in [false, true] {
        for _ in 0..HANG_TIMEOUT.as_secs() - 5 {
            sleep(Duration::from_secs(1)).await;
            assert!(!watchdog.check_for_hang(has_lease));
        }
    }
    for _ in 0..5 {
        sleep(Duration::from_secs(1)).await;
        watchdog.check_for_hang(true);
    }
    assert!(watchdog.check_for_hang(false), "the expiry of the lease does not end a hang");

    let store = store::Memory::default();
    let _ = tokio::time::timeout(Duration::from_secs(6), probe.run(&store)).await;
    assert!(!watchdog.check_for_hang(false));
}

#[tokio::test]
async fn a_lease_is_renewed_while_the_main_runtime_and_its_connection_are_blocked() {
    let store = Arc::new(store::Memory::default());
    let link = Arc::new(Link { store: store.clone(), is_up: watch::Sender::new(false) });
    let lease_store: Arc<dyn Store> = store.clone();
    let mut options = Options::new("a", "a");
    options.lease_duration = Duration::from_secs(1);
    let replica = Replica::join_isolated(link, options, move || std::future::ready(Ok(lease_store))).await.unwrap();

    // This blocks the only thread of the test's runtime for two lease durations.
    let target = Instant::now() + 3 * replica.options().lease_duration;
    let give_up_at = Instant::now() + test_support::WAIT_TIMEOUT;
    while replica.state().borrow().lease_deadline.is_none_or(|deadline| deadline < target) {
        assert!(Instant::now() < give_up_at, "the lease was not renewed");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(store.get(&keys::heartbeat("a"), None).await.unwrap().is_some());

    drop(replica);
    until("the thread to release its client", || Arc::strong_count(&store) == 1).await;
}

#[tokio::test]
async fn a_lease_is_confirmed_while_the_tenants_connections_are_blocked() {
    let store = Arc::new(store::Memory::default());
    let link = Arc::new(Link { store: store.clone(), is_up: watch::Sender::new(false) });
    let lease_store: Arc<dyn Store> = store;
    let connect = move || std::future::ready(Ok(lease_store));
    let replica = Replica::join_isolated(link, Options::new("a", "a"), connect).await.unwrap();
    replica.confirm_lease().await.unwrap();
}

#[tokio::test]
async fn cancelled_confirmations_leave_one_read_at_the_store() {
    let link = Arc::new(Link { store: Arc::default(), is_up: watch::Sender::new(false) });
    let lease_store: Arc<dyn Store> = link.clone();
    let thread = LeaseThread::start(move || std::future::ready(Ok(lease_store))).await.unwrap();
    let reader = thread.reader();
    for _ in 0..3 {
        tokio::time::timeout(Duration::from_millis(10), reader.get("key".into())).await.unwrap_err();
    }
    assert_eq!(Arc::strong_count(&link), 3, "the test, the thread and one read hold the client");

    link.is_up.send_replace(true);
    assert_eq!(reader.get("key".into()).await.unwrap().unwrap(), None);
}

#[tokio::test]
async fn a_replica_joins_without_the_connections_for_its_lease() {
    let refused = || std::future::ready(Err(Error::Unavailable("too many connections".to_owned())));
    let replica = Replica::join_isolated(Arc::new(store::Memory::default()), Options::new("a", "a"), refused).await;
    assert!(replica.unwrap().table().members.contains_key("a"));
}
