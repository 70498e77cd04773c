//! Changes whether a cluster acts outside itself: its outbound connections and its CronJobs. A copy starts with neither.

use crate::{Error, ignore_not_found, name_of};
use api::Cluster;
use api::outbound::{self, Outbound, SUSPENDED_CRON_JOB_ANNOTATION};
use controller_runtime::{Client, ListOptions, Patch};
use k8s_openapi::api::batch::v1::CronJob;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A change of the settings. Those that are omitted keep their value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Change {
    /// Whether the cluster may open outside connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outbound: Option<Outbound>,
    /// `true` suspends the CronJobs. `false` resumes those that a copy or an earlier change has suspended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspend_cron_jobs: Option<bool>,
}

impl Change {
    /// The part of the change that lets a cluster do more.
    pub fn openings(self) -> Self {
        Self {
            outbound: self.outbound.filter(|outbound| *outbound == Outbound::Allow),
            suspend_cron_jobs: self.suspend_cron_jobs.filter(|suspends| !suspends),
        }
    }

    /// Applies the change. `workspace` is connected to the Cluster's workspace, and `client` to the cluster.
    pub async fn apply(self, workspace: &Client, client: &Client, cluster: &Cluster) -> Result<(), Error> {
        // A resumed CronJob can start a Job at once, which must have the new setting.
        self.apply_outbound(workspace, cluster).await?;
        let Some(suspends) = self.suspend_cron_jobs else { return Ok(()) };
        for cron_job in client.list::<CronJob>("", &ListOptions::default()).await? {
            let Some(patch) = cron_job_patch(&cron_job, suspends) else { continue };
            let namespace = cron_job.metadata.namespace.as_deref().unwrap_or_default();
            let name = cron_job.metadata.name.as_deref().unwrap_or_default();
            ignore_not_found(client.patch::<CronJob>(namespace, name, &Patch::Merge(patch)).await.map(drop))?;
        }
        Ok(())
    }

    async fn apply_outbound(self, workspace: &Client, cluster: &Cluster) -> Result<(), Error> {
        let Some(setting) = self.outbound else { return Ok(()) };
        // The caller's rights were checked for this cluster, and not for a later one with its name.
        let metadata = json!({"uid": cluster.metadata.uid, "annotations": {outbound::ANNOTATION: setting}});
        workspace.patch::<Cluster>("", name_of(cluster), &Patch::Merge(json!({"metadata": metadata}))).await?;
        Ok(())
    }
}

/// Returns `None` if the CronJob needs no change. One that its author has suspended stays so.
fn cron_job_patch(cron_job: &CronJob, suspends: bool) -> Option<Value> {
    let annotations = &cron_job.metadata.annotations;
    let is_marked = annotations.iter().any(|annotations| annotations.contains_key(SUSPENDED_CRON_JOB_ANNOTATION));
    let needs_change = if suspends { cron_job.spec.suspend != Some(true) } else { is_marked };
    let annotations = json!({SUSPENDED_CRON_JOB_ANNOTATION: suspends.then_some("true")});
    needs_change.then(|| json!({"metadata": {"annotations": annotations}, "spec": {"suspend": suspends}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cron_job_that_its_author_has_suspended_is_not_resumed() {
        let mut cron_job = CronJob::default();
        assert_eq!(cron_job_patch(&cron_job, false), None);
        let annotations = cron_job_patch(&cron_job, true).unwrap()["metadata"]["annotations"].take();
        cron_job.spec.suspend = Some(true);
        assert_eq!([true, false].map(|suspends| cron_job_patch(&cron_job, suspends)), [None, None]);
        cron_job.metadata.annotations = serde_json::from_value(annotations).unwrap();
        assert_eq!(cron_job_patch(&cron_job, false).unwrap()["spec"]["suspend"], false);
    }
}
