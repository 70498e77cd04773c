//! The steps with a quota that must prevent a sleep, with a Job that must not, and with a short progress deadline.

use super::{Application, DEPLOYMENTS, SECRETS};
use anyhow::{Result, ensure};
use api::sleep::SLEEP_REFUSED;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const ROLLOUT_FINISHED: &str = "NewReplicaSetAvailable";
const SHORT_DEADLINE_SECONDS: u64 = 1;
const DEFAULT_DEADLINE_SECONDS: u64 = 600;

impl Application<'_> {
    /// Adds a quota that would refuse the application's next Pod, and removes it after it has prevented a sleep.
    pub(crate) fn refuse_sleep_for_quota(&self, name_prefix: &str) -> Result<()> {
        let input = json!({"name": self.cluster});
        let response =
            self.journal.retry(format_args!("get {}", self.cluster), || self.session.call("getCluster", &input))?;
        // A suspension keeps the Pods, so admission does not review them again.
        if response["cluster"]["spec"]["sleep"]["mode"] == "suspend" {
            return Ok(());
        }
        let mut attempts = 0;
        self.journal.retry(format_args!("see a quota keep {} awake", self.cluster), || {
            attempts += 1;
            let name = format!("{name_prefix}-{attempts}");
            // The requests wake the cluster.
            self.verify()?;
            let owner = self.create_owner(&name)?;
            let spec = json!({"hard": {"limits.cpu": "4"}});
            self.create(QUOTAS, &name, json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}))?;
            self.wait_for(QUOTAS, &name, |quota| quota["status"]["hard"].is_object())?;
            let is_refused = self.request_sleep_despite(&name)?;
            self.delete(SECRETS, &name)?;
            self.wait_for_deletion(QUOTAS, &name)?;
            // This is no violation: a fault may have ended the Pod, or an earlier request to sleep may have arrived late.
            ensure!(is_refused, "it has fallen asleep");
            Ok(())
        })
    }

    /// Returns `true` once a refusal names `object`, or `false` once the cluster is asleep.
    pub(super) fn request_sleep_despite(&self, object: &str) -> Result<bool> {
        let names_object = |condition: &Value| {
            condition["type"] == SLEEP_REFUSED
                && condition["message"].as_str().is_some_and(|text| text.contains(object))
        };
        self.journal.retry(format_args!("see {} refuse to sleep because of {object}", self.cluster), || {
            let response = self.session.call("sleepCluster", &json!({"name": self.cluster}))?;
            let status = &response["cluster"]["status"];
            if status["sleep"]["phase"] == "Asleep" {
                return Ok(false);
            }
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            ensure!(conditions.any(names_object), "its status is {status}");
            Ok(true)
        })
    }

    /// Creates a Job whose Secret is missing, calls `sleep`, and waits until the Secret alone has let the Job complete.
    pub(crate) fn run_job_with_late_secret(&self, name: &str, sleep: impl FnOnce() -> Result<()>) -> Result<()> {
        let owner = self.create_owner(name)?;
        let metadata = json!({"ownerReferences": [owner]});
        let secret = format!("{name}-input");
        let container = json!({
            "name": "main", "image": e2e::IMAGE, "command": ["true"], "envFrom": [{"secretRef": {"name": secret}}],
        });
        let pod = json!({"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1});
        self.create(JOBS, name, json!({"metadata": metadata, "spec": {"template": {"spec": pod}}}))?;
        sleep()?;
        self.create(SECRETS, &secret, json!({"metadata": metadata}))?;
        self.wait_for(JOBS, name, |job| job["status"]["completionTime"].is_string())?;
        self.delete(SECRETS, name)?;
        self.wait_for_deletion(JOBS, name)
    }

    /// Calls `sleep`, and checks that the Deployment's rollout stays finished after its progress deadline, and after the wake.
    pub(crate) fn sleep_past_deadline(&self, sleep: impl FnOnce() -> Result<()>) -> Result<()> {
        let path = format!("{DEPLOYMENTS}/kv");
        let set_deadline = |seconds: u64| {
            self.request(&Method::PATCH, &path, &json!({"spec": {"progressDeadlineSeconds": seconds}}), StatusCode::OK)
        };
        let check_finished = |time: &str| -> Result<()> {
            let deployment = self.journal.retry(format_args!("get {path} in {}", self.cluster), || self.get(&path))?;
            let status = &deployment["status"];
            ensure!(is_rollout_finished(status), "the Deployment of {} has this status {time}: {status}", self.cluster);
            Ok(())
        };
        set_deadline(SHORT_DEADLINE_SECONDS)?;
        self.journal.retry(format_args!("see the end of the rollout in {}", self.cluster), || {
            // The requests wake the cluster.
            self.verify()?;
            let deployment = self.get(&path)?;
            let status = &deployment["status"];
            let is_current = status["observedGeneration"] == deployment["metadata"]["generation"];
            ensure!(is_current && is_rollout_finished(status), "its status is {status}");
            Ok(())
        })?;
        sleep()?;
        std::thread::sleep(Duration::from_secs(3 * SHORT_DEADLINE_SECONDS));
        check_finished("in its sleep")?;
        self.verify()?;
        check_finished("after its wake")?;
        set_deadline(DEFAULT_DEADLINE_SECONDS)
    }
}

/// Whether a Deployment with this status is neither progressing nor has exceeded its deadline.
fn is_rollout_finished(status: &Value) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Progressing" && condition["reason"] == ROLLOUT_FINISHED)
}
