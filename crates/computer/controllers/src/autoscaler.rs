//! HorizontalPodAutoscalers: follow metrics with the number of replicas.

mod behavior;
mod decide;
mod proposal;
mod source;
mod target;
mod usage;

use crate::context::Context;
use crate::meta::{labels, name};
use crate::notice::Notice;
use crate::pod_control::write_status;
use apimachinery::selector::LabelSelector;
use async_trait::async_trait;
use behavior::History;
use controller_runtime::{
    Action, ApiResource, BoxError, Change, Client, ClientOptions, Controller, ControllerOptions, EventRecorder,
    ObjectKey, QueueOptions, Reconciler, Store,
};
use decide::{ABLE, Observation, asks_metrics, decide, rescaled, set};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus};
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use runtime::{Shrink, TaskSet};
use source::{Readings, Source, brings_metrics};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use target::{Scale, TargetError, Targets};

/// The index of autoscalers by their target, `namespace/kind/name`.
const BY_TARGET: &str = "autoscaler.target";
/// Autoscalers that are looked at at once. Most of the time they wait for somebody's metrics.
const AT_ONCE: usize = 32;
/// Those of one cluster.
const PER_CLUSTER: usize = 2;
/// How long one look may take. Reading metrics ends by itself before that, so that there is time to tell of it.
const LONGEST: Duration = Duration::from_secs(15);
/// Largest answer that is read, bytes: of metrics, what thousands of Pods need.
const MAX_ANSWER: usize = 4 << 20;
/// The kinds whose changes bring their autoscalers back.
const WATCHED: [&str; 4] = ["Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"];

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let autoscalers = context.informers.of::<HorizontalPodAutoscaler>();
    autoscalers.store().add_index(BY_TARGET, |autoscaler| {
        let namespace = autoscaler.metadata.namespace.as_deref().unwrap_or_default();
        let target = &autoscaler.spec.scale_target_ref;
        vec![format!("{namespace}/{}/{}", target.kind, target.name)]
    });
    let services = context.informers.of::<APIService>();
    let options = context.options.controller;
    let limits = ControllerOptions {
        workers: options.workers.max(AT_ONCE),
        timeout: options.timeout.min(LONGEST),
        grace: Duration::ZERO,
        queue: QueueOptions { per_cluster: PER_CLUSTER, ..options.queue },
    };
    // Who answers may belong to the cluster, and answer anything.
    let answers = ClientOptions { max_response_bytes: MAX_ANSWER, ..*context.client.options() };
    let reconciler = Autoscalers {
        client: context.client.limited(answers),
        autoscalers: autoscalers.store().clone(),
        pods: context.informers.of::<Pod>().store().clone(),
        recorder: context.recorder("horizontal-pod-autoscaler", tasks),
        targets: Targets { definitions: context.options.definitions.clone() },
        every: context.options.autoscale_every,
        memories: Mutex::default(),
        services: services.store().clone(),
    };
    let known = autoscalers.store();
    let informers = &context.informers;
    Controller::new("autoscalers", limits)
        .watch(&autoscalers, |change| {
            let spec = |side: &Option<Arc<HorizontalPodAutoscaler>>| side.as_ref().map(|side| side.spec.clone());
            if spec(&change.before) == spec(&change.after) { Vec::new() } else { vec![change.key.clone()] }
        })
        .watch(&informers.of(), scalers(known, |of: &Deployment| of.spec.as_ref()?.replicas))
        .watch(&informers.of(), scalers(known, |of: &ReplicaSet| of.spec.as_ref()?.replicas))
        .watch(&informers.of(), scalers(known, |of: &StatefulSet| of.spec.as_ref()?.replicas))
        .watch(&informers.of(), scalers(known, |of: &ReplicationController| of.spec.as_ref()?.replicas))
        .watch(&services, readers(known))
        .require(&informers.of::<Pod>())
        .spawn(tasks, Arc::new(reconciler));
}

/// The autoscalers of a target that is new or wants another number of replicas.
fn scalers<K: ApiResource>(
    autoscalers: &Store<HorizontalPodAutoscaler>,
    replicas: fn(&K) -> Option<i32>,
) -> impl Fn(&Change<K>) -> Vec<ObjectKey> + use<K> {
    let autoscalers = autoscalers.clone();
    move |change| {
        let wanted = |side: &Option<Arc<K>>| side.as_ref().map(|side| replicas(side));
        if wanted(&change.before) == wanted(&change.after) {
            return Vec::new();
        }
        let key = &change.key;
        let target = format!("{}/{}/{}", key.namespace, K::KIND, key.name);
        autoscalers.indexed(BY_TARGET, &key.cluster, &target).into_iter().map(|(key, _)| key).collect()
    }
}

/// The autoscalers of a cluster where metrics are served by somebody else than before.
fn readers(autoscalers: &Store<HorizontalPodAutoscaler>) -> impl Fn(&Change<APIService>) -> Vec<ObjectKey> + use<> {
    let autoscalers = autoscalers.clone();
    move |change| {
        let spec = |side: &Option<Arc<APIService>>| side.as_ref().map(|side| side.spec.clone());
        let matters = change.before.iter().chain(&change.after).any(|service| brings_metrics(service));
        if !matters || spec(&change.before) == spec(&change.after) {
            return Vec::new();
        }
        let cluster = &change.key.cluster;
        autoscalers.in_cluster(cluster).iter().map(|of| ObjectKey::of(cluster.clone(), &of.metadata)).collect()
    }
}

/// What is remembered of an autoscaler.
#[derive(Default)]
struct Memory {
    history: History,
    /// Which Pods it scales.
    selector: Option<LabelSelector>,
}

struct Autoscalers {
    client: Client,
    autoscalers: Store<HorizontalPodAutoscaler>,
    pods: Store<Pod>,
    recorder: EventRecorder,
    targets: Targets,
    /// How often metrics are read.
    every: Duration,
    /// One for each autoscaler whose target has Pods.
    memories: Mutex<HashMap<ObjectKey, Memory>>,
    services: Store<APIService>,
}

#[async_trait]
impl Reconciler for Autoscalers {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(autoscaler) = self.autoscalers.get(key) else {
            let mut memories = self.memories();
            memories.remove(key);
            memories.shrink_if_sparse();
            return Ok(Action::Done);
        };
        let spec = &autoscaler.spec;
        let client = self.client.cluster(key.cluster.clone());
        let target = &spec.scale_target_ref;
        // What is not watched has to be asked.
        let (mut again, watched) = (Action::Done, WATCHED.contains(&target.kind.as_str()));
        if !watched {
            again = Action::After(self.every);
        }
        let now = Timestamp::now();
        let scale = match self.targets.scale(&client, &key.namespace, target).await {
            Ok(scale) => scale,
            Err(TargetError::Client(error)) if error.api().is_none_or(|error| error.code >= 500) => {
                return Err(error.into());
            }
            Err(error) => {
                let mut status = autoscaler.status.clone().unwrap_or_default();
                let message = format!("the HPA controller was unable to get the target's current scale: {error}");
                set(&mut status, ABLE, false, ("FailedGetScale", message), now);
                let notice = Notice::warning("FailedGetScale", error.to_string());
                self.tell(&client, key, &autoscaler, status, vec![notice]).await?;
                return Ok(again);
            }
        };
        let mut pods = Vec::new();
        let mut readings = Readings::default();
        if asks_metrics(spec, &scale.size) {
            pods = match self.scaled(key, &scale) {
                Ok(pods) => pods,
                Err((reason, notice)) => {
                    let mut status = autoscaler.status.clone().unwrap_or_default();
                    let message = match notice.reason {
                        "SelectorRequired" => "the HPA target's scale is missing a selector".to_owned(),
                        _ => notice.message.clone(),
                    };
                    set(&mut status, "ScalingActive", false, (reason, message), now);
                    self.tell(&client, key, &autoscaler, status, vec![notice]).await?;
                    return Ok(again);
                }
            };
            let source = Source {
                client: &client,
                services: &self.services,
                targets: &self.targets,
                namespace: &key.namespace,
                selector: &scale.selector,
            };
            readings = source.read(spec.metrics.as_deref().unwrap_or_default()).await;
        }
        if readings.served {
            again = Action::After(self.every);
        }
        let seen = Observation { pods: &pods, readings: &readings.each };
        let mut decision = {
            let mut memories = self.memories();
            let memory = memories.entry(key.clone()).or_default();
            decide(&autoscaler, spec, &scale.size, &seen, &mut memory.history, now)
        };
        if let Some((replicas, why)) = decision.rescale {
            match self.targets.rescale(&client, &key.namespace, &target.name, &scale, replicas).await {
                Ok(()) => {
                    rescaled(&mut decision.status, replicas, now);
                    let message = format!("New size: {replicas}; reason: {why}");
                    decision.notices.push(Notice::normal("SuccessfulRescale", message));
                    let mut memories = self.memories();
                    let change = replicas.saturating_sub(scale.size.wanted);
                    memories.entry(key.clone()).or_default().history.scaled(change, now);
                }
                // Its target has changed: looked at anew.
                Err(error) if error.is_conflict() => return Err(error.into()),
                Err(error) => {
                    let message = format!("the HPA controller was unable to update the target scale: {error}");
                    set(&mut decision.status, ABLE, false, ("FailedUpdateScale", message), now);
                    let message = format!("New size: {replicas}; reason: {why}; error: {error}");
                    decision.notices.push(Notice::warning("FailedRescale", message));
                    self.tell(&client, key, &autoscaler, decision.status, decision.notices).await?;
                    return Err(error.into());
                }
            }
        }
        self.tell(&client, key, &autoscaler, decision.status, decision.notices).await?;
        Ok(again)
    }
}

impl Autoscalers {
    fn memories(&self) -> MutexGuard<'_, HashMap<ObjectKey, Memory>> {
        self.memories.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The Pods of a target, which no other autoscaler may scale; otherwise the reason of the condition
    /// and the event.
    fn scaled(&self, key: &ObjectKey, scale: &Scale) -> Result<Vec<Arc<Pod>>, (&'static str, Notice)> {
        if scale.selector.is_empty() {
            return Err(("InvalidSelector", Notice::warning("SelectorRequired", "selector is required")));
        }
        let selector = LabelSelector::parse(&scale.selector).map_err(|error| {
            let why = format!("couldn't convert selector into a corresponding internal selector object: {error}");
            ("InvalidSelector", Notice::warning("InvalidSelector", why))
        })?;
        let mut pods = self.pods.in_namespace(&key.cluster, &key.namespace);
        pods.retain(|pod| selector.matches(labels(&pod.metadata)));
        let mut memories = self.memories();
        memories.entry(key.clone()).or_default().selector = Some(selector);
        for other in self.autoscalers.in_namespace(&key.cluster, &key.namespace) {
            let rival = key.sibling(name(&other.metadata));
            let theirs = memories.get(&rival).filter(|_| rival != *key).and_then(|memory| memory.selector.as_ref());
            if theirs.is_some_and(|theirs| pods.iter().any(|pod| theirs.matches(labels(&pod.metadata)))) {
                let both = format!("{}/{} {}/{}", key.namespace, key.name, rival.namespace, rival.name);
                let of = &scale.selector;
                let why = format!("pods by selector {of} are controlled by more than one HPA (e.g. [{both}])");
                return Err(("AmbiguousSelector", Notice::warning("AmbiguousSelector", why)));
            }
        }
        Ok(pods)
    }

    async fn tell(
        &self,
        client: &Client,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
        status: HorizontalPodAutoscalerStatus,
        notices: Vec<Notice>,
    ) -> Result<(), BoxError> {
        for notice in notices {
            notice.tell(&self.recorder, &key.cluster, autoscaler);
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
