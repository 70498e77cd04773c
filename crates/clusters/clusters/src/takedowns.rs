//! The takedown controller: reports the operator's Takedowns in the `Offline` condition of the Clusters they concern.
//!
//! The owner reads the reason there, and the other controllers release the nodes of a cluster that is offline.

use crate::conditions;
use crate::update::update_object;
use api::Cluster;
use api::takedown::{CONDITION, Notice, Takedown};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, Controller, ControllerOptions, Informer, ObjectKey, Reconciler, Store,
};
use runtime::TaskSet;
use std::sync::Arc;

/// Starts the takedown controller. `takedowns` must hold those of `root` only, on every replica.
pub fn spawn_takedown_controller(
    client: &Client,
    clusters: &Informer<Cluster>,
    takedowns: &Informer<Takedown>,
    tasks: &mut TaskSet,
) {
    let controller = Controller::<ObjectKey>::new("takedowns", ControllerOptions::default());
    // A `watch` would repeat this search at every resync.
    let queue = controller.queue().clone();
    let store = clusters.store().clone();
    takedowns.store().on_change(move |change| {
        for (key, cluster) in store.all() {
            if change.before.iter().chain(&change.after).any(|takedown| takedown.concerns(&cluster)) {
                queue.add(key);
            }
        }
    });
    let reconciler = TakedownReconciler {
        client: client.clone(),
        clusters: clusters.store().clone(),
        takedowns: takedowns.store().clone(),
    };
    // The informer that is named last determines the shards that the controller serves.
    controller
        .in_divided_clusters()
        .require(takedowns)
        .watch(clusters, |change| if may_change_notice(change) { vec![change.key.clone()] } else { Vec::new() })
        .spawn(tasks, Arc::new(reconciler));
}

fn may_change_notice(change: &Change<Cluster>) -> bool {
    let (Some(before), Some(after)) = (&change.before, &change.after) else { return change.after.is_some() };
    before.metadata.annotations != after.metadata.annotations
        || before.status.ingress_url != after.status.ingress_url
        || before.offline_condition().is_some()
        || after.offline_condition().is_some()
}

struct TakedownReconciler {
    client: Client,
    clusters: Store<Cluster>,
    takedowns: Store<Takedown>,
}

#[async_trait]
impl Reconciler for TakedownReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(cached) = self.clusters.get(key) else { return Ok(Action::Done) };
        let takedowns = self.takedowns.all();
        let notice = Notice::for_cluster(&cached, takedowns.iter().map(|(_, takedown)| &**takedown));
        if cached.shows_notice(notice.as_ref()) {
            return Ok(Action::Done);
        }
        let workspace = self.client.cluster(key.cluster.clone());
        update_object(&workspace, &key.name, cached.metadata.uid.as_deref(), |cluster: &mut Cluster| match &notice {
            Some(notice) => {
                conditions::set(&mut cluster.status.conditions, CONDITION, true, notice.reason, &notice.message);
            }
            None => cluster.status.conditions.retain(|condition| condition.type_ != CONDITION),
        })
        .await?;
        Ok(Action::Done)
    }
}
