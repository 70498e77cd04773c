//! The scaler: observes a cluster, decides which nodes it needs, and creates or deletes NodeClaims accordingly.
//!
//! This is the node autoscaler for all clusters. As in Karpenter, a NodeClaim requests one machine. A cluster is
//! skipped if it is stopped, asleep or being deleted, or if its owner's account is denied (blocked) or has no
//! node-hours left.
//!
//! The scaler uses two partitions of the API server. The `workspace` client accesses the Cluster object and its
//! NodeClaims. The `tenant` client accesses the Pods and Nodes, in the partition that `logical_cluster` names.
//!
//! A reconcile first decides from the informers' caches. Only if that decision would write something does it list the
//! cluster at one revision and decide again.

mod backoff;
mod consolidation;
mod decide;
mod execute;
mod exhaustion;
mod explain;
mod kept_images;
mod plan;
mod pod_size;
mod replacement;
mod report;
mod scale_out;
mod simulation;
#[cfg(test)]
mod tests;

use crate::accounts::Accounts;
use crate::defaults::Defaults;
use crate::observe::{Caches, View, observe};
use crate::options::Options;
use crate::settings::Settings;
use api::{Cluster, ClusterPhase, NodeClaim};
use async_trait::async_trait;
use compute_api::NodeProvider;
use compute_api::image_keeper::ImageKeeper;
use compute_api::pricing::Offering;
use controller_runtime::{Action, BoxError, Client, EventRecorder, Informer, Informers, ObjectKey, Reconciler};
use decide::{Decision, State, decide};
use execute::Executor;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
pub use pod_size::PodSizeCheck;
use report::{Report, ReportedObstacles};
use runtime::Shrink;
pub(crate) use simulation::is_label_of_new_nodes;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum number of steps of one decision that are executed concurrently.
const MAX_CONCURRENT_STEPS: usize = 16;
/// Delay before the next decision if a step has failed.
const RETRY_SECONDS: i64 = 5;
/// A cluster with at least this many Pods has a pause between its decisions.
const MIN_PACED_PODS: usize = 1000;
/// The pause is this multiple of the time that the last decision took.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The time that a node gets to report its status after a pause or an overload of the server.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// Returns the pause after a decision. A decision can list all Pods or simulate many pending ones, and each change of a
/// Pod causes one, so a large and busy cluster would otherwise occupy a CPU.
fn pause_after(pod_count: usize, decision_time: Duration) -> Option<Duration> {
    (pod_count >= MIN_PACED_PODS).then(|| decision_time.saturating_mul(PAUSE_FACTOR).min(MAX_PAUSE))
}

pub(crate) struct Scaler {
    client: Client,
    clusters: Informer<Cluster>,
    claims: Informer<NodeClaim>,
    nodes: Informer<Node>,
    caches: Arc<Caches>,
    accounts: Accounts,
    options: Arc<Options>,
    defaults: watch::Receiver<Defaults>,
    provider: Arc<dyn NodeProvider>,
    image_keeper: Option<Arc<dyn ImageKeeper>>,
    events: EventRecorder,
    /// For each cluster, the timers of the last decision, and the reasons for pending Pods that Events have reported.
    states: StateMap<(State, ReportedObstacles)>,
    /// For each large cluster, the earliest time of its next decision.
    paused_until: StateMap<Option<Instant>>,
    /// Set if the outcome of the last status write is unknown, so that the cached Cluster may lack it.
    has_unconfirmed_write: StateMap<bool>,
}

impl Scaler {
    pub(crate) fn new(
        client: Client,
        informers: &Informers,
        accounts: Accounts,
        options: Arc<Options>,
        defaults: watch::Receiver<Defaults>,
        provider: Arc<dyn NodeProvider>,
        events: EventRecorder,
    ) -> Self {
        Self {
            client,
            clusters: informers.of(),
            claims: informers.of(),
            nodes: informers.of(),
            caches: Arc::new(Caches::new(informers)),
            accounts,
            options,
            defaults,
            provider,
            image_keeper: None,
            events,
            states: StateMap::default(),
            paused_until: StateMap::default(),
            has_unconfirmed_write: StateMap::default(),
        }
    }

    pub(crate) fn with_image_keeper(self, image_keeper: Option<Arc<dyn ImageKeeper>>) -> Self {
        Self { image_keeper, ..self }
    }

    fn settings(
        &self,
        key: &ObjectKey,
        cluster: &Cluster,
        options: &Options,
        offerings: Option<&[Offering]>,
    ) -> Settings {
        let mut settings = Settings::new(options, &cluster.spec);
        settings.architectures = self.provider.architectures();
        settings.uses_cloud = cluster.uses_cloud();
        settings.is_server_recovering = runtime::load::was_overloaded_within(RECOVERY_TIME);
        if let Some(budget) = self.accounts.node_budget(key) {
            settings.limit_to_account(options, budget);
        }
        if let Some(offerings) = offerings {
            settings.use_offerings(offerings, options, &cluster.spec);
        }
        settings
    }

    /// Decides from the informers' caches. Returns `None` if the decision has steps or changes a backoff, which needs a
    /// consistent view, or if it depends on the kept images.
    async fn decide_from_caches(
        &self,
        key: &ObjectKey,
        tenant: Arc<str>,
        options: Options,
        settings: Settings,
        state: State,
        now: i64,
    ) -> Option<(Decision, View)> {
        let caches = self.caches.clone();
        let cluster_key = key.clone();
        controller_runtime::compute(&key.cluster, move || {
            let view = caches.view(&cluster_key, &tenant, &options)?;
            if !kept_images::failed_pulls(&view).is_empty() {
                return None;
            }
            let decision = decide(&view, &state, &settings, now);
            (decision.steps.is_empty() && decision.state.failures == state.failures).then_some((decision, view))
        })
        .await
    }

    fn start_pause(&self, key: &ObjectKey, view: &View, started: Instant) {
        let pause = pause_after(view.pods.count(), started.elapsed());
        self.paused_until.set(key, pause.map(|pause| Instant::now() + pause));
    }

    fn save_state(&self, key: &ObjectKey, cluster: &Cluster, mut state: State, reported: ReportedObstacles) {
        if state.failures.is_empty() && state.unsuitable_nodes.count == 0 {
            state.failed_generation = None;
            state.failed_retry_request = None;
        } else {
            state.failed_generation = cluster.metadata.generation;
            state.failed_retry_request = api::market::retry_request(cluster).cloned();
        }
        self.states.set(key, (state, reported));
    }
}

fn requeue_at(time: Option<i64>, now: i64) -> Action {
    time.map_or(Action::Done, |time| Action::After(Duration::from_secs((time - now).unsigned_abs())))
}

/// Per-cluster state. A cluster in the default state has no entry.
#[derive(Debug, Default)]
struct StateMap<T>(Mutex<HashMap<ObjectKey, T>>);

impl<T: Clone + Default + PartialEq> StateMap<T> {
    fn get(&self, key: &ObjectKey) -> T {
        self.0.lock().get(key).cloned().unwrap_or_default()
    }

    fn set(&self, key: &ObjectKey, state: T) {
        let mut states = self.0.lock();
        if state == T::default() {
            states.remove(key);
            states.shrink_if_sparse();
        } else {
            states.insert(key.clone(), state);
        }
    }
}

#[async_trait]
impl Reconciler for Scaler {
    fn forget(&self, key: &ObjectKey) {
        self.states.set(key, Default::default());
        self.paused_until.set(key, None);
        self.has_unconfirmed_write.set(key, false);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let is_active = |cluster: &Arc<Cluster>| {
            cluster.metadata.deletion_timestamp.is_none()
                && cluster.status.phase != ClusterPhase::Draining
                && cluster.is_running()
                && !cluster.is_offline()
                && !cluster.is_asleep()
                && !cluster.has_frozen_pods()
                && !self.accounts.is_denied(&key.cluster)
                && !self.accounts.is_out_of_node_hours(&key.cluster)
        };
        let Some(cluster) = self.clusters.store().get(key).filter(is_active) else {
            self.forget(key);
            return Ok(Action::Done);
        };
        let Some(logical_cluster) = cluster.status.logical_cluster.as_deref() else { return Ok(Action::Done) };
        let started = Instant::now();
        if let Some(until) = self.paused_until.get(key).filter(|until| *until > started) {
            return Ok(Action::After(until - started));
        }
        let (tenant, workspace) = (&self.client.cluster(logical_cluster), &self.client.cluster(key.cluster.clone()));
        let options = self.defaults.borrow().apply_to(&self.options);
        // This can wait for the cloud, so it precedes the snapshot.
        let offerings = if cluster.uses_cloud() { self.provider.cloud_offerings().await } else { None };
        let read_settings = || self.settings(key, &cluster, &options, offerings.as_deref());
        let (mut state, reported) = self.states.get(key);
        // New settings, such as another node provider, are tried without waiting for the backoff.
        let retry_request = api::market::retry_request(&cluster).cloned();
        if state.failed_generation != cluster.metadata.generation || state.failed_retry_request != retry_request {
            state.failures.clear();
            state.unsuitable_nodes.retry_at = 0;
        }

        let settings = read_settings();
        let now = jiff::Timestamp::now().as_second();
        let cached =
            self.decide_from_caches(key, logical_cluster.into(), options.clone(), settings.clone(), state.clone(), now);
        if let Some((decision, view)) = cached.await {
            let report = Report { cluster: &cluster, view: &view, decision: &decision, settings: &settings };
            if report.is_unchanged(&reported) && !self.has_unconfirmed_write.get(key) {
                self.start_pause(key, &view, started);
                self.save_state(key, &cluster, decision.state, reported);
                return Ok(requeue_at(decision.wake_at, now));
            }
        }

        let mut view = observe(tenant, workspace, &key.name, &options).await?;
        if let Some(image_keeper) = self.image_keeper.as_deref() {
            view.pods_needing_kept_images = kept_images::find_pods(image_keeper, logical_cluster, &view).await;
        }
        // The account's other clusters may have claimed nodes during the lists.
        let settings = read_settings();
        let now = jiff::Timestamp::now().as_second();
        // Simulating a large cluster takes too long for a thread that also serves requests.
        let decided =
            controller_runtime::compute(&key.cluster, move || (decide(&view, &state, &settings, now), view, settings))
                .await;
        let ((decision, view, settings), cluster) = (&decided, &*cluster);
        self.start_pause(key, view, started);
        tracing::debug!(cluster = %key, steps = decision.steps.len(), status = ?decision.status, "scale");

        let report = Report { cluster, view, decision, settings };
        let reported = report.record_events(&self.events, &key.cluster, tenant.cluster_name(), reported);
        // The state holds only timers, which are valid whether or not the steps succeed.
        self.save_state(key, cluster, decision.state.clone(), reported);
        let executor = Executor { tenant, workspace, events: &self.events, cluster, view, settings, now };
        let mut retry_at = None;
        for steps in decision.steps.chunks(MAX_CONCURRENT_STEPS) {
            let results = join_all(steps.iter().map(|step| executor.execute(step))).await;
            for error in results.into_iter().filter_map(Result::err) {
                let error = runtime::error_chain(&*error);
                tracing::warn!(cluster = %key, error, "a scaling step failed and will be retried");
                self.events.warning(&key.cluster, cluster, "FailedScaling", error);
                retry_at = Some(now + RETRY_SECONDS);
            }
        }
        self.has_unconfirmed_write.set(key, true);
        report.write_status(workspace, self.clusters.store()).await?;
        self.has_unconfirmed_write.set(key, false);
        let wake_at = decision.wake_at.into_iter().chain(retry_at).min();
        Ok(requeue_at(wake_at, now))
    }
}
