//! Tests of which archived logs the collector deletes.

use super::*;
use controller_runtime::{FakeApi, InformerOptions};
use runtime::Shutdown;
use serde_json::json;

#[tokio::test]
async fn deletes_only_the_logs_of_its_own_clusters_pods_that_the_api_no_longer_has() {
    let (client, state_dir) = (Client::new(Arc::new(FakeApi::default()), "root"), tempfile::tempdir().unwrap());
    let archive = LogArchive::new(state_dir.path());
    let mut cluster = Cluster { api_version: api::API_VERSION.into(), kind: "Cluster".into(), ..Cluster::default() };
    cluster.metadata.name = Some("own".into());
    let mut cluster = client.create(&cluster).await.unwrap();
    cluster.status.logical_cluster = Some("own".into());
    client.update_status(&cluster).await.unwrap();
    let pod: Pod = test_support::from_value(json!({"metadata": {"name": "job", "namespace": "default"}})).unwrap();
    let mut pod = client.cluster("own").create(&pod).await.unwrap();
    pod.status.get_or_insert_default().phase = Some("Succeeded".into());
    client.cluster("own").update_status(&pod).await.unwrap();
    for (cluster, uid) in [("own", uid(&pod.metadata)), ("own", "deleted"), ("foreign", "unknown")] {
        archive.save(cluster, uid, &[]).unwrap();
    }

    // The informer has no Pods, as if it were behind.
    let informers = Informers::new(&client, InformerOptions::default()).with_filter(|_, object| !object.is::<Pod>());
    let collector = Collector {
        client,
        clusters: ClusterIndex::new(&informers.of()),
        pods: informers.of::<Pod>().store().clone(),
        nodes: informers.of::<Node>().store().clone(),
        archive: archive.clone(),
        events: EventRecorder::channel(1).0,
    };
    let mut tasks = TaskSet::new(Shutdown::new());
    informers.start(&mut tasks);
    informers.of::<Cluster>().synced().await;
    for (cluster, kept) in [("own", uid(&pod.metadata)), ("foreign", "unknown")] {
        collector.reconcile(&cluster.into()).await.unwrap();
        assert_eq!(archive.archived_pod_uids(cluster).unwrap(), HashSet::from([kept.to_owned()]), "{cluster}");
    }
}
