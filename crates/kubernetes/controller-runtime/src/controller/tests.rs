//! Tests of a controller's retries, and of the isolation between the tenant clusters that share its workers. A
//! reconcile that blocks is "detached": it moves to its own task, which frees the worker.

use super::*;
use crate::{Body, Client, InformerOptions, Informers, Transport};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use k8s_openapi::api::core::v1::ConfigMap;
use runtime::Shutdown;
use serde_json::json;
use std::collections::BTreeMap;

/// Lists the given number of ConfigMaps. Watches never respond.
struct ConfigMapList(usize);

#[async_trait]
impl Transport for ConfigMapList {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        if request.uri().query().is_some_and(|query| query.contains("watch=true")) {
            return std::future::pending().await;
        }
        let item = |number: usize| {
            json!({"metadata": {"name": number.to_string(), "namespace": "n",
                "annotations": {"kcp.io/cluster": "c"}}})
        };
        let items: Vec<_> = (0..self.0).map(item).collect();
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": items});
        let body = Full::new(Bytes::from(list.to_string())).map_err(|never| match never {});
        Ok(http::Response::new(Body::new(body)))
    }
}

/// For each key: fails, then panics, then hangs, then succeeds.
#[derive(Default)]
struct Flaky {
    attempts: Mutex<BTreeMap<ObjectKey, u32>>,
    succeeded: Mutex<BTreeMap<ObjectKey, u32>>,
}

#[async_trait]
impl Reconciler for Flaky {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let attempt = {
            let mut attempts = self.attempts.lock();
            let attempt = attempts.entry(key.clone()).or_default();
            *attempt += 1;
            *attempt
        };
        match attempt {
            1 => Err("injected error".into()),
            2 => panic!("injected panic"),
            3 => std::future::pending().await,
            _ => {
                *self.succeeded.lock().entry(key.clone()).or_default() += 1;
                Ok(Action::Done)
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_keys_succeed_despite_overflow_and_failures() {
    const OBJECTS: usize = 50;
    let informers = Informers::new(&Client::new(Arc::new(ConfigMapList(OBJECTS)), "root"), InformerOptions::default());
    let config_maps = informers.of::<ConfigMap>();
    let flaky = Arc::new(Flaky::default());
    let options = ControllerOptions {
        workers: 3,
        timeout: Duration::from_secs(1),
        grace: Duration::ZERO,
        queue: QueueOptions { max_keys: 7, ..QueueOptions::default() },
    };
    let mut tasks = TaskSet::new(Shutdown::new());
    let controller = Controller::new("flaky", options).primary(&config_maps);
    let queue = controller.queue().clone();
    controller.spawn(&mut tasks, flaky.clone());
    informers.start(&mut tasks);
    for _ in 0..100_000 {
        assert!(queue.len() <= 7);
        if flaky.succeeded.lock().len() == OBJECTS {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(flaky.succeeded.lock().len(), OBJECTS);
    tasks.shutdown().trigger();
    tasks.join(Duration::from_secs(5)).await.unwrap();
}

/// Hangs in the cluster `slow`, as if on an unresponsive webhook. Notifies when it reconciles any other cluster.
#[derive(Default)]
struct OneSlowCluster(tokio::sync::Notify);

#[async_trait]
impl Reconciler for OneSlowCluster {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        if &*key.cluster == "slow" {
            std::future::pending::<()>().await;
        }
        self.0.notify_one();
        Ok(Action::Done)
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_cluster_does_not_starve_others() {
    let mut tasks = TaskSet::new(Shutdown::new());
    let controller = Controller::<ObjectKey>::new("waiting", ControllerOptions::default());
    let keys = (0..1000).map(|number| ObjectKey::new("slow", "n", number.to_string()));
    assert!(keys.chain([ObjectKey::new("other", "n", "1")]).all(|key| controller.queue().add(key)));
    let reconciler = Arc::new(OneSlowCluster::default());
    controller.spawn(&mut tasks, reconciler.clone());
    tokio::time::timeout(Duration::from_secs(1), reconciler.0.notified())
        .await
        .expect("the other cluster is reconciled");
    tasks.shutdown().trigger();
    tasks.join(Duration::from_secs(10)).await.expect("blocked reconciles do not prevent shutdown");
}

/// Never finishes, and counts the reconciles that started in each cluster.
#[derive(Default)]
struct Blocked(Mutex<BTreeMap<Arc<str>, usize>>);

#[async_trait]
impl Reconciler for Blocked {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        *self.0.lock().entry(key.cluster.clone()).or_default() += 1;
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_clusters_release_their_workers_up_to_a_limit() {
    let mut tasks = TaskSet::new(Shutdown::new());
    let options = ControllerOptions::default();
    let controller = Controller::<ObjectKey>::new("blocked", options);
    let (queue, blocked) = (controller.queue().clone(), Arc::new(Blocked::default()));
    controller.spawn(&mut tasks, blocked.clone());
    // Enqueues ten keys for each of `clusters`, waits, and returns the reconciles started so far in every cluster.
    let started_within = async |clusters: std::ops::Range<usize>, duration| {
        for cluster in clusters {
            assert!((0..10).all(|name| queue.add(ObjectKey::new(cluster.to_string(), "n", name.to_string()))));
        }
        tokio::time::sleep(duration).await;
        blocked.0.lock().values().copied().collect::<Vec<_>>()
    };
    let per_cluster = options.queue.per_cluster;
    assert_eq!(started_within(0..100, Duration::from_secs(3)).await, [per_cluster; 100]);
    assert_eq!(started_within(100..101, Duration::from_millis(1)).await, [per_cluster; 101]);
    let total: usize = started_within(101..600, Duration::from_secs(60)).await.iter().sum();
    assert_eq!(total, options.workers * (1 + MAX_DETACHED_PER_WORKER));
    tasks.shutdown().trigger();
    tasks.join(options.grace * 2).await.expect("detached reconciles are cancelled after the grace period");
}

/// Records its keys, and fails for those of the cluster `failing`.
struct Recording {
    failing: &'static str,
    keys: Mutex<std::collections::BTreeSet<ObjectKey>>,
}

#[async_trait]
impl Reconciler for Recording {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        self.keys.lock().insert(key.clone());
        if &*key.cluster == self.failing { Err("injected error".into()) } else { Ok(Action::Done) }
    }
}

fn add_config_maps(store: &Store<ConfigMap>, cluster: &str, count: usize) {
    for number in 0..count {
        let mut map = ConfigMap::default();
        (map.metadata.namespace, map.metadata.name) = (Some("n".to_owned()), Some(number.to_string()));
        store.apply(&cluster.into(), map);
    }
}

#[tokio::test(start_paused = true)]
async fn failing_keys_of_one_account_do_not_keep_another_from_its_resync() {
    let (failing, quiet) = ("a-00000000000000b1", "b-00000000000000b2");
    let informers = Informers::new(&Client::new(Arc::new(ConfigMapList(0)), "root"), InformerOptions::default());
    let (config_maps, mut tasks) = (informers.of::<ConfigMap>(), TaskSet::new(Shutdown::new()));
    let queue = QueueOptions { max_keys: 50, ..QueueOptions::default() };
    let reconciler = Arc::new(Recording { failing, keys: Mutex::default() });
    Controller::new("shares", ControllerOptions { queue, ..ControllerOptions::default() })
        .primary(&config_maps)
        .spawn(&mut tasks, reconciler.clone());
    informers.start(&mut tasks);
    config_maps.synced().await;
    add_config_maps(config_maps.store(), failing, 200);
    add_config_maps(config_maps.store(), quiet, 200);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(reconciler.keys.lock().iter().filter(|key| &*key.cluster == quiet).count(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_long_search_becomes_a_wildcard_key_that_a_worker_expands() {
    let (store, mut tasks) = (Store::<ConfigMap>::new(), TaskSet::new(Shutdown::new()));
    add_config_maps(&store, "small", 3);
    add_config_maps(&store, "large", 1001);
    let is_first = |map: &ConfigMap| map.metadata.name.as_deref() == Some("0");
    assert_eq!(store.select_keys(&"small".into(), &"n".into(), is_first), [ObjectKey::new("small", "n", "0")]);
    let [wildcard] = &store.select_keys(&"large".into(), &"n".into(), is_first)[..] else { panic!("not one key") };
    let controller = Controller::new("wildcards", ControllerOptions::default()).expand_wildcards(&store);
    controller.queue().add(wildcard.clone());
    let reconciler = Arc::new(Recording { failing: "", keys: Mutex::default() });
    controller.spawn(&mut tasks, reconciler.clone());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let keys = reconciler.keys.lock();
    assert!(keys.len() == 1001 && !keys.contains(wildcard));
}

#[tokio::test(start_paused = true)]
async fn a_wildcard_with_more_objects_than_the_queue_holds_causes_a_finite_resync() {
    const OBJECTS: usize = 200;
    let cluster = "a-00000000000000b1";
    let informers = Informers::new(&Client::new(Arc::new(ConfigMapList(0)), "root"), InformerOptions::default());
    let (config_maps, mut tasks) = (informers.of::<ConfigMap>(), TaskSet::new(Shutdown::new()));
    let queue = QueueOptions { max_keys: 50, ..QueueOptions::default() };
    let reconciler = Arc::new(Recording { failing: "none", keys: Mutex::default() });
    let wildcards = Arc::new(Mutex::new(0));
    let counted_wildcards = wildcards.clone();
    Controller::new("wildcards", ControllerOptions { queue, ..ControllerOptions::default() })
        .primary(&config_maps)
        .expand_wildcards(config_maps.store())
        .watch(&config_maps, move |change| {
            let mut count = counted_wildcards.lock();
            *count += 1;
            // The limit ends an endless resync, which would keep the paused clock from advancing.
            Vec::from_iter((*count < 50 * OBJECTS).then(|| change.key.sibling(crate::key::WILDCARD)))
        })
        .spawn(&mut tasks, reconciler.clone());
    informers.start(&mut tasks);
    config_maps.synced().await;
    add_config_maps(config_maps.store(), cluster, OBJECTS);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(reconciler.keys.lock().len(), OBJECTS);
    let mapped_changes = *wildcards.lock();
    assert!(mapped_changes <= 5 * OBJECTS, "{mapped_changes}");
}
