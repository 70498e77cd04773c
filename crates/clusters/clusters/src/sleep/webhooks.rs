//! Decides how long a wake waits for the admission webhooks that review new Pods.
//!
//! While the `WaitingForWebhooks` condition is true, the API server defers each Pod whose webhook does not respond. A
//! *backend* is the Service of such a webhook, with the Pods that it selects.

use super::blockers::{is_running, qualified_name};
use super::snapshot::{delay_of, ready_since};
use crate::{conditions, observe};
use api::Cluster;
use api::sleep::{WEBHOOKS_CONDITION, reviews_new_pods};
use controller_runtime::{BoxError, Client, Informers, ListOptions, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingWebhookConfiguration};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use scheduling::meta::{labels, namespace};
use scheduling::pods::{is_finished, is_terminating, node_of};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The time that controllers get to create Pods, and that a ready Pod gets to appear in its Service's endpoints.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// A backend whose container has restarted this often is not expected to start.
const CRASH_LOOP_RESTARTS: i32 = 3;
/// Limits the number of backends that the condition and the Events name.
const MAX_REPORTED_BACKENDS: usize = 10;

/// The state of a backend. The state of its best Pod, which is the greatest, determines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// It has no Pod that can become ready.
    Broken,
    WaitingForNode,
    Starting,
    ReadySince(Timestamp),
}

/// The result of one check of the wait.
#[derive(Default)]
pub(super) struct Progress {
    /// When to check again if nothing changes.
    pub(super) recheck_after: Option<Duration>,
    /// The backends for which the wake has just stopped waiting.
    pub(super) abandoned: Vec<Arc<Service>>,
}

/// Lists the backends of the cluster that `tenant` accesses. Services without a selector have no Pods, and are omitted.
pub(super) async fn backends(tenant: &Client, informers: &Informers) -> Result<Vec<Arc<Service>>, BoxError> {
    let options = ListOptions::default();
    let mut webhooks = Vec::new();
    for configuration in tenant.list_without_managed_fields::<MutatingWebhookConfiguration>("", &options).await? {
        for webhook in configuration.webhooks.into_iter().flatten() {
            webhooks.push((webhook.client_config.service, webhook.rules));
        }
    }
    for configuration in tenant.list_without_managed_fields::<ValidatingWebhookConfiguration>("", &options).await? {
        for webhook in configuration.webhooks.into_iter().flatten() {
            webhooks.push((webhook.client_config.service, webhook.rules));
        }
    }
    let names: BTreeSet<(String, String)> = webhooks
        .into_iter()
        .filter(|(_, rules)| reviews_new_pods(&serde_json::json!({"rules": rules})))
        .filter_map(|(service, _)| service.map(|service| (service.namespace, service.name)))
        .collect();
    let services = informers.of::<Service>();
    let get = |(namespace, name): &(String, String)| {
        services.store().get(&ObjectKey::new(tenant.cluster_name().clone(), namespace.as_str(), name.as_str()))
    };
    let has_selector = |service: &Arc<Service>| {
        service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty())
    };
    Ok(names.iter().filter_map(get).filter(has_selector).collect())
}

pub(super) fn selects(backend: &Service, pod: &Pod) -> bool {
    let mut selector = backend.spec.iter().flat_map(|spec| spec.selector.iter().flatten());
    namespace(&backend.metadata) == namespace(&pod.metadata)
        && selector.all(|(key, value)| labels(&pod.metadata).get(key) == Some(value))
}

pub(super) fn is_waiting(cluster: &Cluster) -> bool {
    waiting_since(cluster).is_some()
}

fn waiting_since(cluster: &Cluster) -> Option<Timestamp> {
    let mut conditions = cluster.status.conditions.iter();
    let condition = conditions.find(|condition| condition.type_ == WEBHOOKS_CONDITION && condition.status == "True")?;
    Some(condition.last_transition_time.0)
}

pub(super) fn has_condition(cluster: &Cluster) -> bool {
    cluster.status.conditions.iter().any(|condition| condition.type_ == WEBHOOKS_CONDITION)
}

/// Whether a Job should run, but has no Pod. A Job that still waits for the wake has not tried to create one.
pub(super) fn may_need_webhook(job: &Job, cluster: &Cluster) -> bool {
    let has_started = job.status.as_ref().is_some_and(|status| status.start_time.is_some());
    if !has_started && cluster.status.sleep.is_some() {
        return false;
    }
    is_running(job) && job.status.as_ref().and_then(|status| status.active).unwrap_or(0) == 0
}

pub(super) fn remove_condition(cluster: &mut Cluster) {
    cluster.status.conditions.retain(|condition| condition.type_ != WEBHOOKS_CONDITION);
}

/// The objects of a waking cluster.
pub(super) struct Wake<'a> {
    pub(super) backends: &'a [Arc<Service>],
    pub(super) pods: &'a [Arc<Pod>],
    pub(super) nodes: &'a [Arc<Node>],
    /// Whether a workload or a Job has no Pod that is starting, although it needs more.
    pub(super) lacks_pods: bool,
    pub(super) timeout: Duration,
    pub(super) now: Timestamp,
}

impl Wake<'_> {
    /// Begins, continues or ends the wait, and sets the condition of `cluster` accordingly.
    pub(super) fn update_condition(&self, cluster: &mut Cluster) -> Progress {
        let states: Vec<State> = self.backends.iter().map(|backend| self.state_of(backend, cluster)).collect();
        let ready_nodes = self.nodes.iter().filter(|node| observe::is_ready(node));
        let first_node = ready_nodes.filter_map(|node| Some(node.metadata.creation_timestamp.as_ref()?.0)).min();
        let time_left =
            time_left(&states, waiting_since(cluster).unwrap_or(self.now), first_node, self.timeout, self.now);
        let is_unready = |state: &State| !matches!(state, State::ReadySince(_));
        let all_are_ready = !states.iter().any(is_unready);
        let is_over = time_left.is_some_and(|time_left| time_left.is_zero());
        if states.is_empty() || (is_over && all_are_ready && !self.lacks_pods) {
            remove_condition(cluster);
            return Progress::default();
        }
        // A ready backend can fail its calls too.
        let suspects = self.backends.iter().zip(&states).filter(|(_, state)| all_are_ready || is_unready(state));
        let suspects: Vec<_> = suspects.map(|(backend, _)| backend.clone()).take(MAX_REPORTED_BACKENDS).collect();
        let names = suspects.iter().map(|backend| qualified_name(&backend.metadata)).collect::<Vec<_>>().join(", ");
        let conditions = &mut cluster.status.conditions;
        if is_over {
            let message = format!("the webhook of Service {names} does not respond, so its failurePolicy applies");
            conditions::set(conditions, WEBHOOKS_CONDITION, false, "WebhookUnavailable", &message);
            return Progress { recheck_after: None, abandoned: suspects };
        }
        let message = format!("Pods that the webhook of Service {names} reviews are created once it responds");
        conditions::set(conditions, WEBHOOKS_CONDITION, true, "Waking", &message);
        Progress { recheck_after: time_left, abandoned: Vec::new() }
    }

    fn state_of(&self, backend: &Service, cluster: &Cluster) -> State {
        let pods = self.pods.iter().filter(|pod| selects(backend, pod) && !is_finished(pod));
        pods.map(|pod| state_of_pod(pod, cluster)).max().unwrap_or(State::Broken)
    }
}

fn state_of_pod(pod: &Pod, cluster: &Cluster) -> State {
    // A StatefulSet creates the replacement of a Pod only when that Pod is gone.
    if is_terminating(pod) {
        return State::WaitingForNode;
    }
    if node_of(pod).is_empty() {
        let scaling = cluster.status.conditions.iter().find(|condition| condition.type_ == "Scaling");
        let may_never_fit = scaling.is_some_and(|scaling| matches!(&*scaling.reason, "PodTooLarge" | "Unschedulable"));
        // The reason may be about another Pod. The timeout runs for a starting Pod, but does not end early.
        return if may_never_fit { State::Starting } else { State::WaitingForNode };
    }
    if let Some(since) = ready_since(pod) {
        return State::ReadySince(since);
    }
    let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let is_crashing = containers.any(|container| container.restart_count >= CRASH_LOOP_RESTARTS);
    if is_crashing || delay_of(pod, cluster).is_permanent { State::Broken } else { State::Starting }
}

/// The rest of a wait that began at `began`. Returns `None` while a backend waits for the cluster's first node, because
/// the deferred Pods could not run either.
fn time_left(
    states: &[State],
    began: Timestamp,
    first_node: Option<Timestamp>,
    timeout: Duration,
    now: Timestamp,
) -> Option<Duration> {
    if first_node.is_none() && states.contains(&State::WaitingForNode) {
        return None;
    }
    let rest = |start: Timestamp, period: Duration| {
        period.saturating_sub(Duration::try_from(now.duration_since(start)).unwrap_or_default())
    };
    let until_timeout = rest(began.max(first_node.unwrap_or(began)), timeout);
    let can_progress = states.iter().any(|state| matches!(state, State::WaitingForNode | State::Starting));
    if can_progress || !states.contains(&State::Broken) {
        return Some(until_timeout);
    }
    let last_ready = match states.iter().max() {
        Some(State::ReadySince(since)) => began.max(*since),
        _ => began,
    };
    Some(until_timeout.min(rest(last_ready, SETTLE_TIME)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_job_needs_its_webhook_only_after_the_wake() {
        let job = Job { spec: Some(Default::default()), ..Job::default() };
        let mut cluster = Cluster::default();
        assert!(may_need_webhook(&job, &cluster));
        cluster.status.sleep = Some(Default::default());
        assert!(!may_need_webhook(&job, &cluster));
    }

    #[test]
    fn the_wait_is_bounded_from_the_first_node_and_ends_early_for_a_broken_backend() {
        use State::{Broken, ReadySince, Starting, WaitingForNode};
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        for (states, first_node, now, expected) in [
            (&[WaitingForNode][..], None, 1000, None),
            (&[Starting], None, 120, Some(0)),
            (&[Starting], Some(1000), 1020, Some(100)),
            (&[WaitingForNode], Some(-50), 120, Some(0)),
            (&[ReadySince(at(20))], Some(10), 30, Some(100)),
            (&[Broken], None, 1, Some(4)),
            (&[Broken, Starting], Some(10), 30, Some(100)),
            (&[Broken, ReadySince(at(29))], Some(10), 30, Some(4)),
            (&[Broken, ReadySince(at(9999))], Some(10), 130, Some(0)),
        ] {
            let time_left = time_left(states, at(0), first_node.map(at), Duration::from_secs(120), at(now));
            assert_eq!(time_left, expected.map(Duration::from_secs), "{states:?} at {now}");
        }
    }
}
