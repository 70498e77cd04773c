//! Failover, fencing and joining.

use super::*;
use crate::{Table, keys};

#[tokio::test(start_paused = true)]
async fn a_partitioned_replica_loses_its_shards_and_its_delayed_write_is_rejected() {
    let network = Network::default();
    let (a, b, c) = (network.start("a").await, network.start("b").await, network.start("c").await);
    until_balanced(&[&a, &b, &c]).await;
    sleep(Duration::from_secs(2)).await;
    let cluster = a.own_cluster();
    let (local, remote) = (a.replica.route(&cluster).unwrap(), b.replica.route(&cluster).unwrap());
    assert_eq!((local.remote.as_deref(), remote.remote.as_deref()), (None, Some("a")));

    a.set_connected(false);
    let store = a.replica.store();
    let delayed = runtime::spawn(async move { store.commit(put("delayed")).await });
    let failover = until_balanced(&[&b, &c]).await;
    assert!((4..6).contains(&failover.as_secs()), "{failover:?}");
    assert!(remote.ended.is_triggered());
    assert!(a.replica.route("root").is_none());
    // It learns from the other replicas that they have removed it.
    assert!(until("the end of the route", || local.ended.is_triggered()).await <= Duration::from_millis(300));
    // The writer ignores the shutdown signal, so only the fence excludes it until the supervisor aborts it.
    assert!(until("the controllers to stop", || a.running().is_empty()).await < 2 * a.replica.options().stop_timeout);

    a.set_connected(true);
    assert!(matches!(delayed.await.unwrap(), Err(Error::Unavailable(_))));
    assert_eq!(network.store.get(b"delayed", None).await.unwrap(), None);
    until_balanced(&[&a, &b, &c]).await;
}

#[tokio::test(start_paused = true)]
async fn all_survivors_take_over_when_the_lease_expires_and_not_before() {
    for offset in (0..1000).step_by(250).map(Duration::from_millis) {
        let network = Network::default();
        let a = network.start("a").await;
        let b = network.start("b").await;
        let c = network.start("c").await;
        until_balanced(&[&a, &b, &c]).await;
        // An early round shifts the heartbeats of `a` against those of the others.
        sleep(offset).await;
        a.replica.set_phase(crate::Phase::Ready);
        sleep(Duration::from_millis(2500)).await;
        a.set_connected(false);
        let expiry = a.replica.state().borrow().lease_deadline.unwrap();
        tokio::time::sleep_until(expiry).await;
        assert!(network.store.get(&keys::fence("a"), None).await.unwrap().is_some());
        let delay = until_balanced(&[&b, &c]).await;
        assert!(delay <= Duration::from_millis(100), "{delay:?} with the offset {offset:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_stalls_for_less_than_its_lease_keeps_its_shards() {
    let network = Network::default();
    let a = network.start("a").await;
    let b = network.start("b").await;
    until_balanced(&[&a, &b]).await;
    let before = network.store.get(&keys::TABLE, None).await.unwrap();
    for _ in 0..10 {
        sleep(Duration::from_millis(2300)).await;
        a.set_connected(false);
        let expiry = a.replica.state().borrow().lease_deadline.unwrap();
        tokio::time::sleep_until(expiry - Duration::from_millis(50)).await;
        a.set_connected(true);
    }
    sleep(Duration::from_secs(2)).await;
    assert_eq!(network.store.get(&keys::TABLE, None).await.unwrap(), before);
    assert_eq!(*a.starts.lock(), 1);
}

#[tokio::test(start_paused = true)]
async fn no_controller_commits_outside_its_shards_under_random_partitions() {
    for seed in 0..test_support::rounds(2, 8) {
        let network = Network::default();
        let processes = [network.start("a").await, network.start("b").await, network.start("c").await];
        for step in 0..30 {
            let random = crc32fast::hash(format!("{seed}/{step}").as_bytes());
            processes[random as usize % 3].set_connected(random >> 8 & 3 != 0);
            sleep(Duration::from_millis(u64::from(random >> 12) % 5000)).await;
        }
        processes.iter().for_each(|process| process.set_connected(true));
        sleep(Duration::from_secs(10)).await;
        until_balanced(&processes.each_ref()).await;
        let writes = network.writes.lock().clone();
        assert!(writes.len() > 100);
        for (revision, name, shards) in writes {
            let entry = network.store.get(&keys::TABLE, Some(revision)).await.unwrap().unwrap();
            let owned = keys::decode::<Table>(&entry).unwrap().shards_of(&name);
            assert!(shards.is_subset(owned), "seed {seed}: {name} wrote at revision {revision}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_handover_fails_no_other_write() {
    let network = Network::default();
    let a = network.start("a").await;
    let store = a.replica.store();
    let clients = (0..4).map(|_| store.clone()).map(|store| {
        runtime::spawn(async move {
            for _ in 0..1000 {
                store.commit(put("client")).await.unwrap();
            }
        })
    });
    let clients: Vec<_> = clients.collect();
    let b = network.start("b").await;
    until_balanced(&[&a, &b]).await;
    for client in clients {
        client.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_store_moves_no_shard_and_discards_no_work() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    let before = network.store.get(&keys::TABLE, None).await.unwrap();
    let cluster = a.own_cluster();
    sleep(Duration::from_secs(2)).await;
    let routes = [&a, &b].map(|process| process.replica.route(&cluster).unwrap());
    a.set_connected(false);
    b.set_connected(false);
    sleep(Duration::from_secs(90)).await;
    for process in [&a, &b] {
        assert!(process.replica.route(&cluster).is_none() && process.replica.route("root").is_none());
        assert!(matches!(process.replica.confirm_lease().await, Err(crate::Error::Deposed)));
    }
    a.set_connected(true);
    sleep(Duration::from_secs(1)).await;
    b.set_connected(true);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(network.store.get(&keys::TABLE, None).await.unwrap(), before);
    for (process, route) in [&a, &b].into_iter().zip(routes) {
        assert_eq!(process.replica.route(&cluster).unwrap().id, route.id);
        assert!(!route.ended.is_triggered());
        assert_eq!((*process.starts.lock(), process.running().len()), (1, 32));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_leaves_hands_over_before_its_lease_expires() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    a.shutdown.trigger();
    a.supervisor.await.unwrap().unwrap();
    a.replica.leave().await;
    assert!(until_balanced(&[&b]).await < Duration::from_millis(100));
    assert!(b.replica.table().members.keys().eq(["b"]));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_replica_keeps_its_shards_and_excludes_its_previous_process() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    let shards = a.running();
    let restarted = network.start("a").await;
    assert_eq!(restarted.running(), shards);
    assert!(matches!(a.replica.store().commit(put("old")).await, Err(Error::Unavailable(_))));
    assert!(a.supervisor.await.unwrap().unwrap_err().to_string().contains("another process has joined"));
}

#[tokio::test(start_paused = true)]
async fn conflicting_options_are_refused_only_while_the_other_replica_runs() {
    let network = Network::default();
    let a = network.start("a").await;
    let (mut different, mut exclusive) = (Options::new("b", "b"), Options::new("b", "b"));
    different.shared_settings.insert("share the volumes".to_owned(), "1".to_owned());
    exclusive.exclusive = Some("run alone".to_owned());
    for (options, reason) in [(different, "share the volumes"), (exclusive.clone(), "run alone")] {
        let error = network.start_with(options).await.err().unwrap();
        assert_eq!(error.to_string(), format!("cannot run beside the replica a: {reason}"));
    }
    a.set_connected(false);
    assert_eq!(network.start_with(exclusive).await.unwrap().running(), Shards::ALL);
}

#[tokio::test(start_paused = true)]
async fn a_newer_table_is_refused_untouched() {
    let network = Network::default();
    let table = Op::Put { key: keys::TABLE, value: r#"{"format":"V2","members":{}}"#.into() };
    network.store.commit(Txn { conditions: Vec::new(), ops: vec![table] }).await.unwrap();
    let revision = network.store.revision();
    assert!(matches!(network.start_with(Options::new("a", "a")).await, Err(crate::Error::Format { .. })));
    assert_eq!(network.store.revision(), revision);
}

#[tokio::test(start_paused = true)]
async fn a_workload_restarts_only_when_its_own_shards_are_taken() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    b.set_connected(false);
    until_balanced(&[&a]).await;
    b.set_connected(true);
    until_balanced(&[&a, &b]).await;
    assert_eq!((*a.starts.lock(), *b.starts.lock()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_confirmed_by_the_store_and_not_by_the_clock() {
    let network = Network::default();
    let a = network.start("a").await;
    a.replica.confirm_lease().await.unwrap();
    let removal = Txn { conditions: Vec::new(), ops: vec![Op::Delete { key: keys::fence("a") }] };
    network.store.commit(removal).await.unwrap();
    assert!(a.replica.has_lease());
    assert!(matches!(a.replica.confirm_lease().await, Err(crate::Error::Deposed)));
}

#[tokio::test(start_paused = true)]
async fn a_drained_replica_has_no_shard_and_still_routes() {
    let network = Network::default();
    let (a, b) = (network.start("a").await, network.start("b").await);
    until_balanced(&[&a, &b]).await;
    a.replica.drain().await.unwrap();
    until_balanced(&[&b]).await;
    sleep(Duration::from_secs(20)).await;
    assert!(a.running().is_empty());
    assert_eq!(a.replica.wait_for_route(Shard::ROOT).await.remote.as_deref(), Some("b"));
    b.replica.drain().await.unwrap();
    assert_eq!(b.running(), Shards::ALL, "the last replica keeps its shards");
}
