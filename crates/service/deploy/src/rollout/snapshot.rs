//! Derives the state of a rollout from an app's objects. It performs no I/O.

use super::pods::{awaited_apps, health_path, is_ready};
use super::{NO_INGRESS, Phase, PreviousRelease, Rollout, Step};
use crate::certificates::State;
use crate::hosts::{Address, explain_unserved};
use crate::objects::{self, deployed_at, find_container, has_claims, has_url, is_observed, main_port};
use crate::releases::pause;
use crate::{certificates, command, container_failure, elements, scaling_failure, short_names, text};
use api::Cluster;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// The Cluster's condition may describe an earlier Pod until the scaler has seen the new one.
pub(crate) const SCALER_DELAY: SignedDuration = SignedDuration::from_secs(5);
/// After this time, the state of a container that has not opened its port has a hint. It fails no release.
const PORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// The time for the Ingress controller to accept an Ingress.
const ROUTE_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
const MAX_WARNINGS: usize = 16;

/// The objects from which a [`Rollout`] follows.
pub(crate) struct Snapshot<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) deployment: Value,
    /// The Pods of the current release.
    pub(crate) pods: Vec<Value>,
    /// Null if there is none.
    pub(crate) ingress: Value,
    pub(super) service_failure: Option<&'static str>,
    pub(super) certificate_events: Vec<Value>,
    pub(super) has_previous_release: bool,
    pub(crate) now: Timestamp,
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
    pub(super) fn assess(&self) -> Rollout {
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

    pub(super) fn is_complete(&self) -> bool {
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
