//! Delays the start of a Job until its cluster has woken, because the Job may need the other workloads.
//!
//! A waiting Job has neither a Pod nor a `startTime`, so it uses none of its `backoffLimit` and `activeDeadlineSeconds`.

use super::decide::is_job_finished;
use crate::meta::uid;
use crate::sleep::is_exempt;
use api::sleep::WAIT_ANNOTATION;
use controller_runtime::{EventRecorder, ObjectKey};
use k8s_openapi::api::batch::v1::Job;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Whether a Job is about to start, and is not exempt from the wait.
pub(super) fn may_wait(job: &Job) -> bool {
    let needs_pods = job.spec.as_ref().is_some_and(|spec| spec.suspend != Some(true) && spec.parallelism != Some(0));
    let has_started = job.status.as_ref().is_some_and(|status| status.start_time.is_some() || is_job_finished(status));
    needs_pods && !has_started && !is_exempt(job)
}

/// Limits the wait of each Job. The wake's own timeout does not suffice, because each workload change restarts it.
pub(super) struct WaitingJobs {
    recorder: EventRecorder,
    waits: Mutex<BTreeMap<ObjectKey, Wait>>,
}

struct Wait {
    job_uid: String,
    since: Instant,
}

impl WaitingJobs {
    pub(super) fn new(recorder: EventRecorder) -> Self {
        Self { recorder, waits: Mutex::default() }
    }

    /// Begins, continues or ends the wait of a Job, and returns the time left. `timeout` is `None` if the cluster is
    /// ready for Jobs.
    pub(super) fn update(&self, key: &ObjectKey, job: &Job, timeout: Option<Duration>) -> Option<Duration> {
        let previous = self.waits.lock().remove(key);
        let timeout = timeout?;
        if !may_wait(job) {
            return None;
        }
        let wait = match previous {
            Some(wait) if wait.job_uid == uid(&job.metadata) => wait,
            _ => {
                let message = format!(
                    "Waiting up to {} s for the workloads that were ready before the cluster slept. If they need \
                     this Job, annotate it with {WAIT_ANNOTATION}=false",
                    timeout.as_secs()
                );
                self.recorder.normal(&key.cluster, job, "WaitingForWake", message);
                Wait { job_uid: uid(&job.metadata).to_owned(), since: Instant::now() }
            }
        };
        let time_left = timeout.saturating_sub(wait.since.elapsed());
        self.waits.lock().insert(key.clone(), wait);
        (!time_left.is_zero()).then_some(time_left)
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        self.waits.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::batch::v1::JobSpec;

    #[tokio::test(start_paused = true)]
    async fn a_wait_records_one_event_and_ends_at_the_timeout() {
        let (recorder, events) = EventRecorder::channel(8);
        let waiting = WaitingJobs::new(recorder);
        let key = ObjectKey::new("shop", "default", "backup");
        let mut job = Job { spec: Some(JobSpec::default()), ..Job::default() };
        let timeout = Some(Duration::from_secs(120));
        for seconds_left in [Some(120), Some(60), None, None] {
            assert_eq!(waiting.update(&key, &job, timeout), seconds_left.map(Duration::from_secs));
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert_eq!(events.len(), 1);

        job.metadata.uid = Some("recreated".to_owned());
        assert_eq!(waiting.update(&key, &job, timeout), timeout);
        assert_eq!(waiting.update(&key, &job, None), None);
        assert!(waiting.waits.lock().is_empty());
    }
}
