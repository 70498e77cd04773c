//! Reports the progress of an app's newest release, or the cause of its failure.

mod judged;
mod pods;
mod service;
mod snapshot;

pub(crate) use pods::{
    awaited_apps, condition, current_pods, has_previous_container, health_path, is_active, is_ready, list_pods,
    log_path, read_container_log, read_log,
};
pub(crate) use snapshot::{SCALER_DELAY, Snapshot};

use crate::objects::Kind;
use crate::releases::{History, list_replica_sets, pause};
use crate::{Error, NAMESPACE, Outcome, certificates, check_name, command};
use api::Cluster;
use controller_runtime::Client;
use jiff::Timestamp;
use pods::limit_ready_replicas;
use serde::{Deserialize, Serialize};

/// The warning for a deployment that has no URL.
pub const NO_INGRESS: &str = "the cluster has no URL yet; try again when it is ready";

/// The outcome of a rollout so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The new Pods are starting, or the server is returning to an earlier release.
    Progressing,
    /// All Pods are new and ready, and the Ingress is served.
    Ready,
    /// The release has failed, or its Pods or its route fail now.
    Failed,
}

/// The steps of a rollout, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Step {
    /// A Pod is being created, or waits for a node.
    Node,
    /// The image is being pulled, or the container is starting.
    Image,
    /// The container runs, and does not accept connections yet.
    Port,
    /// The Ingress is not served yet.
    Route,
    /// The rollout is complete.
    Done,
}

/// The release before one whose Pods are not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PreviousRelease {
    /// It has ready Pods, which get the traffic.
    Serving,
    /// It was stopped first, because the app has a volume.
    Stopped,
    /// It has no ready Pod.
    NotReady,
}

/// The state of a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    /// The outcome so far.
    pub phase: Phase,
    /// The step that is in progress or has failed.
    pub step: Step,
    /// A description of the step, or the cause of the failure.
    pub message: String,
    /// The URL, if the app has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Whether that URL is private even in a public cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_private_url: bool,
    /// The Pod that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// The end of that Pod's log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The reasons that a host name is not served.
    pub warnings: Vec<String>,
    /// The [`Release::deployed_at`](crate::Release::deployed_at) of the release that this state describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployed_at: Option<String>,
    /// The state of the previous release, if there is one and the new Pods are not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_release: Option<PreviousRelease>,
    /// The path that a ready Pod serves successfully.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_path: Option<String>,
    /// Whether the only failure is the server's last attempt to obtain a certificate for the URL.
    #[serde(default)]
    pub lacks_certificate: bool,
    /// The number of the release. Like the outcome, it is absent if the server does not judge releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// The server's judgement of the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The release to which the server has returned from this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving_release: Option<u64>,
    /// Whether that release was stopped for this one, which may have written to the volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_interrupted: bool,
    /// The ID of the command that a deployment of the release runs first. It may not have started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Whether the release has failed only because of another service of its project.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_aborted: bool,
    /// Whether the cluster is asleep, so that no Pod of a ready release runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asleep: bool,
}

impl Rollout {
    /// Reads the rollout of the Deployment `name` in `cluster`, to which `client` must be connected.
    pub async fn read(client: &Client, cluster: &Cluster, name: &str) -> Result<Self, Error> {
        check_name(name)?;
        let (deployments, ingresses) =
            (client.dynamic(Kind::Deployment.api_kind()), client.dynamic(Kind::Ingress.api_kind()));
        let (deployment, ingress) = tokio::try_join!(deployments.get(NAMESPACE, name), ingresses.get(NAMESPACE, name))?;
        let mut deployment = deployment.ok_or_else(|| Error::NotFound(name.to_owned()))?;
        let ingress = ingress.unwrap_or_default();
        let history = History::read(client, &deployment).await?;
        let replica_sets = list_replica_sets(client, &deployment).await?;
        let all_pods = list_pods(client, name).await?;
        limit_ready_replicas(&mut deployment, &all_pods);
        let pods = current_pods(&deployment, &replica_sets, &all_pods);
        let is_preview = history.trial().is_some_and(|trial| trial.replaces_source);
        let snapshot = Snapshot {
            service_failure: service::read_failure(client, &deployment, &ingress).await?,
            certificate_events: certificates::read_events(client, &ingress).await?,
            has_previous_release: history.previous().is_some() && !is_preview,
            ingress,
            ..Snapshot::new(cluster, deployment, pods, Timestamp::now())
        };
        let mut rollout = judged::report(&history, &snapshot);
        rollout.asleep = cluster.is_asleep();
        rollout.has_private_url = rollout.url.is_some() && crate::private_urls::is_private_app(client, name).await?;
        if rollout.outcome == Some(Outcome::Pending)
            && pause::is_paused(&snapshot.deployment)
            && let Some(app) = command::find_earlier(client, &snapshot.deployment).await?
        {
            let cancel = format!("app cancel {app} --cluster {}", crate::name_of(cluster));
            rollout.message =
                format!("waiting for the command of an earlier release of {app} (CLI: `{cancel}` stops it)");
        }
        // Reading a log would wake a suspended cluster.
        if let Some(pod) = &rollout.pod
            && rollout.outcome != Some(Outcome::Failed)
            && !cluster.is_asleep()
        {
            rollout.log = read_log(client, pod).await;
        }
        Ok(rollout)
    }

    fn new(phase: Phase, step: Step, message: impl Into<String>) -> Self {
        Self {
            phase,
            step,
            message: message.into(),
            url: None,
            has_private_url: false,
            pod: None,
            log: None,
            warnings: Vec::new(),
            deployed_at: None,
            previous_release: None,
            health_path: None,
            lacks_certificate: false,
            release: None,
            outcome: None,
            serving_release: None,
            was_interrupted: false,
            command: None,
            is_aborted: false,
            asleep: false,
        }
    }

    fn progressing(step: Step, message: impl Into<String>) -> Self {
        Self::new(Phase::Progressing, step, message)
    }

    fn failed(step: Step, message: impl Into<String>) -> Self {
        Self::new(Phase::Failed, step, message)
    }
}

#[cfg(test)]
mod tests;
