//! Starts the cluster controllers and connects them to their informers.
//!
//! The API server stores objects in isolated partitions, called *logical clusters*. `key.cluster` is the name of an
//! object's partition. Each controller serves all partitions.
//!
//! A Workspace represents a user's account. Each account has a partition for its Cluster objects and NodeClaims
//! (requests for machines). Each Cluster has another partition for its Pods and Nodes.

use crate::accounts::Accounts;
use crate::claims::NodeClaimReconciler;
use crate::cluster_index::ClusterIndex;
use crate::defaults::{Defaults, Requeuer};
use crate::hibernation::{Hibernator, logical_cluster_of};
use crate::lifecycle::{ClusterSaver, LifecycleReconciler};
use crate::options::Options;
use crate::scaler::{PodSizeCheck, Scaler};
use crate::sleep::{Keepers, NodeSuspender, SleepReconciler, WorkLog};
use crate::workspaces::{Terminating, WorkspaceReconciler};
use api::market::retry_request;
use api::{Cluster, NodeClaim, Workspace};
use compute_api::NodeProvider;
use controller_runtime::{
    ApiResource, Change, Client, Controller, ControllerOptions, EventOptions, EventRecorder, Informers,
    LogicalClusters, ObjectKey, QueueOptions,
};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{LimitRange, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::StorageClass;
use runtime::TaskSet;
use std::sync::Arc;
use tokio::sync::watch;

/// The dependencies of the cluster controllers.
pub struct Clusters {
    /// A client that may act in every logical cluster.
    pub client: Client,
    /// Shared informers over every logical cluster.
    pub informers: Arc<Informers>,
    /// Administration of logical clusters.
    pub logical_clusters: Arc<dyn LogicalClusters>,
    /// The provider of machines.
    pub provider: Arc<dyn NodeProvider>,
    /// Saves and resumes the nodes of clusters with the sleep mode `suspend`.
    pub suspender: Arc<dyn NodeSuspender>,
    /// The work of operators, which wakes their clusters.
    pub work_log: Arc<dyn WorkLog>,
    /// Lets a backup save a cluster before its deletion. `None` without continuous backups.
    pub saver: Option<Arc<dyn ClusterSaver>>,
    /// Keeps deleted clusters for a restore.
    pub deleted_keeper: Option<Arc<dyn crate::DeletedClusterKeeper>>,
    /// Keep the images and values that ran before a sleep, for the wake.
    pub keepers: Keepers,
    /// The settings that can change while the controllers run.
    pub defaults: watch::Receiver<Defaults>,
    /// The other settings.
    pub options: Options,
}

impl Clusters {
    /// Starts the controllers in `tasks`; the caller starts the informers afterwards.
    pub fn spawn(self, tasks: &mut TaskSet) -> PodSizeCheck {
        let defaults = self.defaults;
        let options = Arc::new(self.options);
        let clusters = self.informers.of::<Cluster>();
        let claims = self.informers.of::<NodeClaim>();
        crate::bills::add_index(claims.store());
        let nodes = self.informers.of::<Node>();
        let cluster_index = ClusterIndex::new(&clusters);
        let workspaces = self.informers.of::<Workspace>();
        let accounts = Accounts::new(&self.informers, defaults.clone());
        // By default, the queue limits concurrent reconciles per partition. Disable that limit, because an account's
        // Clusters share a partition and would block each other.
        let queue = QueueOptions { per_cluster: usize::MAX, ..QueueOptions::default() };
        let controller_options = ControllerOptions { workers: options.workers, queue, ..ControllerOptions::default() };

        let terminating = Terminating::new(&workspaces);
        Controller::new("workspaces", controller_options)
            .in_divided_clusters()
            .primary(&workspaces)
            .watch(&workspaces, terminating.parent_of())
            .watch(&clusters, terminating.parent_of())
            .spawn(
                tasks,
                Arc::new(WorkspaceReconciler {
                    client: self.client.clone(),
                    workspaces: workspaces.clone(),
                    clusters: clusters.clone(),
                    logical_clusters: self.logical_clusters.clone(),
                }),
            );
        crate::expiry::spawn(self.client.clone(), &clusters, controller_options, tasks);
        let owning_cluster = |change: &Change<NodeClaim>| vec![change.key.sibling(&change.object().spec.cluster_name)];
        let lifecycle = Controller::new("clusters", controller_options);
        let scaler = Controller::new("scaler", controller_options).ignoring_own_writes();
        let requeuer = Requeuer {
            defaults: defaults.clone(),
            clusters: clusters.store().clone(),
            lifecycle: lifecycle.queue().clone(),
            scaler: scaler.queue().clone(),
        };
        requeuer.spawn(tasks);
        lifecycle
            .in_divided_clusters()
            .primary(&clusters)
            .watch(&claims, owning_cluster)
            .watch(&workspaces, accounts.on_workspace_change())
            .spawn(
                tasks,
                Arc::new(LifecycleReconciler {
                    client: self.client.clone(),
                    clusters: clusters.clone(),
                    claims: claims.store().clone(),
                    accounts: accounts.clone(),
                    logical_clusters: self.logical_clusters.clone(),
                    saver: self.saver,
                    deleted_keeper: self.deleted_keeper,
                    options: options.clone(),
                    defaults: defaults.clone(),
                }),
            );
        claims
            .store()
            .add_index(NODE_INDEX, |claim| vec![node_index_key(&claim.spec.logical_cluster, &claim.spec.node_name)]);
        let (claim_store, index) = (claims.store().clone(), cluster_index.clone());
        let events = EventRecorder::start(&self.client, "cluster-autoscaler", EventOptions::default(), tasks);
        Controller::new("node-claims", controller_options)
            .in_divided_clusters()
            .primary(&claims)
            .watch(&nodes, move |change| {
                let Some(cluster_key) = index.get(&change.key.cluster) else { return Vec::new() };
                let node = node_index_key(&change.key.cluster, &change.key.name);
                claim_store.indexed(NODE_INDEX, &cluster_key.cluster, &node).into_iter().map(|(key, _)| key).collect()
            })
            .spawn(
                tasks,
                Arc::new(NodeClaimReconciler {
                    client: self.client.clone(),
                    claims: claims.clone(),
                    nodes: nodes.clone(),
                    clusters: clusters.store().clone(),
                    suspender: Some(self.suspender.clone()),
                    logical_clusters: self.logical_clusters,
                    provider: self.provider.clone(),
                    events: events.clone(),
                    options: options.clone(),
                    defaults: defaults.clone(),
                }),
            );
        if let Some(archive) = options.logs.clone() {
            crate::logs::collector::spawn(
                &self.client,
                &self.informers,
                cluster_index.clone(),
                archive,
                events.clone(),
                tasks,
            );
        }
        SleepReconciler::new(
            self.client.clone(),
            self.informers.clone(),
            cluster_index.clone(),
            options.clone(),
            events.clone(),
            Some(self.suspender),
            Some(self.work_log),
        )
        .with_keepers(self.keepers.clone())
        .spawn(controller_options, tasks);
        Hibernator::new(self.client.clone(), &self.informers, cluster_index.clone(), options.hibernate_after).spawn(
            &self.informers,
            controller_options,
            tasks,
        );
        let reconciler = Arc::new(
            Scaler::new(self.client, &self.informers, accounts.clone(), options, defaults, self.provider, events)
                .with_image_keeper(self.keepers.images),
        );
        let pod_size_check = PodSizeCheck(Arc::downgrade(&reconciler));
        // The scaler has no primary watch, so an empty cluster is never reconciled.
        scaler
            .in_divided_clusters()
            .reads_clusters(logical_cluster_of(clusters.store()))
            .watch(&clusters, |change| match (&change.before, &change.after) {
                (Some(before), Some(after)) if before.spec != after.spec || before.is_asleep() != after.is_asleep() => {
                    vec![change.key.clone()]
                }
                (Some(before), Some(after)) if before.has_frozen_pods() && !after.has_frozen_pods() => {
                    vec![change.key.clone()]
                }
                (Some(before), Some(after)) if before.is_offline() != after.is_offline() => vec![change.key.clone()],
                (Some(before), Some(after)) if retry_request(before) != retry_request(after) => {
                    vec![change.key.clone()]
                }
                // After a restart, the cluster's Pods may have been listed before the cluster was indexed.
                (None, Some(after)) if after.status.nodes.is_some() => vec![change.key.clone()],
                (Some(_), None) => vec![change.key.clone()],
                _ => Vec::new(),
            })
            .watch(&claims, owning_cluster)
            .watch(&claims, accounts.on_claim_removal())
            .watch(&workspaces, accounts.on_workspace_change())
            .watch(&nodes, to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<Pod>(), to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<DaemonSet>(), to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<LimitRange>(), to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<PersistentVolumeClaim>(), to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<PersistentVolume>(), to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<StorageClass>(), to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<PodDisruptionBudget>(), to_cluster_key(&cluster_index))
            .watch(&self.informers.of::<Namespace>(), to_cluster_key(&cluster_index))
            .spawn(tasks, reconciler);
        pod_size_check
    }
}

const NODE_INDEX: &str = "node";

fn node_index_key(logical_cluster: &str, node: &str) -> String {
    format!("{logical_cluster}/{node}")
}

/// Maps a changed object to the key of the `Cluster` that it belongs to.
fn to_cluster_key<K: ApiResource>(
    cluster_index: &ClusterIndex,
) -> impl Fn(&Change<K>) -> Vec<ObjectKey> + Send + Sync + 'static {
    let cluster_index = cluster_index.clone();
    move |change| cluster_index.get(&change.key.cluster).into_iter().collect()
}
