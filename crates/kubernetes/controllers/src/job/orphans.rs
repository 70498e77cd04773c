//! Removes the tracking finalizer from Pods whose Job is finished or deleted, so that they can be deleted.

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
use k8s_openapi::api::core::v1::Pod;
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;

pub(super) fn start(context: &Context, tasks: &mut TaskSet) {
    let (jobs, pods) = (context.informers.of::<Job>(), context.informers.of::<Pod>());
    let reconciler =
        OrphanReconciler { client: context.client.clone(), jobs: jobs.store().clone(), pods: pods.store().clone() };
    let (job_store, pod_store) = (jobs.store().clone(), pods.store().clone());
    Controller::new("job-orphans", context.options.controller)
        .watch(&pods, move |change| {
            let orphan = change.after.as_ref().is_some_and(|pod| is_orphan(&job_store, &change.key, pod));
            if orphan { vec![change.key.clone()] } else { Vec::new() }
        })
        .watch(&jobs, move |change| {
            if change.after.as_ref().is_some_and(|job| tracks_pods(job)) {
                return Vec::new();
            }
            let owned_pods = pod_store.owned_by(&change.key.cluster, uid(&change.object().metadata)).into_iter();
            owned_pods.filter(|(_, pod)| is_tracked(pod)).map(|(key, _)| key).collect()
        })
        .spawn(tasks, Arc::new(reconciler));
}

/// Whether this or an external controller still tracks the Job's Pods.
fn tracks_pods(job: &Job) -> bool {
    let finished = job.metadata.deletion_timestamp.is_some() || job.status.as_ref().is_some_and(is_job_finished);
    !finished || !job.spec.as_ref().is_some_and(is_managed_here)
}

fn is_orphan(jobs: &Store<Job>, key: &ObjectKey, pod: &Pod) -> bool {
    let job = || {
        let owner = controller_of(&pod.metadata).filter(|owner| owner.kind == "Job")?;
        jobs.get(&key.sibling(&owner.name)).filter(|job| uid(&job.metadata) == owner.uid)
    };
    is_tracked(pod) && !job().is_some_and(|job| tracks_pods(&job))
}

struct OrphanReconciler {
    client: Client,
    jobs: Store<Job>,
    pods: Store<Pod>,
}

#[async_trait]
impl Reconciler for OrphanReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        if let Some(pod) = self.pods.get(key).filter(|pod| is_orphan(&self.jobs, key, pod)) {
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
