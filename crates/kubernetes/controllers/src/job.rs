//! Jobs: runs Pods until enough of them have succeeded, or too many have failed.
//!
//! As upstream, each Pod has a tracking finalizer until its result is recorded in the Job's status. To "untrack" a Pod
//! is to remove that finalizer.

mod decide;
mod indexes;
mod orphans;
mod ownership;
mod policies;
mod tracking;
mod wake;

use crate::compact::unpacked;
use crate::context::Context;
use crate::meta::{enqueue_owner_or_adopters, uid};
use crate::pod_control::{PodControl, write_status};
use crate::sleep::SleepingClusters;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, Controller, DeleteOptions, ObjectKey, Propagation, Reconciler, Store,
};
use decide::{Plan, is_failing, plan};
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::Pod;
use runtime::TaskSet;
use std::sync::Arc;
use wake::WaitingJobs;

pub(crate) fn start(context: &Context, sleeping: &SleepingClusters, tasks: &mut TaskSet) {
    orphans::start(context, tasks);
    let jobs = context.informers.of::<Job>();
    let pods = context.informers.of::<Pod>();
    let recorder = context.recorder("job-controller", tasks);
    let reconciler = JobReconciler {
        client: context.client.clone(),
        jobs: jobs.store().clone(),
        pod_control: PodControl::new(context.client.clone(), pods.store().clone(), recorder.clone()),
        sleeping: sleeping.clone(),
        waiting: WaitingJobs::new(recorder),
        max_pods_per_step: context.options.max_pods_per_step,
    };
    let controller = Controller::new("jobs", context.options.controller)
        .primary(&jobs)
        .expand_wildcards(jobs.store())
        .watch(&pods, enqueue_owner_or_adopters(jobs.store(), |job| job.spec.as_ref()?.selector.as_ref()));
    sleeping.watch(controller, jobs.store(), wake::may_wait).spawn(tasks, Arc::new(reconciler));
}

/// Whether `spec.managedBy` selects this controller.
fn is_managed_here(spec: &JobSpec) -> bool {
    spec.managed_by.as_deref().is_none_or(|manager| manager == "kubernetes.io/job-controller")
}

struct JobReconciler {
    client: Client,
    jobs: Store<Job>,
    pod_control: PodControl,
    sleeping: SleepingClusters,
    waiting: WaitingJobs,
    max_pods_per_step: usize,
}

#[async_trait]
impl Reconciler for JobReconciler {
    fn forget(&self, key: &ObjectKey) {
        self.waiting.forget(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(job) = self.jobs.get(key).map(unpacked) else {
            self.waiting.forget(key);
            return Ok(Action::Done);
        };
        let Some(spec) = &job.spec else { return Ok(Action::Done) };
        if !is_managed_here(spec) || job.metadata.deletion_timestamp.is_some() {
            return Ok(Action::Done);
        }
        let wait_left = self.waiting.update(key, &job, self.sleeping.wait_timeout(&key.cluster));
        if let Some(delay) = wait_left {
            return Ok(Action::After(delay));
        }
        let client = self.client.cluster(key.cluster.clone());
        if !job.status.as_ref().is_some_and(decide::is_job_finished) {
            ownership::claim_pods(&client, &self.pod_control, key, &job).await?;
        }
        let now = jiff::Timestamp::now();
        let owned_pods = self.pod_control.owned(&key.cluster, &*job);
        let Plan { ttl_expired, pods_to_create, pods_to_delete, pods_to_untrack, mut status, requeue_after, event } =
            plan(&job, spec, &owned_pods, self.max_pods_per_step, now);
        if ttl_expired {
            let options = DeleteOptions::of_uid(uid(&job.metadata)).with_propagation(Propagation::Foreground);
            return match client.delete::<Job>(&key.namespace, &key.name, &options).await {
                Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error.into()),
                _ => {
                    self.jobs.assume_deleting(key, uid(&job.metadata));
                    Ok(Action::Done)
                }
            };
        }
        let pods_to_delete: Vec<Arc<Pod>> = pods_to_delete.into_iter().take(self.max_pods_per_step).collect();
        if !is_failing(&status) {
            // Remove the tracking finalizer first, so that surplus Pods do not count as failures.
            orphans::remove_tracking_finalizers(&client, &self.pod_control.pods, &pods_to_delete).await?;
        }
        let delete_result = self.pod_control.delete(&key.cluster, &*job, &pods_to_delete).await;
        let index_failures = policies::IndexFailures::of(spec, "", &owned_pods);
        let pods =
            pods_to_create.into_iter().map(|index| decide::build_pod(&job, spec, index, index_failures.as_ref()));
        let create_result = self.pod_control.create(&key.cluster, &*job, pods).await;
        if delete_result.is_ok() && create_result.is_ok() {
            decide::update_counts(&mut status, &self.pod_control.owned(&key.cluster, &*job));
        }
        if job.status.as_ref() != Some(&status) {
            let mut updated = Job::clone(&job);
            updated.status = Some(status);
            if !write_status(&client, &self.jobs, &updated).await? {
                return Ok(Action::Done);
            }
            if let Some(event) = event {
                event.record(&self.pod_control.recorder, &key.cluster, &*job);
            }
        }
        orphans::remove_tracking_finalizers(&client, &self.pod_control.pods, &pods_to_untrack).await?;
        match delete_result.and(create_result) {
            Err(error) if error.is_gone() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(requeue_after.map_or(Action::Done, Action::After)),
        }
    }
}

#[cfg(test)]
mod tests;
