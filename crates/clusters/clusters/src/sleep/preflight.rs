//! Checks that the Pods of a cluster can be created and started again: before a sleep stops them, and in a slow wake.
//!
//! The API server reviews each replacement Pod in a dry run. That omits the quotas, which still count the Pods that are
//! replaced, so [`quotas`] adds up the replacements instead.

mod owners;
mod quotas;
mod refusal;
mod replacement;
mod values;

use super::ValueKeeper;
use super::decide::MIN_WAKE_ATTEMPT;
use super::images;
use super::snapshot::{Delay, Workload, is_ready};
use crate::conditions;
use crate::references::Resolver;
use api::Cluster;
use api::sleep::SleepPhase;
use compute_api::image_keeper::ImageKeeper;
use controller_runtime::{BoxError, Client, Informers, ObjectKey};
use futures_util::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Node, Pod};
use owners::{Owner, Review};
use quotas::Quotas;
use refusal::{Cause, Refusal, Refusals};
use scheduling::meta::{controller_of, name, uid};
use scheduling::pods::{is_daemon, node_of};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use values::Values;

/// The type of the Cluster's condition with the details of a failed wake.
const WAKE_BLOCKED: &str = "WakeBlocked";
/// A check is repeated, because no watch covers all that admission depends on.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a check is at least this multiple of its duration, so that slow webhooks do not occupy a worker.
const PAUSE_FACTOR: u32 = 20;
const SLEEP_CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// A wake cannot finish during a check.
const WAKE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_REVIEWS: usize = 4;

/// The result of a check, which is reused until it expires.
#[derive(Clone, Debug)]
pub(super) struct Cached<T> {
    pub(super) value: T,
    expires_at: Instant,
}

impl<T> Cached<T> {
    fn new(value: T, started_at: Instant) -> Self {
        Self { value, expires_at: Instant::now() + MIN_INTERVAL.max(started_at.elapsed() * PAUSE_FACTOR) }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.expires_at.saturating_duration_since(Instant::now())
    }

    pub(super) fn is_expired(&self) -> bool {
        self.time_left().is_zero()
    }
}

/// The latest check of a wake.
#[derive(Clone, Debug, Default)]
pub(super) struct WakeCheck(Option<Cached<Refusals>>);

#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    /// Describes the workloads that cannot start, for the cluster's owner.
    pub(super) details: Option<String>,
    pub(super) recheck_after: Option<Duration>,
}

/// Sets the condition with the `details` of a [`Diagnosis`] while the wake has failed, and removes it otherwise.
pub(super) fn update_condition(cluster: &mut Cluster, details: Option<&str>) {
    if let Some(details) = details
        && cluster.sleep_phase() == Some(SleepPhase::WakeFailed)
    {
        conditions::set(&mut cluster.status.conditions, WAKE_BLOCKED, true, "PodsCannotStart", details);
    } else {
        cluster.status.conditions.retain(|condition| condition.type_ != WAKE_BLOCKED);
    }
}

pub(super) struct Preflight<'a> {
    pub(super) informers: &'a Informers,
    pub(super) tenant: Client,
    pub(super) image_keeper: Option<&'a dyn ImageKeeper>,
    pub(super) value_keeper: Option<&'a dyn ValueKeeper>,
}

impl Preflight<'_> {
    /// Explains why the ready Pods would not start again after a sleep. A check that fails is an obstacle too.
    /// If there is none, their images and values are kept.
    pub(super) async fn find_obstacle(&self) -> Option<Cached<String>> {
        let started_at = Instant::now();
        let mut values = Values::default();
        let result = timeout(SLEEP_CHECK_TIMEOUT, self.check_ready_pods(&mut values)).await;
        let cluster: &str = self.tenant.cluster_name();
        let message = match result {
            Ok(Ok(refusals)) if refusals.is_empty() => match self.keep(values).await {
                Ok(()) => {
                    tracing::info!(cluster, duration = ?started_at.elapsed(), "checked that the cluster can wake");
                    return None;
                }
                Err(error) => error.to_string(),
            },
            Ok(Ok(refusals)) => refusal::describe(&refusals, "could not start again"),
            Ok(Err(error)) => format!("Cannot check that the Pods would start again: {:.512}", error.to_string()),
            Err(_) => {
                "The check that the Pods would start again timed out. Look for a slow admission webhook or node".into()
            }
        };
        tracing::debug!(cluster, duration = ?started_at.elapsed(), "the check before a sleep did not pass");
        Some(Cached::new(message, started_at))
    }

    /// Makes the replacements of the running Pods start the same images with the same values.
    async fn keep(&self, values: Values) -> Result<(), BoxError> {
        let cluster: &str = self.tenant.cluster_name();
        if let Some(image_keeper) = self.image_keeper {
            let running = images::read_running(self.informers, cluster);
            image_keeper.keep(cluster, running).await?;
        }
        if let Some(value_keeper) = self.value_keeper {
            values.keep(cluster, value_keeper).await?;
        }
        Ok(())
    }

    /// Explains why the `next` Pod cannot take the place of a `running` one.
    fn compare(&self, owner: &Owner, running: &Pod, next: &Pod) -> Option<Refusal> {
        // A DaemonSet has Pods only for the nodes that exist, and never prevents sleep.
        if is_daemon(running) {
            return None;
        }
        let cluster: &str = self.tenant.cluster_name();
        let spec = next.spec.as_ref()?;
        let change = if owner.is_stateful {
            let key =
                ObjectKey::new(cluster, owner.namespace.as_str(), controller_of(&running.metadata)?.name.as_str());
            let set = self.informers.of::<StatefulSet>().store().get(&key)?;
            replacement::changed_revision(running, &set)
        } else {
            replacement::changed_image(running, spec)
        };
        let node = self.informers.of::<Node>().store().get(&ObjectKey::new(cluster, "", node_of(running)));
        change.or(node.and_then(|node| replacement::node_dependence(spec, &node)))
    }

    async fn check_ready_pods(&self, values: &mut Values) -> Result<Refusals, BoxError> {
        let mut pods = self.pods();
        let mut owners = owners::list(self.informers, self.tenant.cluster_name(), &pods);
        for owner in &mut owners {
            owner.pods.retain(|pod| is_ready(pod) && !node_of(pod).is_empty());
            owner.pods.truncate(owner.desired_pods);
        }
        // The Pods of a group have equal replacements. Each member of a StatefulSet has its own claims.
        let mut groups: Vec<(&Owner, &[Arc<Pod>])> = Vec::new();
        let mut replaced = HashSet::new();
        for owner in &owners {
            let group_size = if owner.is_stateful { 1 } else { owner.pods.len().max(1) };
            for group in owner.pods.chunks(group_size) {
                groups.push((owner, group));
            }
            replaced.extend(owner.pods.iter().map(|pod| uid(&pod.metadata)));
        }
        let mut refusals = Refusals::new();
        if groups.is_empty() {
            return Ok(refusals);
        }
        pods.retain(|pod| !replaced.contains(uid(&pod.metadata)));
        let mut quotas = Quotas::read(&self.tenant, &pods).await?;
        let mut resolver = Resolver::new(&self.tenant);
        for batch in groups.chunks(CONCURRENT_REVIEWS) {
            let mut requests = Vec::new();
            for (owner, group) in batch {
                requests.push(owner.review_pod(&self.tenant, name(&group[0].metadata)));
            }
            for (index, review) in join_all(requests).await.into_iter().enumerate() {
                let (owner, group) = batch[index];
                let refusal = match review? {
                    Review::Skipped => None,
                    Review::Rejected(message) => Some(Refusal::new(Cause::Admission, &message)),
                    Review::Admitted(pod) => {
                        // `from_value` would instantiate the large Pod deserializer again.
                        let decoded: Box<Pod> = serde_json::from_slice(&serde_json::to_vec(&pod)?)?;
                        let missing = check_references(&mut resolver, owner, &decoded).await?;
                        let difference = group.iter().find_map(|running| self.compare(owner, running, &decoded));
                        missing.or(difference).or(quotas.charge(&owner.namespace, &pod, group.len()).await)
                    }
                };
                if let Some(refusal) = refusal {
                    refusals.entry(owner.workload.clone()).or_insert(refusal);
                }
            }
        }
        if let Some(keeper) = self.value_keeper {
            values.check(&self.tenant, keeper, &owners, &mut refusals).await?;
        }
        Ok(refusals)
    }

    /// Gives a permanent delay to each of the `workloads` that a wake waits for and that cannot start.
    pub(super) async fn diagnose_wake(
        &self,
        cluster: &Cluster,
        workloads: &mut [Workload],
        latest: &mut WakeCheck,
    ) -> Diagnosis {
        let Some(status) = &cluster.status.sleep else { return Diagnosis::default() };
        if cluster.is_asleep() || cluster.suspension_step().is_some() {
            return Diagnosis::default();
        }
        let awaited: HashSet<String> = workloads
            .iter()
            .filter(|workload| workload.lacks_pods(status))
            .map(|workload| workload.name.clone())
            .collect();
        if awaited.is_empty() {
            return Diagnosis::default();
        }
        // Most wakes end before they could fail, and need no check.
        let began_at = Timestamp::from_second(status.since).unwrap_or_default();
        let age = Duration::try_from(Timestamp::now().duration_since(began_at)).unwrap_or_default();
        if age < MIN_WAKE_ATTEMPT {
            return Diagnosis { details: None, recheck_after: Some(MIN_WAKE_ATTEMPT - age) };
        }
        let mut check = match latest.0.take() {
            Some(check) if !check.is_expired() => check,
            expired => self.check_wake(&awaited, expired.map(|check| check.value).unwrap_or_default()).await,
        };
        check.value.retain(|workload, _| awaited.contains(workload));
        for workload in workloads {
            if let Some(refusal) = check.value.get(&workload.name) {
                workload.delay = Some(Delay { message: refusal.cause.public_text().to_owned(), is_permanent: true });
            }
        }
        let details = (!check.value.is_empty()).then(|| refusal::describe(&check.value, "cannot start"));
        let recheck_after = Some(check.time_left());
        latest.0 = Some(check);
        Diagnosis { details, recheck_after }
    }

    /// Keeps the `previous` result if the check fails.
    async fn check_wake(&self, awaited: &HashSet<String>, previous: Refusals) -> Cached<Refusals> {
        let started_at = Instant::now();
        let cluster: &str = self.tenant.cluster_name();
        let result = timeout(WAKE_CHECK_TIMEOUT, self.check_awaited_workloads(awaited)).await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(refusals) => {
                if previous.keys().any(|workload| !refusals.contains_key(workload)) {
                    self.informers.reset_backoffs(cluster);
                }
                Cached::new(refusals, started_at)
            }
            Err(error) => {
                tracing::debug!(cluster, %error, "cannot check the workloads of a waking cluster");
                Cached::new(previous, started_at)
            }
        }
    }

    async fn check_awaited_workloads(&self, awaited: &HashSet<String>) -> Result<Refusals, BoxError> {
        let pods = self.pods();
        let mut owners = owners::list(self.informers, self.tenant.cluster_name(), &pods);
        owners.retain(|owner| awaited.contains(&owner.workload));
        let mut quotas = Quotas::read(&self.tenant, &pods).await?;
        let mut resolver = Resolver::new(&self.tenant).with_copies(self.value_keeper);
        let mut refusals = Refusals::new();
        let mut starting = HashSet::new();
        for owner in &owners {
            let mut unready = owner.pods.clone();
            unready.retain(|pod| !is_ready(pod));
            let has_running_pod = unready.iter().any(|pod| is_running(pod));
            let refusal = match unready.first() {
                Some(_) if has_running_pod => None,
                Some(pod) => check_references(&mut resolver, owner, pod).await?,
                None if owner.pods.len() >= owner.desired_pods => continue,
                None => match owner.review_pod(&self.tenant, &owner.next_pod_name()).await? {
                    Review::Skipped => None,
                    Review::Rejected(message) => Some(Refusal::new(Cause::Admission, &message)),
                    Review::Admitted(pod) => quotas.charge(&owner.namespace, &pod, 1).await,
                },
            };
            if let Some(refusal) = refusal {
                refusals.insert(owner.workload.clone(), refusal);
            } else {
                starting.insert(owner.workload.as_str());
            }
        }
        // A Deployment needs only one of its ReplicaSets.
        refusals.retain(|workload, _| !starting.contains(workload.as_str()));
        Ok(refusals)
    }

    fn pods(&self) -> Vec<Arc<Pod>> {
        self.informers.of::<Pod>().store().in_cluster(self.tenant.cluster_name())
    }
}

async fn check_references(resolver: &mut Resolver<'_>, owner: &Owner, pod: &Pod) -> Result<Option<Refusal>, BoxError> {
    let Some(spec) = &pod.spec else { return Ok(None) };
    let missing = resolver.first_missing(&owner.namespace, spec, images::revision_of(pod).as_deref()).await?;
    Ok(missing.as_ref().map(Refusal::missing))
}

fn is_running(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"))
}
