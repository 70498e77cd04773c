//! The CronJob controller: creates Jobs on a schedule.
//!
//! `observe` puts the result of a write into the informer cache before the watch delivers it. `assume_deleting` does
//! the same for a deletion.

mod decide;

use crate::compact::unpacked;
use crate::context::Context;
use crate::meta::{controller_keys, is_controlled_by, name, uid};
use crate::pod_control::write_status;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, Controller, DeleteOptions, EventRecorder, ObjectKey, Propagation, Reconciler, Store,
};
use decide::{Plan, job_reference, plan};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use runtime::TaskSet;
use std::collections::HashSet;
use std::sync::Arc;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let cron_jobs = context.informers.of::<CronJob>();
    let jobs = context.informers.of::<Job>();
    let reconciler = CronJobReconciler {
        client: context.client.clone(),
        cron_jobs: cron_jobs.store().clone(),
        jobs: jobs.store().clone(),
        recorder: context.recorder("cronjob-controller", tasks),
    };
    Controller::new("cronjobs", context.options.controller)
        .primary(&cron_jobs)
        .watch(&jobs, |change| controller_keys(change, "CronJob"))
        .spawn(tasks, Arc::new(reconciler));
}

struct CronJobReconciler {
    client: Client,
    cron_jobs: Store<CronJob>,
    jobs: Store<Job>,
    recorder: EventRecorder,
}

#[async_trait]
impl Reconciler for CronJobReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(cron_job) = self.cron_jobs.get(key).map(unpacked) else { return Ok(Action::Done) };
        let spec = &cron_job.spec;
        if cron_job.metadata.deletion_timestamp.is_some() {
            return Ok(Action::Done);
        }
        let client = self.client.cluster(key.cluster.clone());
        let owned_jobs: Vec<Arc<Job>> = self
            .jobs
            .owned_by(&key.cluster, uid(&cron_job.metadata))
            .into_iter()
            .map(|(_, job)| job)
            .filter(|job| is_controlled_by(&job.metadata, uid(&cron_job.metadata)))
            .collect();
        let Plan { job_to_create, jobs_to_delete, mut status, events, requeue_after } =
            plan(&cron_job, spec, &owned_jobs, Timestamp::now());
        for event in events {
            event.record(&self.recorder, &key.cluster, &*cron_job);
        }
        for job in &jobs_to_delete {
            self.delete_job(&client, key, &cron_job, job).await?;
        }
        let deleted_uids: HashSet<_> = jobs_to_delete.iter().map(|job| &job.metadata.uid).collect();
        status.active.iter_mut().for_each(|active| active.retain(|active| !deleted_uids.contains(&active.uid)));
        if let Some((job, scheduled_time)) = job_to_create {
            match client.create(&job).await {
                Ok(created) => {
                    self.jobs.observe(&key.cluster, &created);
                    let message = format!("Created job {}", name(&created.metadata));
                    self.recorder.normal(&key.cluster, &*cron_job, "SuccessfulCreate", message);
                    status.active.get_or_insert_default().push(job_reference(&created));
                }
                // The informer will deliver the existing Job.
                Err(error) if error.is_already_exists() => {}
                Err(error) if error.is_gone() => return Ok(Action::Done),
                Err(error) => {
                    let message = format!("Error creating job: {error}");
                    self.recorder.warning(&key.cluster, &*cron_job, "FailedCreate", message);
                    return Err(error.into());
                }
            }
            status.last_schedule_time = Some(Time(scheduled_time));
        }
        status.active = status.active.filter(|active| !active.is_empty());
        if cron_job.status.as_ref() != Some(&status) {
            let mut updated = CronJob::clone(&cron_job);
            updated.status = Some(status);
            if !write_status(&client, &self.cron_jobs, &updated).await? {
                return Ok(Action::Done);
            }
        }
        Ok(requeue_after.map_or(Action::Done, Action::After))
    }
}

impl CronJobReconciler {
    async fn delete_job(
        &self,
        client: &Client,
        key: &ObjectKey,
        cron_job: &CronJob,
        job: &Job,
    ) -> Result<(), BoxError> {
        let options = DeleteOptions::of_uid(uid(&job.metadata)).with_propagation(Propagation::Background);
        match client.delete::<Job>(&key.namespace, name(&job.metadata), &options).await {
            Ok(()) => {
                let message = format!("Deleted job {}", name(&job.metadata));
                self.recorder.normal(&key.cluster, cron_job, "SuccessfulDelete", message);
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => {
                self.recorder.warning(&key.cluster, cron_job, "FailedDelete", format!("Deleted job: {error}"));
                return Err(error.into());
            }
        }
        self.jobs.assume_deleting(&key.sibling(name(&job.metadata)), uid(&job.metadata));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
