//! Reports the progress of an app's newest release, or the cause of its failure.

mod judged;
mod service;

use crate::certificates::State;
use crate::hosts::{Address, explain_unserved};
use crate::objects::{
    self, CONTAINER, Kind, NAME_LABEL, PORT_NAME, deployed_at, find_container, has_claims, has_url, is_observed,
    main_port, template_deployed_at,
};
use crate::releases::{HASH_LABEL, History, list_replica_sets, pause};
use crate::{
    Error, NAMESPACE, Outcome, certificates, check_name, command, container_failure, elements, scaling_failure,
    short_names, text,
};
use api::Cluster;
use controller_runtime::{ApiKind, Client, ClientError, ListOptions, encode};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use node_api::apps::{START_AFTER_ANNOTATION, names};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The Cluster's condition may describe an earlier Pod until the scaler has seen the new one.
pub(crate) const SCALER_DELAY: SignedDuration = SignedDuration::from_secs(5);
/// After this time, the state of a container that has not opened its port has a hint. It fails no release.
const PORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// The time for the Ingress controller to accept an Ingress.
const ROUTE_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
const MAX_WARNINGS: usize = 16;
const LOG_LINES: usize = 20;
const MAX_LOG_BYTES: usize = 16 << 10;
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

/// The objects from which a [`Rollout`] follows.
pub(crate) struct Snapshot<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) deployment: Value,
    /// The Pods of the current release.
    pub(crate) pods: Vec<Value>,
    /// Null if there is none.
    pub(crate) ingress: Value,
    service_failure: Option<&'static str>,
    certificate_events: Vec<Value>,
    has_previous_release: bool,
    pub(crate) now: Timestamp,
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

/// Right after a fork or a restore, the status of a Deployment still counts Pods that the cluster does not have.
fn limit_ready_replicas(deployment: &mut Value, pods: &[Value]) {
    let ready_count = pods.iter().filter(|pod| is_active(pod) && is_ready(pod)).count() as u64;
    if deployment["status"]["readyReplicas"].as_u64() > Some(ready_count) {
        deployment["status"]["readyReplicas"] = ready_count.into();
    }
}

/// Lists the Pods of all releases of an app.
pub(crate) async fn list_pods(client: &Client, name: &str) -> Result<Vec<Value>, ClientError> {
    client.dynamic(ApiKind::of::<Pod>()).list(NAMESPACE, &ListOptions::labels(format!("{NAME_LABEL}={name}"))).await
}

/// Selects the Pods of the Deployment's template that are neither finished nor being deleted.
pub(crate) fn current_pods(deployment: &Value, replica_sets: &[Value], pods: &[Value]) -> Vec<Value> {
    // Until this is true, the newest ReplicaSet may be that of the previous revision.
    let has_new_pods = is_observed(deployment) && deployment["status"]["updatedReplicas"].as_u64() > Some(0);
    let Some(newest) = replica_sets.first() else { return Vec::new() };
    let is_current = |pod: &&Value| {
        has_new_pods
            && pod["metadata"]["labels"][HASH_LABEL] == newest["metadata"]["labels"][HASH_LABEL]
            && template_deployed_at(pod) == deployed_at(deployment)
            && is_active(pod)
    };
    pods.iter().filter(is_current).cloned().collect()
}

pub(crate) fn is_active(pod: &Value) -> bool {
    pod["metadata"]["deletionTimestamp"].is_null() && !matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

/// Returns a Pod's condition of this type, or null.
pub(crate) fn condition<'a>(pod: &'a Value, type_: &str) -> &'a Value {
    let mut conditions = elements(&pod["status"]["conditions"]).iter();
    conditions.find(|condition| condition["type"] == type_).unwrap_or(&Value::Null)
}

/// Whether a Pod gets traffic.
pub(crate) fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready")["status"] == "True"
}

/// Returns the end of the log of the current container, or else of the previous one.
pub(crate) async fn read_log(client: &Client, pod: &str) -> Option<String> {
    match read_container_log(client, pod, false).await {
        Some(log) => Some(log),
        None => read_container_log(client, pod, true).await,
    }
}

/// A container that has never started has no log.
pub(crate) async fn read_container_log(client: &Client, pod: &str, is_previous: bool) -> Option<String> {
    let path = format!("{}&tailLines={LOG_LINES}&limitBytes={MAX_LOG_BYTES}&previous={is_previous}", log_path(pod));
    client.get_text(&path).await.ok().filter(|log| !log.is_empty())
}

/// Asks the Pod's node whether it has restarted the app's container. Only then does it serve a previous log.
pub(crate) async fn has_previous_container(client: &Client, pod: &str) -> bool {
    let path = format!("{}&tailLines=1&limitBytes=1&previous=true", log_path(pod));
    client.get_text(&path).await.is_ok()
}

pub(crate) fn log_path(pod: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/pods/{}/log?container={CONTAINER}", encode(pod))
}

impl<'a> Snapshot<'a> {
    /// Returns a snapshot without the route.
    pub(crate) fn new(cluster: &'a Cluster, deployment: Value, pods: Vec<Value>, now: Timestamp) -> Self {
        Self {
            cluster,
            deployment,
            pods,
            ingress: Value::Null,
            service_failure: None,
            certificate_events: Vec::new(),
            has_previous_release: false,
            now,
        }
    }

    pub(crate) fn address(&self) -> Option<Address> {
        if !has_url(&self.deployment["spec"]["template"]) {
            return None;
        }
        let name = text(&self.deployment["metadata"]["name"]);
        let address = Address::of_app(self.cluster, name, &self.ingress);
        address.or_else(|| objects::address(self.cluster, name, &self.ingress))
    }

    /// Whether the user keeps the current release from starting.
    pub(crate) fn is_held(&self) -> bool {
        let spec = &self.deployment["spec"];
        if pause::is_paused(&self.deployment) || command::runs_once(&spec["template"]) {
            return false;
        }
        spec["replicas"] == 0 || (spec["paused"] == true && !self.is_complete())
    }

    /// Describes the current release as it is now.
    fn assess(&self) -> Rollout {
        let name = text(&self.deployment["metadata"]["name"]);
        let address = self.address();
        let template = &self.deployment["spec"]["template"];
        let mut rollout = match &address {
            _ if pause::is_paused(&self.deployment) => {
                let message = if command::has_command(template) {
                    "waiting for its dependencies and its command"
                } else {
                    "waiting for its dependencies"
                };
                Rollout::progressing(Step::Node, message)
            }
            _ if command::runs_once(template) => Rollout::new(Phase::Ready, Step::Done, "the command has completed"),
            _ if self.deployment["spec"]["replicas"] == 0 => {
                Rollout::failed(Step::Node, "the Deployment is scaled to 0; set its replicas to 1 or more")
            }
            _ if self.is_held() => Rollout::failed(
                Step::Node,
                "the Deployment is paused; remove its spec.paused (CLI: `kubectl rollout resume`)",
            ),
            _ if !self.is_complete() => Rollout { previous_release: self.previous_release(), ..self.assess_pods() },
            Some(address) => self.assess_route(address),
            None => Rollout::new(Phase::Ready, Step::Done, "the Pods are ready"),
        };
        let domains = crate::hosts::hosts_of(&self.ingress)
            .filter(|host| address.as_ref().is_none_or(|address| address.host != *host));
        let explain = |host| explain_unserved(self.cluster, host).or_else(|| self.certificate_warning(host));
        rollout.warnings = domains.filter_map(explain).take(MAX_WARNINGS).collect();
        if let Some(address) = &address
            && certificates::state(&self.certificate_events, &address.host, self.now) == State::Unknown
        {
            rollout.warnings.push(certificates::unknown_warning(&address.host));
        }
        if has_url(template) {
            rollout.warnings.extend(address.is_none().then(|| NO_INGRESS.to_owned()));
            rollout.url = Address::of_app(self.cluster, name, &self.ingress).map(|address| address.url);
        }
        rollout.deployed_at = Some(deployed_at(&self.deployment).to_owned());
        rollout.health_path = health_path(&self.deployment["spec"]["template"]).map(str::to_owned);
        rollout
    }

    fn certificate_warning(&self, host: &str) -> Option<String> {
        match certificates::state(&self.certificate_events, host, self.now) {
            State::Failed(message) => Some(message.to_owned()),
            State::Unknown => Some(certificates::unknown_warning(host)),
            State::Ordered(_) | State::Available => None,
        }
    }

    fn previous_release(&self) -> Option<PreviousRelease> {
        if !self.has_previous_release {
            return None;
        }
        let ready_new_pods = self.pods.iter().filter(|pod| is_ready(pod)).count() as u64;
        let spec = &self.deployment["spec"];
        // With this strategy, the status may still count a new Pod that has just crashed.
        if spec["strategy"]["type"] == "Recreate" && has_claims(&spec["template"]["spec"]) {
            Some(PreviousRelease::Stopped)
        } else if self.deployment["status"]["readyReplicas"].as_u64().unwrap_or(0) > ready_new_pods {
            Some(PreviousRelease::Serving)
        } else {
            Some(PreviousRelease::NotReady)
        }
    }

    fn is_complete(&self) -> bool {
        let desired = self.deployment["spec"]["replicas"].as_u64().unwrap_or(1);
        let is_desired = |field: &str| self.deployment["status"][field].as_u64().unwrap_or(0) == desired;
        is_observed(&self.deployment) && ["replicas", "updatedReplicas", "readyReplicas"].into_iter().all(is_desired)
    }

    fn assess_route(&self, address: &Address) -> Rollout {
        let host = &address.host;
        if Address::of_app(self.cluster, text(&self.deployment["metadata"]["name"]), &self.ingress).is_none() {
            return match short_names::refusal(self.cluster, host) {
                Some(cause) => Rollout::failed(Step::Route, cause),
                None if self.cluster.short_hosts().any(|held| held == host) => {
                    Rollout::failed(Step::Route, format!("the Ingress has no rule for {host}; deploy again"))
                }
                None => Rollout::progressing(Step::Route, format!("waiting until the cluster has {host}")),
            };
        }
        if let Some(cause) = self.service_failure {
            return Rollout::failed(Step::Route, cause);
        }
        match certificates::state(&self.certificate_events, host, self.now) {
            State::Failed(message) => {
                return Rollout { lacks_certificate: true, ..Rollout::failed(Step::Route, message) };
            }
            State::Ordered(message) => return Rollout::progressing(Step::Route, message),
            // A restarted controller adds no Event for a host that now has a certificate, so `Unknown` only warns.
            State::Available | State::Unknown => {}
        }
        if !elements(&self.ingress["status"]["loadBalancer"]["ingress"]).is_empty() {
            return Rollout::new(Phase::Ready, Step::Done, "the Pods are ready, and the Ingress is served");
        }
        if self.ingress.is_null() {
            return Rollout::failed(Step::Route, "the Ingress was deleted; deploy again");
        }
        if self.is_older_than(&self.ingress["metadata"]["creationTimestamp"], ROUTE_TIMEOUT) {
            return Rollout::failed(Step::Route, "the Ingress is not served; its Events give the reason");
        }
        Rollout::progressing(Step::Route, "waiting until the Ingress is served")
    }

    /// Reports a failure if there is one, and otherwise the Pod that is furthest behind.
    pub(crate) fn assess_pods(&self) -> Rollout {
        let conditions = elements(&self.deployment["status"]["conditions"]);
        if is_observed(&self.deployment)
            && let Some(failure) = conditions.iter().find(|condition| condition["type"] == "ReplicaFailure")
        {
            return Rollout::failed(Step::Node, format!("cannot create a Pod: {}", text(&failure["message"])));
        }
        let states = self.pods.iter().map(|pod| self.assess_pod(pod));
        states.min_by_key(|state| (state.phase != Phase::Failed, state.step)).unwrap_or_else(|| {
            let is_stopping = self.deployment["spec"]["strategy"]["type"] == "Recreate" && self.has_previous_release;
            Rollout::progressing(Step::Node, if is_stopping { "stopping the old Pods" } else { "creating the Pods" })
        })
    }

    fn assess_pod(&self, pod: &Value) -> Rollout {
        let failed = |step, message: String| Rollout {
            pod: Some(text(&pod["metadata"]["name"]).to_owned()),
            ..Rollout::failed(step, message)
        };
        if text(&pod["spec"]["nodeName"]).is_empty() {
            return self.assess_unscheduled(pod);
        }
        if let Some(failure) = container_failure(pod) {
            return failed(Step::Image, failure.message);
        }
        let container = find_container(&pod["status"]["containerStatuses"]);
        let running = &container["state"]["running"];
        let spec = find_container(&pod["spec"]["containers"]);
        let port = main_port(spec).unwrap_or_default();
        let waits_for_port = spec["startupProbe"].is_object() && container["started"] != true;
        let health_check = health_path(pod).map(|path| format!(" and serves {path}")).unwrap_or_default();
        if container["ready"] == true {
            Rollout::progressing(Step::Route, "moving the traffic to the new Pods")
        } else if running.is_null() && !awaited_apps(pod).is_empty() {
            Rollout::progressing(Step::Image, format!("waiting for the image{}", awaited_apps(pod)))
        } else if running.is_null() {
            Rollout::progressing(Step::Image, "pulling the image and starting the container")
        } else if spec["readinessProbe"]["exec"].is_object() && !waits_for_port {
            Rollout::progressing(Step::Port, "waiting until the health check succeeds")
        } else if self.is_older_than(&running["startedAt"], PORT_TIMEOUT) {
            let message = format!(
                "the container is not ready after {} s; check that it listens on 0.0.0.0:{port}{health_check}, or \
                 change the port",
                PORT_TIMEOUT.as_secs()
            );
            failed(Step::Port, message)
        } else {
            Rollout::progressing(
                Step::Port,
                format!("waiting until the container listens on port {port}{health_check}"),
            )
        }
    }

    fn assess_unscheduled(&self, pod: &Value) -> Rollout {
        match scaling_failure(self.cluster).filter(|failure| failure.blocks_pod(text(&pod["metadata"]["name"]))) {
            Some(failure) if self.is_older_than(&pod["metadata"]["creationTimestamp"], SCALER_DELAY) => {
                Rollout::failed(Step::Node, failure.message)
            }
            _ if self.cluster.is_asleep() => Rollout::progressing(Step::Node, "the cluster is asleep"),
            _ => Rollout::progressing(Step::Node, "waiting for a node"),
        }
    }

    fn is_older_than(&self, time: &Value, age: SignedDuration) -> bool {
        text(time).parse().is_ok_and(|time: Timestamp| self.now.duration_since(time) > age)
    }
}

/// Names the apps without which a Pod does not start, as the end of a sentence.
pub(crate) fn awaited_apps(pod: &Value) -> String {
    let apps: Vec<&str> = names(objects::annotation(pod, START_AFTER_ANNOTATION)).collect();
    if apps.is_empty() { String::new() } else { format!(", and for {:.512}", apps.join(", ")) }
}

/// Returns the path of the HTTP readiness probe of a Pod or a Pod template.
pub(crate) fn health_path(pod: &Value) -> Option<&str> {
    let probe = &find_container(&pod["spec"]["containers"])["readinessProbe"]["httpGet"];
    if probe["port"] == PORT_NAME { probe["path"].as_str() } else { None }
}

#[cfg(test)]
mod tests;
