//! Pods that no Job will count any more: their finalizer goes, so that they may.

use super::decide::is_over;
use super::is_ours;
use super::tracking::{FINALIZER, is_tracked};
use crate::context::Context;
use crate::meta::{controller_of, uid};
use crate::pod_control::{CONCURRENT, change};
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
    let orphans = Orphans { client: context.client.clone(), jobs: jobs.store().clone(), pods: pods.store().clone() };
    let (known, owned) = (jobs.store().clone(), pods.store().clone());
    Controller::new("job-orphans", context.options.controller)
        .watch(&pods, move |change| {
            let orphan = change.after.as_ref().is_some_and(|pod| is_orphan(&known, &change.key, pod));
            if orphan { vec![change.key.clone()] } else { Vec::new() }
        })
        .watch(&jobs, move |change| {
            if change.after.as_ref().is_some_and(|job| counts(job)) {
                return Vec::new();
            }
            let owned = owned.owned_by(&change.key.cluster, uid(&change.object().metadata)).into_iter();
            owned.filter(|(_, pod)| is_tracked(pod)).map(|(key, _)| key).collect()
        })
        .spawn(tasks, Arc::new(orphans));
}

/// Whether somebody still counts the Pods of a Job.
fn counts(job: &Job) -> bool {
    let over = job.metadata.deletion_timestamp.is_some() || job.status.as_ref().is_some_and(is_over);
    !over || !job.spec.as_ref().is_some_and(is_ours)
}

fn is_orphan(jobs: &Store<Job>, key: &ObjectKey, pod: &Pod) -> bool {
    let job = || {
        let owner = controller_of(&pod.metadata).filter(|owner| owner.kind == "Job")?;
        jobs.get(&key.sibling(&owner.name)).filter(|job| uid(&job.metadata) == owner.uid)
    };
    is_tracked(pod) && !job().is_some_and(|job| counts(&job))
}

struct Orphans {
    client: Client,
    jobs: Store<Job>,
    pods: Store<Pod>,
}

#[async_trait]
impl Reconciler for Orphans {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        if let Some(pod) = self.pods.get(key).filter(|pod| is_orphan(&self.jobs, key, pod)) {
            release(&self.client.cluster(key.cluster.clone()), &self.pods, &[pod]).await?;
        }
        Ok(Action::Done)
    }
}

/// Takes the finalizer off Pods. The first error, after all were tried.
pub(super) async fn release(client: &Client, store: &Store<Pod>, pods: &[Arc<Pod>]) -> Result<(), ClientError> {
    let held: Vec<Arc<Pod>> = pods.iter().filter(|pod| is_tracked(pod)).cloned().collect();
    let requests = held.into_iter().map(|pod| async move {
        let left: Vec<&String> = pod.metadata.finalizers.iter().flatten().filter(|known| *known != FINALIZER).collect();
        change(client, store, &*pod, json!({"metadata": {"finalizers": left}})).await.map(drop)
    });
    let answers: Vec<_> = futures_util::stream::iter(requests).buffer_unordered(CONCURRENT).collect().await;
    answers.into_iter().collect()
}
