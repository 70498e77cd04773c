//! Tests the check of the nodes' expiry that precedes a teardown.

use super::*;
use crate::claims::tests::{UnreachableHost, joined_node};
use controller_runtime::{InformerOptions, Informers};

#[tokio::test]
async fn a_teardown_is_refused_only_if_the_node_could_expire_during_its_flush() {
    let now = jiff::Timestamp::now().as_second();
    for (expiry, is_refused) in [(None, true), (Some(now + 15), true), (Some(now + 3600), false), (Some(0), false)] {
        let workspace = joined_node().await;
        let mut cluster = Cluster::default();
        cluster.metadata.name = Some("dev".into());
        let uid = workspace.create(&cluster).await.unwrap().metadata.uid;
        let mut claim: NodeClaim = workspace.get("", "n").await.unwrap().unwrap();
        claim.metadata.labels = Some([(CLUSTER_LABEL.to_owned(), "dev".to_owned())].into());
        let mut claim = workspace.update(&claim).await.unwrap();
        claim.status.node_expiry = expiry;
        workspace.update_status(&claim).await.unwrap();

        let (informers, options) = (Informers::new(&workspace, InformerOptions::default()), Options::default());
        let reconciler = LifecycleReconciler {
            client: workspace.clone(),
            clusters: informers.of(),
            claims: informers.of().store().clone(),
            accounts: Accounts::new(&informers, Defaults::fixed(&options)),
            logical_clusters: Arc::new(UnreachableHost),
            saver: None,
            deleted_keeper: None,
            defaults: Defaults::fixed(&options),
            options: Arc::new(options),
        };
        let key = ObjectKey::new("root", "", "dev");
        reconciler.release_nodes(&workspace, &key, uid.as_deref(), ClusterPhase::Draining, "Deleting").await.unwrap();

        let cluster: Cluster = workspace.get("", "dev").await.unwrap().unwrap();
        assert_eq!(cluster.status.conditions[0].reason == "TeardownRefused", is_refused, "{expiry:?}");
        let claim: Option<NodeClaim> = workspace.get("", "n").await.unwrap();
        assert_eq!(claim.is_some_and(|claim| claim.metadata.deletion_timestamp.is_none()), is_refused, "{expiry:?}");
    }
}
