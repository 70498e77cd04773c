//! The HorizontalPodAutoscaler controller: adjusts a target's replicas based on metrics.

mod behavior;
mod decide;
mod proposal;
mod source;
mod target;
mod usage;

use crate::context::Context;
use crate::event::PlannedEvent;
use crate::meta::{keys_in_cluster, labels, name};
use crate::pod_control::write_status;
use apimachinery::selector::LabelSelector;
use async_trait::async_trait;
use behavior::History;
use controller_runtime::{
    Action, ApiResource, BoxError, Change, Client, ClientOptions, Controller, ControllerOptions, EventRecorder,
    ObjectKey, QueueOptions, Reconciler, Store,
};
use decide::{ABLE_TO_SCALE, Observation, decide, needs_metrics, record_rescale, set_condition};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus};
use k8s_openapi::api::core::v1::{Node, Pod, ReplicationController};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use parking_lot::{Mutex, MutexGuard};
use runtime::{Shrink, TaskSet};
use scheduling::taints::is_suspended;
use source::{MetricsClient, Readings, serves_metrics};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use target::{Scale, ScaleClient, TargetError};

/// The index of autoscalers by their target, `namespace/kind/name`.
const BY_TARGET: &str = "autoscaler.target";
/// Reconciles mostly wait for metrics APIs, so this controller needs more workers than the others.
const MIN_WORKERS: usize = 32;
const MAX_WORKERS_PER_CLUSTER: usize = 2;
/// Longer than the metrics timeout, which leaves time to report that failure in the status.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(15);
/// Large enough for the metrics of thousands of Pods.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Each metric holds a sample per Pod, and may cost a request.
const MAX_METRICS: usize = 100;
/// Target kinds whose changes trigger a reconcile.
const WATCHED_KINDS: [&str; 4] = ["Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"];

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let autoscalers = context.informers.of::<HorizontalPodAutoscaler>();
    autoscalers.store().add_index(BY_TARGET, |autoscaler| {
        let namespace = autoscaler.metadata.namespace.as_deref().unwrap_or_default();
        let target = &autoscaler.spec.scale_target_ref;
        vec![format!("{namespace}/{}/{}", target.kind, target.name)]
    });
    let api_services = context.informers.of::<APIService>();
    let options = context.options.controller;
    let controller_options = ControllerOptions {
        workers: options.workers.max(MIN_WORKERS),
        timeout: options.timeout.min(RECONCILE_TIMEOUT),
        grace: Duration::ZERO,
        queue: QueueOptions { per_cluster: MAX_WORKERS_PER_CLUSTER, ..options.queue },
    };
    // A tenant may run the metrics server, so its responses are untrusted.
    let client_options = ClientOptions { max_response_bytes: MAX_RESPONSE_BYTES, ..*context.client.options() };
    let reconciler = AutoscalerReconciler {
        client: context.client.with_limits(client_options),
        autoscalers: autoscalers.store().clone(),
        pods: context.informers.of::<Pod>().store().clone(),
        nodes: context.informers.of::<Node>().store().clone(),
        recorder: context.recorder("horizontal-pod-autoscaler", tasks),
        scale_client: ScaleClient { definitions: context.options.definitions.clone() },
        sync_period: context.options.autoscale_every,
        states: Mutex::default(),
        api_services: api_services.store().clone(),
    };
    let store = autoscalers.store();
    let informers = &context.informers;
    Controller::new("autoscalers", controller_options)
        .ignoring_own_writes()
        .expand_wildcards(store)
        .watch(&autoscalers, |change| {
            let spec =
                |object: &Option<Arc<HorizontalPodAutoscaler>>| object.as_ref().map(|object| object.spec.clone());
            if spec(&change.before) == spec(&change.after) { Vec::new() } else { vec![change.key.clone()] }
        })
        .watch(&informers.of(), on_target_change(store, |object: &Deployment| object.spec.as_ref()?.replicas))
        .watch(&informers.of(), on_target_change(store, |object: &ReplicaSet| object.spec.as_ref()?.replicas))
        .watch(&informers.of(), on_target_change(store, |object: &StatefulSet| object.spec.as_ref()?.replicas))
        .watch(
            &informers.of(),
            on_target_change(store, |object: &ReplicationController| object.spec.as_ref()?.replicas),
        )
        .watch(&api_services, enqueue_cluster_if(store, changes_metrics_api))
        .watch(&informers.of::<Node>(), enqueue_cluster_if(store, starts_node))
        .require(&informers.of::<Pod>())
        .spawn(tasks, Arc::new(reconciler));
}

/// Maps a change in a target's existence or `spec.replicas` to its autoscalers.
fn on_target_change<K: ApiResource>(
    autoscalers: &Store<HorizontalPodAutoscaler>,
    replicas: fn(&K) -> Option<i32>,
) -> impl Fn(&Change<K>) -> Vec<ObjectKey> + use<K> {
    let autoscalers = autoscalers.clone();
    move |change| {
        let desired = |object: &Option<Arc<K>>| object.as_ref().map(|object| replicas(object));
        if desired(&change.before) == desired(&change.after) {
            return Vec::new();
        }
        let key = &change.key;
        let target = format!("{}/{}/{}", key.namespace, K::KIND, key.name);
        autoscalers.indexed(BY_TARGET, &key.cluster, &target).into_iter().map(|(key, _)| key).collect()
    }
}

/// Maps a relevant change to all autoscalers of the cluster.
fn enqueue_cluster_if<K: ApiResource>(
    autoscalers: &Store<HorizontalPodAutoscaler>,
    is_relevant: fn(&Change<K>) -> bool,
) -> impl Fn(&Change<K>) -> Vec<ObjectKey> + use<K> {
    let autoscalers = autoscalers.clone();
    move |change| {
        if !is_relevant(change) {
            return Vec::new();
        }
        keys_in_cluster(&autoscalers, &change.key.cluster)
    }
}

/// Whether a node has joined, or is no longer suspended.
fn starts_node(change: &Change<Node>) -> bool {
    let is_still_suspended = change.after.as_deref().is_some_and(is_suspended);
    change.before.as_deref().is_none_or(|before| is_suspended(before) && !is_still_suspended)
}

fn changes_metrics_api(change: &Change<APIService>) -> bool {
    let spec = |object: &Option<Arc<APIService>>| object.as_ref().map(|object| object.spec.clone());
    change.before.iter().chain(&change.after).any(|service| serves_metrics(service))
        && spec(&change.before) != spec(&change.after)
}

/// The in-memory state of an autoscaler.
#[derive(Default)]
struct AutoscalerState {
    history: History,
    /// The Pod selector of its target.
    selector: Option<Arc<LabelSelector>>,
}

struct AutoscalerReconciler {
    client: Client,
    autoscalers: Store<HorizontalPodAutoscaler>,
    pods: Store<Pod>,
    nodes: Store<Node>,
    recorder: EventRecorder,
    scale_client: ScaleClient,
    /// How often metrics are read.
    sync_period: Duration,
    /// The state of each autoscaler whose target has Pods.
    states: Mutex<HashMap<ObjectKey, AutoscalerState>>,
    api_services: Store<APIService>,
}

#[async_trait]
impl Reconciler for AutoscalerReconciler {
    fn forget(&self, key: &ObjectKey) {
        self.states().remove(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(autoscaler) = self.autoscalers.get(key) else {
            let mut states = self.states();
            states.remove(key);
            states.shrink_if_sparse();
            return Ok(Action::Done);
        };
        // Frozen Pods have no metrics. The resume triggers a reconcile.
        if self.nodes.in_cluster(&key.cluster).iter().any(|node| is_suspended(node)) {
            return Ok(Action::Done);
        }
        let spec = &autoscaler.spec;
        let client = self.client.cluster(key.cluster.clone());
        let target = &spec.scale_target_ref;
        // Targets of other kinds must be polled.
        let (mut action, is_watched_kind) = (Action::Done, WATCHED_KINDS.contains(&target.kind.as_str()));
        if !is_watched_kind {
            action = Action::After(self.sync_period);
        }
        let now = Timestamp::now();
        if spec.metrics.as_ref().is_some_and(|metrics| metrics.len() > MAX_METRICS) {
            let mut status = autoscaler.status.clone().unwrap_or_default();
            let message = format!("the HPA has more than {MAX_METRICS} metrics; remove some from spec.metrics");
            set_condition(&mut status, "ScalingActive", false, ("TooManyMetrics", message), now);
            self.write_status_and_events(&client, key, &autoscaler, status, Vec::new()).await?;
            return Ok(Action::Done);
        }
        let scale = match self.scale_client.get_scale(&client, &key.namespace, target).await {
            Ok(scale) => scale,
            Err(TargetError::Client(error)) if error.api().is_none_or(|error| error.code >= 500) => {
                return Err(error.into());
            }
            Err(error) => {
                let mut status = autoscaler.status.clone().unwrap_or_default();
                let message = format!("the HPA controller was unable to get the target's current scale: {error}");
                set_condition(&mut status, ABLE_TO_SCALE, false, ("FailedGetScale", message), now);
                let event = PlannedEvent::warning("FailedGetScale", error.to_string());
                self.write_status_and_events(&client, key, &autoscaler, status, vec![event]).await?;
                return Ok(action);
            }
        };
        let mut pods = Vec::new();
        let mut readings = Readings::default();
        if needs_metrics(spec, &scale.replica_counts) {
            pods = match self.target_pods(key, &scale) {
                Ok(pods) => pods,
                Err((reason, event)) => {
                    let mut status = autoscaler.status.clone().unwrap_or_default();
                    let message = match event.reason {
                        "SelectorRequired" => "the HPA target's scale is missing a selector".to_owned(),
                        _ => event.message.clone(),
                    };
                    set_condition(&mut status, "ScalingActive", false, (reason, message), now);
                    self.write_status_and_events(&client, key, &autoscaler, status, vec![event]).await?;
                    return Ok(action);
                }
            };
            let metrics_client = MetricsClient {
                client: &client,
                api_services: &self.api_services,
                scale_client: &self.scale_client,
                cluster_has_nodes: !self.nodes.in_cluster(&key.cluster).is_empty(),
                namespace: &key.namespace,
                selector: &scale.selector,
            };
            readings = metrics_client.read(spec.metrics.as_deref().unwrap_or_default()).await;
        }
        // Poll only while metrics can be expected. A new metrics API or node triggers a reconcile through its watch.
        if readings.api_is_served {
            action = Action::After(self.sync_period);
        }
        let observed = Observation { pods: &pods, readings: &readings.values };
        // All clusters share the lock, so it is not held during the decision.
        let mut history = std::mem::take(&mut self.states().entry(key.clone()).or_default().history);
        let mut decision = decide(&autoscaler, spec, &scale.replica_counts, &observed, &mut history, now);
        self.states().entry(key.clone()).or_default().history = history;
        if let Some((replicas, cause)) = decision.rescale {
            match self.scale_client.rescale(&client, &key.namespace, &target.name, &scale, replicas).await {
                Ok(()) => {
                    record_rescale(&mut decision.status, replicas, now);
                    let message = format!("New size: {replicas}; reason: {cause}");
                    decision.events.push(PlannedEvent::normal("SuccessfulRescale", message));
                    let mut states = self.states();
                    let replica_delta = replicas.saturating_sub(scale.replica_counts.desired);
                    states.entry(key.clone()).or_default().history.record_scale(replica_delta, now);
                }
                // The target has changed. Retry with its new scale.
                Err(error) if error.is_conflict() => return Err(error.into()),
                Err(error) => {
                    let message = format!("the HPA controller was unable to update the target scale: {error}");
                    set_condition(&mut decision.status, ABLE_TO_SCALE, false, ("FailedUpdateScale", message), now);
                    let message = format!("New size: {replicas}; reason: {cause}; error: {error}");
                    decision.events.push(PlannedEvent::warning("FailedRescale", message));
                    self.write_status_and_events(&client, key, &autoscaler, decision.status, decision.events).await?;
                    return Err(error.into());
                }
            }
        }
        self.write_status_and_events(&client, key, &autoscaler, decision.status, decision.events).await?;
        Ok(action)
    }
}

impl AutoscalerReconciler {
    fn states(&self) -> MutexGuard<'_, HashMap<ObjectKey, AutoscalerState>> {
        self.states.lock()
    }

    /// Lists the target's Pods. Returns a condition reason and an event if the selector is invalid or overlaps with
    /// that of another autoscaler.
    fn target_pods(&self, key: &ObjectKey, scale: &Scale) -> Result<Vec<Arc<Pod>>, (&'static str, PlannedEvent)> {
        if scale.selector.is_empty() {
            return Err(("InvalidSelector", PlannedEvent::warning("SelectorRequired", "selector is required")));
        }
        let selector = LabelSelector::parse(&scale.selector).map_err(|error| {
            let cause = format!("couldn't convert selector into a corresponding internal selector object: {error}");
            ("InvalidSelector", PlannedEvent::warning("InvalidSelector", cause))
        })?;
        let mut pods = self.pods.in_namespace(&key.cluster, &key.namespace);
        pods.retain(|pod| selector.matches(labels(&pod.metadata)));
        self.states().entry(key.clone()).or_default().selector = Some(Arc::new(selector));
        for other in self.autoscalers.in_namespace(&key.cluster, &key.namespace) {
            let other_key = key.sibling(name(&other.metadata));
            let other_selector =
                self.states().get(&other_key).filter(|_| other_key != *key).and_then(|state| state.selector.clone());
            if other_selector
                .is_some_and(|other_selector| pods.iter().any(|pod| other_selector.matches(labels(&pod.metadata))))
            {
                let autoscaler_names =
                    format!("{}/{} {}/{}", key.namespace, key.name, other_key.namespace, other_key.name);
                let selector = &scale.selector;
                let cause = format!(
                    "pods by selector {selector} are controlled by more than one HPA (e.g. [{autoscaler_names}])"
                );
                return Err(("AmbiguousSelector", PlannedEvent::warning("AmbiguousSelector", cause)));
            }
        }
        Ok(pods)
    }

    async fn write_status_and_events(
        &self,
        client: &Client,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
        status: HorizontalPodAutoscalerStatus,
        events: Vec<PlannedEvent>,
    ) -> Result<(), BoxError> {
        for event in events {
            event.record(&self.recorder, &key.cluster, autoscaler);
        }
        if autoscaler.status.as_ref() != Some(&status) {
            let updated = HorizontalPodAutoscaler { status: Some(status), ..autoscaler.clone() };
            write_status(client, &self.autoscalers, &updated).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
