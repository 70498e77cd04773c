//! Removes the tracking finalizer from Pods whose Job is finished or deleted, so that they can be deleted.
//!
//! A Job in a terminating namespace counts as deleted. It would keep a failed Pod until it has created the replacement,
//! which the namespace refuses, while the namespace deletes its Jobs only after its Pods are gone.

use super::decide::is_job_finished;
use super::is_managed_here;
use super::tracking::{TRACKING_FINALIZER, is_tracked};
use crate::context::Context;
use crate::meta::{controller_of, uid};
use crate::pod_control::{MAX_CONCURRENT_REQUESTS, patch_if_unchanged};
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, ClientError, Controller, ObjectKey, Reconciler, Store};
use futures_util::StreamExt;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;

pub(super) fn start(context: &Context, tasks: &mut TaskSet) {
    let (jobs, pods) = (context.informers.of::<Job>(), context.informers.of::<Pod>());
    let namespaces = context.informers.of::<Namespace>();
    let owners = Owners { jobs: jobs.store().clone(), namespaces: namespaces.store().clone() };
    let reconciler =
        OrphanReconciler { client: context.client.clone(), owners: owners.clone(), pods: pods.store().clone() };
    let pod_store = pods.store().clone();
    let namespace_pods = pods.store().clone();
    Controller::new("job-orphans", context.options.controller)
        .watch(&pods, move |change| {
            let orphan = change.after.as_ref().is_some_and(|pod| owners.is_orphan(&change.key, pod));
            if orphan { vec![change.key.clone()] } else { Vec::new() }
        })
        .watch(&jobs, move |change| {
            if change.after.as_ref().is_some_and(|job| tracks_pods(job)) {
                return Vec::new();
            }
            let owned_pods = pod_store.owned_by(&change.key.cluster, uid(&change.object().metadata)).into_iter();
            owned_pods.filter(|(_, pod)| is_tracked(pod)).map(|(key, _)| key).collect()
        })
        .watch(&namespaces, move |change| {
            if !change.after.as_ref().is_some_and(|namespace| is_terminating(namespace)) {
                return Vec::new();
            }
            namespace_pods.select_keys(&change.key.cluster, &change.key.name, is_tracked)
        })
        .expand_wildcards(pods.store())
        .spawn(tasks, Arc::new(reconciler));
}

/// Whether this or an external controller still tracks the Job's Pods.
fn tracks_pods(job: &Job) -> bool {
    let finished = job.metadata.deletion_timestamp.is_some() || job.status.as_ref().is_some_and(is_job_finished);
    !finished || is_external(job)
}

fn is_external(job: &Job) -> bool {
    !job.spec.as_ref().is_some_and(is_managed_here)
}

fn is_terminating(namespace: &Namespace) -> bool {
    namespace.metadata.deletion_timestamp.is_some()
}

/// The caches of the objects on which the tracking of a Pod depends.
#[derive(Clone)]
struct Owners {
    jobs: Store<Job>,
    namespaces: Store<Namespace>,
}

impl Owners {
    fn is_orphan(&self, key: &ObjectKey, pod: &Pod) -> bool {
        if !is_tracked(pod) {
            return false;
        }
        let Some(job) = self.job_of(key, pod) else { return true };
        let namespace = self.namespaces.get(&ObjectKey::new(key.cluster.clone(), "", key.namespace.clone()));
        if namespace.is_some_and(|namespace| is_terminating(&namespace)) {
            !is_external(&job)
        } else {
            !tracks_pods(&job)
        }
    }

    fn job_of(&self, key: &ObjectKey, pod: &Pod) -> Option<Arc<Job>> {
        let owner = controller_of(&pod.metadata).filter(|owner| owner.kind == "Job")?;
        self.jobs.get(&key.sibling(&owner.name)).filter(|job| uid(&job.metadata) == owner.uid)
    }
}

struct OrphanReconciler {
    client: Client,
    owners: Owners,
    pods: Store<Pod>,
}

#[async_trait]
impl Reconciler for OrphanReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        if let Some(pod) = self.pods.get(key).filter(|pod| self.owners.is_orphan(key, pod)) {
            remove_tracking_finalizers(&self.client.cluster(key.cluster.clone()), &self.pods, &[pod]).await?;
        }
        Ok(Action::Done)
    }
}

/// Removes the tracking finalizer. Tries all Pods and returns the first error.
pub(super) async fn remove_tracking_finalizers(
    client: &Client,
    store: &Store<Pod>,
    pods: &[Arc<Pod>],
) -> Result<(), ClientError> {
    let tracked: Vec<Arc<Pod>> = pods.iter().filter(|pod| is_tracked(pod)).cloned().collect();
    let requests = tracked.into_iter().map(|pod| async move {
        let remaining: Vec<&String> =
            pod.metadata.finalizers.iter().flatten().filter(|existing| *existing != TRACKING_FINALIZER).collect();
        patch_if_unchanged(client, store, &*pod, json!({"metadata": {"finalizers": remaining}})).await.map(drop)
    });
    let results: Vec<_> =
        futures_util::stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
    results.into_iter().collect()
}
