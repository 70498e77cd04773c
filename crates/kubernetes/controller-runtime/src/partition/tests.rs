//! Changes the partition of a running controller. The clusters `a` and `b` have one ConfigMap each.

use super::Partition;
use crate::{
    Action, ApiKind, Body, BoxError, Client, Controller, ControllerOptions, FakeApi, HibernationStore, InformerOptions,
    Informers, ListScope, Marker, MarkerChange, MarkerSnapshot, ObjectKey, Reconciler, Store, Transport,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use http_body_util::{BodyExt, Full};
use k8s_openapi::api::core::v1::ConfigMap;
use parking_lot::Mutex;
use runtime::{Shutdown, TaskSet};
use serde_json::json;
use std::any::Any;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep};

#[derive(Default)]
struct TwoClusters {
    /// The shard mask of each watch request.
    masks: Mutex<Vec<String>>,
}

#[async_trait]
impl Transport for TwoClusters {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        let query = request.uri().query().unwrap_or_default();
        if query.contains("watch=true") {
            self.masks.lock().extend(query.split_once("shardMask=").map(|(_, mask)| mask.to_owned()));
            return std::future::pending().await;
        }
        let item = |cluster: &str| json!({"metadata": {"name": "map", "resourceVersion": "1", "annotations": {"kcp.io/cluster": cluster}}});
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": [item("a"), item("b")]});
        let body = Full::new(Bytes::from(list.to_string())).map_err(|never| match never {});
        Ok(http::Response::new(Body::new(body)))
    }
}

struct Only(&'static [&'static str]);

impl Partition for Only {
    fn contains_cluster(&self, cluster: &str) -> bool {
        self.0.contains(&cluster)
    }

    fn contains_object(&self, cluster: &str, _: &dyn Any) -> bool {
        self.contains_cluster(cluster)
    }

    fn is_divided(&self, _: &str) -> bool {
        false
    }

    fn shard_mask(&self) -> Option<u64> {
        Some((1 << self.0.len()) - 1)
    }
}

/// Logs its calls. A reconcile takes a minute.
struct Slow {
    maps: Store<ConfigMap>,
    log: Mutex<Vec<String>>,
}

#[async_trait]
impl Reconciler for Slow {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        self.log.lock().push(format!("begin {} cached={}", key.cluster, self.maps.get(key).is_some()));
        sleep(Duration::from_secs(60)).await;
        self.log.lock().push(format!("end {}", key.cluster));
        Ok(Action::Done)
    }

    fn forget(&self, key: &ObjectKey) {
        self.log.lock().push(format!("forget {}", key.cluster));
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_joins_and_leaves_without_disturbing_another() {
    let server = Arc::new(TwoClusters::default());
    let informers = Informers::new(&Client::new(server.clone(), "root"), InformerOptions::default())
        .with_partition(Arc::new(Only(&["a"])));
    let maps = informers.of::<ConfigMap>();
    let reconciler = Arc::new(Slow { maps: maps.store().clone(), log: Mutex::default() });
    let mut tasks = TaskSet::new(Shutdown::new());
    Controller::new("partition", ControllerOptions::default()).primary(&maps).spawn(&mut tasks, reconciler.clone());
    informers.start(&mut tasks);
    let log_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        let mut log = std::mem::take(&mut *reconciler.log.lock());
        log.dedup();
        log
    };
    assert_eq!(log_after(1).await, ["begin a cached=true"]);

    let prepare = async {
        assert_eq!(log_after(5).await, [""; 0], "a key ran before the preparation had finished");
        Ok::<_, Infallible>(())
    };
    informers.grow(Arc::new(Only(&["a", "b"])), prepare).await.unwrap();
    assert_eq!(log_after(1).await, ["begin b cached=true"]);

    let (started, grace) = (Instant::now(), Duration::from_secs(2));
    informers.shrink(Arc::new(Only(&["a"])), grace).await;
    assert_eq!(started.elapsed().as_secs(), grace.as_secs());
    assert_eq!(maps.store().len(), 1);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(*server.masks.lock(), ["1", "3", "1"]);
    assert_eq!(log_after(120).await, ["forget b", "end a"]);
}

/// The clusters `a`, `b` and `c` are hibernated and empty. It logs the loads of clusters.
struct Markers {
    wakes: broadcast::Sender<Arc<str>>,
    loads: Mutex<Vec<String>>,
}

#[async_trait]
impl HibernationStore for Markers {
    async fn snapshot(&self) -> Result<MarkerSnapshot, BoxError> {
        let marker = Marker { revision: 1, wake_at: None, is_staged: false };
        let markers = ["a", "b", "c"].map(|cluster| (cluster.into(), marker)).into();
        Ok(MarkerSnapshot { revision: 1, markers, spans: Vec::new() })
    }

    async fn watch(&self, _: u64) -> Result<BoxStream<'static, Result<MarkerChange, BoxError>>, BoxError> {
        Ok(Box::pin(stream::unfold(self.wakes.subscribe(), |mut wakes| async move {
            let cluster = wakes.recv().await.ok()?;
            Some((Ok((cluster, None)), wakes))
        })))
    }

    async fn prepare(&self, _: &str) -> Result<Option<u64>, BoxError> {
        Ok(None)
    }

    async fn commit(&self, _: &str, _: u64, _: Option<jiff::Timestamp>) -> Result<bool, BoxError> {
        Ok(false)
    }

    async fn wake(&self, cluster: &str) -> Result<(), BoxError> {
        self.wakes.send(cluster.into())?;
        Ok(())
    }

    async fn list(
        &self,
        _: &ApiKind,
        scope: ListScope<'_>,
        _: &mut (dyn for<'json> FnMut(&'json [u8]) + Send),
    ) -> Result<u64, BoxError> {
        if let ListScope::Cluster { name, .. } = scope {
            self.loads.lock().push(name.to_owned());
        }
        Ok(1)
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_hibernated_clusters_of_the_partition_are_tracked_and_loaded() {
    let markers = Arc::new(Markers { wakes: broadcast::Sender::new(8), loads: Mutex::default() });
    let informers = Informers::new(&Client::new(Arc::new(FakeApi::default()), "root"), InformerOptions::default())
        .with_hibernation(markers.clone())
        .with_partition(Arc::new(Only(&["a"])));
    let maps = informers.of::<ConfigMap>();
    let mut tasks = TaskSet::new(Shutdown::new());
    informers.start(&mut tasks);
    maps.synced().await;
    let hibernated = || ["a", "b", "c"].map(|cluster| informers.hibernation().is_hibernated(cluster));
    assert_eq!(hibernated(), [true, false, false]);

    informers.grow(Arc::new(Only(&["a", "b"])), async { Ok::<_, Infallible>(()) }).await.unwrap();
    assert_eq!(hibernated(), [true, true, false]);
    informers.shrink(Arc::new(Only(&["b"])), Duration::ZERO).await;
    assert_eq!(hibernated(), [false, true, false]);

    markers.wake("a").await.unwrap();
    markers.wake("c").await.unwrap();
    informers.hibernation().wake("b").await.unwrap();
    assert_eq!(*markers.loads.lock(), ["b"]);
}
