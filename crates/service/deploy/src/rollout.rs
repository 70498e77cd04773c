//! Reports the progress of a Deployment's newest revision, or the cause of its failure.

use crate::hosts::{Address, explain_unserved};
use crate::objects::{CONTAINER, Kind, NAME_LABEL, http_port};
use crate::{Error, NAMESPACE, check_name, container_failure, elements, scaling_failure, text};
use api::Cluster;
use controller_runtime::{Client, ClientError, encode};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";
const HASH_LABEL: &str = "pod-template-hash";
/// The Cluster's condition may describe an earlier Pod until the scaler has seen the new one.
const SCALER_DELAY: SignedDuration = SignedDuration::from_secs(5);
/// The time for a running container to open its port.
const PORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// The time for the Ingress controller to accept an Ingress.
const ROUTE_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
const MAX_LISTED_OBJECTS: usize = 100;
const MAX_WARNINGS: usize = 16;
const LOG_LINES: usize = 20;
const MAX_LOG_BYTES: usize = 16 << 10;
/// The warning for a deployment that has no URL.
pub const NO_INGRESS: &str = "the server serves no Ingresses, so there is no URL; start it with --ingress-listen";

/// The outcome of a rollout so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Phase {
    /// The new Pods are starting.
    Progressing,
    /// All Pods are new and ready, and the Ingress is served.
    Ready,
    /// The rollout is unlikely to finish without a change. The cluster keeps trying.
    Failed,
}

/// The steps of a rollout, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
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

/// The state of a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rollout {
    /// The outcome so far.
    pub phase: Phase,
    /// The step that is in progress or has failed.
    pub step: Step,
    /// A description of the step, or the cause of the failure.
    pub message: String,
    /// The URL in the cluster's subdomain, if the server serves Ingresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The Pod that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// The end of that Pod's log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The reasons that a host name is not served.
    pub warnings: Vec<String>,
}

/// The objects from which a [`Rollout`] follows.
struct Snapshot<'a> {
    cluster: &'a Cluster,
    deployment: Value,
    /// The Pods of the newest revision.
    pods: Vec<Value>,
    /// Null if there is none.
    ingress: Value,
    now: Timestamp,
}

impl Rollout {
    /// Reads the rollout of the Deployment `name` in `cluster`, to which `client` must be connected.
    pub async fn read(client: &Client, cluster: &Cluster, name: &str) -> Result<Self, Error> {
        check_name(name)?;
        let (deployments, ingresses) =
            (client.dynamic(Kind::Deployment.api_kind()), client.dynamic(Kind::Ingress.api_kind()));
        let (deployment, ingress) = tokio::try_join!(deployments.get(NAMESPACE, name), ingresses.get(NAMESPACE, name))?;
        let deployment = deployment.ok_or_else(|| Error::NotFound(name.to_owned()))?;
        let pods = if has_new_pods(&deployment) { read_new_pods(client, name).await? } else { Vec::new() };
        let snapshot =
            Snapshot { cluster, deployment, pods, ingress: ingress.unwrap_or_default(), now: Timestamp::now() };
        let mut rollout = snapshot.assess();
        // Reading a log would wake a suspended cluster.
        if let Some(pod) = rollout.pod.as_ref().filter(|_| !cluster.is_asleep()) {
            rollout.log = read_log(client, pod).await;
        }
        Ok(rollout)
    }

    fn new(phase: Phase, step: Step, message: impl Into<String>) -> Self {
        Self { phase, step, message: message.into(), url: None, pod: None, log: None, warnings: Vec::new() }
    }

    fn progressing(step: Step, message: impl Into<String>) -> Self {
        Self::new(Phase::Progressing, step, message)
    }

    fn failed(step: Step, message: impl Into<String>) -> Self {
        Self::new(Phase::Failed, step, message)
    }
}

fn is_observed(deployment: &Value) -> bool {
    deployment["status"]["observedGeneration"].as_i64() >= deployment["metadata"]["generation"].as_i64()
}

/// Until this is true, the newest ReplicaSet may be that of the previous revision.
fn has_new_pods(deployment: &Value) -> bool {
    is_observed(deployment) && deployment["status"]["updatedReplicas"].as_u64() > Some(0)
}

async fn read_new_pods(client: &Client, name: &str) -> Result<Vec<Value>, ClientError> {
    let list = |prefix: &str, plural: &str, selector: &str| {
        format!(
            "{prefix}/namespaces/{NAMESPACE}/{plural}?limit={MAX_LISTED_OBJECTS}&labelSelector={}",
            encode(selector)
        )
    };
    let selector = format!("{NAME_LABEL}={name}");
    let sets: Value = client.get_json(&list("/apis/apps/v1", "replicasets", &selector)).await?;
    let revision = |set: &&Value| text(&set["metadata"]["annotations"][REVISION_ANNOTATION]).parse::<u64>().ok();
    let owned = elements(&sets["items"]).iter().filter(|set| set["metadata"]["ownerReferences"][0]["name"] == name);
    let Some(newest) = owned.max_by_key(revision) else { return Ok(Vec::new()) };
    let selector = format!("{selector},{HASH_LABEL}={}", text(&newest["metadata"]["labels"][HASH_LABEL]));
    let pods: Value = client.get_json(&list("/api/v1", "pods", &selector)).await?;
    Ok(elements(&pods["items"]).to_vec())
}

/// Returns the end of the log of the current container, or else of the previous one.
async fn read_log(client: &Client, pod: &str) -> Option<String> {
    let path = format!(
        "/api/v1/namespaces/{NAMESPACE}/pods/{}/log?container={CONTAINER}&tailLines={LOG_LINES}&limitBytes={MAX_LOG_BYTES}",
        encode(pod)
    );
    for is_previous in [false, true] {
        match client.get_text(&format!("{path}&previous={is_previous}")).await {
            Ok(log) if !log.is_empty() => return Some(log),
            // A container that has never started has no log.
            _ => {}
        }
    }
    None
}

impl Snapshot<'_> {
    fn assess(&self) -> Rollout {
        let address = Address::of(self.cluster, text(&self.deployment["metadata"]["name"]));
        let mut rollout = match &address {
            _ if self.deployment["spec"]["replicas"] == 0 => {
                Rollout::failed(Step::Node, "the Deployment is scaled to 0; set its replicas to 1 or more")
            }
            _ if !self.is_complete() => self.assess_pods(),
            Some(_) => self.assess_route(),
            None => Rollout::new(Phase::Ready, Step::Done, "the Pods are ready"),
        };
        let hosts = elements(&self.ingress["spec"]["rules"]).iter().filter_map(|rule| rule["host"].as_str());
        rollout.warnings = hosts.filter_map(|host| explain_unserved(self.cluster, host)).take(MAX_WARNINGS).collect();
        rollout.warnings.extend(address.is_none().then(|| NO_INGRESS.to_owned()));
        rollout.url = address.map(|address| address.url);
        rollout
    }

    fn is_complete(&self) -> bool {
        let desired = self.deployment["spec"]["replicas"].as_u64().unwrap_or(1);
        let is_desired = |field: &str| self.deployment["status"][field].as_u64().unwrap_or(0) == desired;
        is_observed(&self.deployment)
            && ["replicas", "updatedReplicas", "availableReplicas"].into_iter().all(is_desired)
    }

    fn assess_route(&self) -> Rollout {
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
    fn assess_pods(&self) -> Rollout {
        if self.deployment["spec"]["paused"] == true {
            return Rollout::failed(Step::Node, "the Deployment is paused; run `kubectl rollout resume`");
        }
        let conditions = elements(&self.deployment["status"]["conditions"]);
        if is_observed(&self.deployment)
            && let Some(failure) = conditions.iter().find(|condition| condition["type"] == "ReplicaFailure")
        {
            return Rollout::failed(Step::Node, format!("cannot create a Pod: {}", text(&failure["message"])));
        }
        let is_active =
            |pod: &&Value| pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["phase"] != "Failed";
        let states = self.pods.iter().filter(is_active).map(|pod| self.assess_pod(pod));
        states.min_by_key(|state| (state.phase != Phase::Failed, state.step)).unwrap_or_else(|| {
            let is_stopping = self.deployment["spec"]["strategy"]["type"] == "Recreate"
                && self.deployment["metadata"]["generation"].as_u64() > Some(1);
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
        let port = http_port(find_container(&pod["spec"]["containers"])).unwrap_or_default();
        if container["ready"] == true {
            Rollout::progressing(Step::Route, "moving the traffic to the new Pods")
        } else if running.is_null() {
            Rollout::progressing(Step::Image, "pulling the image and starting the container")
        } else if self.is_older_than(&running["startedAt"], PORT_TIMEOUT) {
            let message = format!(
                "the container is not ready after {} s; check that it listens on 0.0.0.0:{port}, or change the port",
                PORT_TIMEOUT.as_secs()
            );
            failed(Step::Port, message)
        } else {
            Rollout::progressing(Step::Port, format!("waiting until the container listens on port {port}"))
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

fn find_container(list: &Value) -> &Value {
    elements(list).iter().find(|container| container["name"] == CONTAINER).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests;
