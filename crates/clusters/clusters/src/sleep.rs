//! The sleep controller: stops the Pods and releases the nodes of a cluster without traffic, and wakes it on demand.
//!
//! No workload spec is edited. The Pods are deleted, and their replacements stay Pending because the node autoscaler
//! skips a cluster whose status says that it is asleep. Waking only changes that status. The API server
//! reads it too, and defers the Pods whose admission webhooks are not running.
//!
//! In the mode `suspend`, the Pods remain, and [`suspension`] saves the nodes to disk instead.
//!
//! The `workspace` client accesses the owner's management API, which holds the Cluster and its NodeClaims (one per
//! machine). The `tenant` client accesses the cluster itself, whose name on the server is `logical_cluster`.

mod batching;
mod blockers;
mod crashes;
mod decide;
mod empty_nodes;
mod images;
mod last_wake;
mod operations;
mod preflight;
mod readers;
mod request;
mod saved_images;
mod snapshot;
mod stuck;
mod suspender;
mod suspension;
#[cfg(test)]
mod tests;
mod traffic;
mod value_keeper;
mod webhooks;
mod work_log;

pub(crate) use images::revision_of;
pub use suspender::{ClaimedNode, DiscardedNode, NodeSuspender, SavedNodes};
pub use traffic::{SleepHook, Traffic, TrafficGuard};
pub use value_keeper::{Keepers, ValueKeeper};
pub use work_log::WorkLog;

use crate::cluster_index::ClusterIndex;
use crate::hibernation::logical_cluster_of;
use crate::observe::{View, observe};
use crate::shutdown::{self, Step};
use crate::{Options, conditions};
use api::sleep::{CONDITION, OperatorWork, SleepMode, SleepPhase, WakeSchedule};
use api::suspension::Step as SuspensionStep;
use api::{Cluster, NodeClaim};
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiResource, BoxError, Client, ClientError, Controller, ControllerOptions, DeleteOptions, EventRecorder,
    Informers, ListOptions, ObjectKey, Queue, Reconciler, Store,
};
use decide::{Input, REQUESTED, Resumption, Timers, WakeProgress, decide};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    ConfigMap, LimitRange, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController,
    ResourceQuota, Secret, Service, ServiceAccount,
};
use parking_lot::{Mutex, MutexGuard};
use preflight::Preflight;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use saved_images::SavedImages;
use scheduling::meta::{name, uid};
use scheduling::taints::draining_since;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stuck::Stuck;
use suspension::{Suspension, Target};

/// How long traffic is remembered in a cluster that has no idle time, so that a short request still wakes it.
const TRAFFIC_RETENTION: Duration = Duration::from_secs(60);
/// How often the kept images and values of a cluster are checked when its Pods are not watched.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct SleepReconciler {
    client: Client,
    informers: Arc<Informers>,
    clusters: Store<Cluster>,
    index: ClusterIndex,
    options: Arc<Options>,
    events: EventRecorder,
    suspension: Suspension,
    stuck: stuck::Tracker,
    work_log: Option<Arc<dyn WorkLog>>,
    keepers: Keepers,
    saved_images: SavedImages,
    /// Has no entry for a cluster that is asleep or has no workloads.
    timers: Mutex<BTreeMap<ObjectKey, Timers>>,
    /// The clusters whose wake has begun or ended, until their next reconcile.
    woken: Arc<Mutex<BTreeSet<ObjectKey>>>,
}

impl SleepReconciler {
    pub(crate) fn new(
        client: Client,
        informers: Arc<Informers>,
        index: ClusterIndex,
        options: Arc<Options>,
        events: EventRecorder,
        suspender: Option<Arc<dyn NodeSuspender>>,
        work_log: Option<Arc<dyn WorkLog>>,
    ) -> Self {
        let suspension = Suspension::new(suspender, &informers, events.clone());
        let clusters = informers.of::<Cluster>().store().clone();
        Self {
            client,
            informers,
            clusters,
            index,
            options,
            events,
            suspension,
            stuck: stuck::Tracker::default(),
            work_log,
            keepers: Keepers::default(),
            saved_images: SavedImages::default(),
            timers: Mutex::default(),
            woken: Arc::default(),
        }
    }

    pub(crate) fn with_keepers(self, keepers: Keepers) -> Self {
        Self { keepers, ..self }
    }

    pub(crate) fn spawn(self, controller_options: ControllerOptions, tasks: &mut TaskSet) {
        let (traffic, woken) = (self.options.traffic.clone(), self.woken.clone());
        let mut controller = Controller::new("sleep", controller_options)
            .in_divided_clusters()
            .reads_clusters(logical_cluster_of(&self.clusters))
            .watch(&self.informers.of::<Cluster>(), move |change| {
                let cluster = change.object();
                if change.after.is_none() {
                    traffic.forget(cluster.status.logical_cluster.as_deref().unwrap_or_default());
                }
                let has_woken = change.before.as_ref().is_some_and(|before| {
                    (before.is_asleep() && !cluster.is_asleep())
                        || (before.status.sleep.is_some() && cluster.status.sleep.is_none())
                });
                if has_woken {
                    woken.lock().insert(change.key.clone());
                }
                let has_condition = !cluster.sleep_message().is_empty()
                    || request::has_refusal(cluster)
                    || webhooks::has_condition(cluster)
                    || suspension::is_relevant(cluster);
                let has_request = request::is_pending(cluster);
                if cluster.spec.sleep.after_seconds.is_some() || has_condition || has_request || has_woken {
                    vec![change.key.clone()]
                } else {
                    Vec::new()
                }
            })
            .watch(&self.informers.of::<NodeClaim>(), |change| {
                vec![change.key.sibling(&change.object().spec.cluster_name)]
            })
            .require(&self.informers.of::<Service>())
            .require(&self.informers.of::<ControllerRevision>())
            .require(&self.informers.of::<PersistentVolume>());
        for watch in [
            Self::watch::<Pod>,
            Self::watch::<Node>,
            Self::watch::<Namespace>,
            Self::watch::<PersistentVolumeClaim>,
            Self::watch::<Job>,
            Self::watch::<Deployment>,
            Self::watch::<ReplicaSet>,
            Self::watch::<StatefulSet>,
            Self::watch::<DaemonSet>,
            Self::watch::<ReplicationController>,
            Self::watch::<ConfigMap>,
            Self::watch::<Secret>,
            Self::watch::<ServiceAccount>,
            Self::watch::<ResourceQuota>,
            Self::watch::<LimitRange>,
        ] {
            controller = watch(&self, controller);
        }
        self.options.traffic.attach(traffic::ControllerHandle {
            index: self.index.clone(),
            clusters: self.clusters.clone(),
            queue: controller.queue().clone(),
            hibernation: self.informers.hibernation().clone(),
        });
        self.suspension.operations.attach(controller.queue().clone());
        self.follow_work(controller.queue().clone(), tasks);
        controller.spawn(tasks, Arc::new(self));
    }

    /// Enqueues a cluster that uses sleep when its operators get work or answer it.
    fn follow_work(&self, queue: Queue<ObjectKey>, tasks: &mut TaskSet) {
        let Some(work_log) = self.work_log.clone() else { return };
        let index = self.index.clone();
        let clusters = self.clusters.clone();
        let enqueue = Arc::new(move |logical_cluster: Option<&str>| {
            let keys: Vec<ObjectKey> = match logical_cluster {
                Some(logical_cluster) => index.get(logical_cluster).into_iter().collect(),
                None => clusters.all().into_iter().map(|(key, _)| key).collect(),
            };
            for key in keys {
                if clusters.get(&key).is_some_and(|cluster| uses_sleep(&cluster)) {
                    queue.add(key);
                }
            }
        });
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("work of operators", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let work_log = work_log.clone();
            let enqueue = enqueue.clone();
            let shutdown = shutdown.clone();
            async move {
                shutdown.unless_triggered(work_log.follow(&*enqueue)).await;
                Ok::<(), BoxError>(())
            }
        });
    }

    async fn latest_work(&self, cluster: &Cluster, logical_cluster: &str) -> Result<Option<OperatorWork>, BoxError> {
        match &self.work_log {
            Some(work_log) if uses_sleep(cluster) || request::is_pending(cluster) => {
                work_log.latest(logical_cluster).await
            }
            _ => Ok(None),
        }
    }

    /// Enqueues a cluster that uses sleep whenever one of its objects of kind `K` changes.
    fn watch<K: ApiResource>(&self, controller: Controller) -> Controller {
        let (index, clusters) = (self.index.clone(), self.clusters.clone());
        let queue = controller.queue().clone();
        controller.watch(&self.informers.of::<K>(), move |change| {
            let Some(key) = index.get(&change.key.cluster) else { return Vec::new() };
            let Some(cluster) = clusters.get(&key) else { return Vec::new() };
            if !uses_sleep(&cluster) && !webhooks::has_condition(&cluster) {
                return Vec::new();
            }
            if !batching::can_wait(&cluster, change) {
                return vec![key];
            }
            let is_queued = queue.add_within(key.clone(), batching::MAX_DELAY);
            if is_queued { Vec::new() } else { vec![key] }
        })
    }

    fn timers(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, Timers>> {
        self.timers.lock()
    }

    /// Decides the sleep state, and sets it in the status of `cluster`. Returns when to decide again.
    async fn apply_decision(
        &self,
        key: &ObjectKey,
        cluster: &mut Cluster,
        logical_cluster: &str,
        mode: SleepMode,
        resumption: &Resumption,
        work: Option<&OperatorWork>,
    ) -> (Option<Duration>, WakeProgress) {
        let mut timers = self.timers().remove(key).unwrap_or_default();
        let (traffic, generation) = (&self.options.traffic, cluster.metadata.generation);
        let sleep_after =
            cluster.spec.sleep.after_seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs().into()));
        let condition = cluster.status.conditions.iter().find(|condition| condition.type_ == CONDITION);
        let mut is_requested = condition.is_some_and(|condition| condition.reason == REQUESTED);
        let has_new_spec = condition.is_none_or(|condition| condition.observed_generation != generation);
        // Turning sleep off also ends a wake that has failed.
        if sleep_after.is_none() && has_new_spec && cluster.sleep_phase() == Some(SleepPhase::WakeFailed) {
            cluster.status.sleep = None;
        }
        let has_request = request::is_pending(cluster) && !is_stopped(cluster);
        if !uses_sleep(cluster) && !has_request {
            traffic.forget(logical_cluster);
            cluster.status.sleep = None;
            cluster.status.conditions.retain(|condition| condition.type_ != CONDITION);
            preflight::update_condition(cluster, None);
            return Default::default();
        }
        stuck::remove_record(cluster);
        let stuck = self.stuck.get(key);
        let mut snapshot = snapshot::read(&self.informers, cluster, logical_cluster, mode, &stuck);
        if let Some(failure) = request::recent_failure(cluster).filter(|_| mode == SleepMode::Suspend) {
            snapshot.blocker = Some(failure.to_owned());
        }
        let was_asleep = cluster.is_asleep();
        let would_stop_pods = mode == SleepMode::Stop && !was_asleep;
        let preflight = Preflight {
            informers: &self.informers,
            tenant: self.client.cluster(logical_cluster),
            image_keeper: self.keepers.images.as_deref(),
            value_keeper: self.keepers.values.as_deref(),
        };
        let diagnosis = preflight.diagnose_wake(cluster, &mut snapshot.workloads, &mut timers.wake_check).await;
        if has_request {
            if would_stop_pods && snapshot.blocker.is_none() {
                snapshot.blocker = preflight.find_obstacle().await.map(|obstacle| obstacle.value);
            }
            let (blocker, has_open_traffic) = (snapshot.blocker.as_deref(), traffic.is_open(logical_cluster));
            if request::review(cluster, blocker, has_open_traffic) {
                traffic.forget(logical_cluster);
                is_requested = true;
            }
        }
        let settings = cluster.spec.sleep.clone();
        let schedule = settings.wake_schedule.and_then(|text| text.parse::<WakeSchedule>().ok());
        let mut traffic_age = traffic.idle_time(logical_cluster, sleep_after.unwrap_or(TRAFFIC_RETENTION));
        if cluster.status.sleep.is_none() && !traffic.nodes_with_readers(logical_cluster).is_empty() {
            traffic_age = Some(Duration::ZERO);
        }
        let input = Input {
            status: cluster.status.sleep.as_ref(),
            snapshot: &snapshot,
            resumption,
            traffic_age,
            sleep_after,
            is_requested,
            work,
            wakes_on_work: settings.wake_on_writes != Some(false),
            schedule: schedule.as_ref(),
            wake_timeout: cluster.wake_timeout(self.options.wake_timeout),
            bills: &crate::bills::of_cluster(self.informers.of::<NodeClaim>().store(), key),
            now: Timestamp::now(),
        };
        timers.obstacle.take_if(|obstacle| obstacle.is_expired());
        let mut decision = decide(&input, &mut timers);
        let falls_asleep = decision.status.as_ref().is_some_and(|status| status.phase == SleepPhase::Asleep);
        if falls_asleep && would_stop_pods && !is_requested {
            timers.obstacle = preflight.find_obstacle().await;
            if timers.obstacle.is_some() {
                decision = decide(&input, &mut timers);
            }
        }
        cluster.status.sleep = decision.status;
        preflight::update_condition(cluster, diagnosis.details.as_deref());
        if decision.reason.is_empty() {
            cluster.status.conditions.retain(|condition| condition.type_ != CONDITION);
            return (None, decision.wake);
        }
        let is_asleep = cluster.is_asleep();
        conditions::set(&mut cluster.status.conditions, CONDITION, is_asleep, decision.reason, &decision.message);
        for condition in cluster.status.conditions.iter_mut().filter(|condition| condition.type_ == CONDITION) {
            condition.observed_generation = generation;
        }
        stuck.report(cluster);
        if is_asleep {
            // The node autoscaler, which otherwise maintains these fields, skips a sleeping cluster.
            let node_count = match cluster.suspension_step() {
                Some(SuspensionStep::Saved) => 0,
                _ => self.informers.of::<Node>().store().in_cluster(logical_cluster).len(),
            };
            cluster.status.nodes = i32::try_from(node_count).ok();
            cluster.status.conditions.retain(|condition| condition.type_ != "Scaling");
        }
        let obstacle_expiry = timers.obstacle.as_ref().map(|obstacle| obstacle.time_left());
        let delays = [decision.recheck_after, diagnosis.recheck_after, obstacle_expiry];
        // The timers are needed until the sleep has been stored, because that write can fail.
        let stays_asleep = was_asleep && is_asleep;
        if !stays_asleep && (!snapshot.is_empty() || cluster.status.sleep.is_some()) {
            self.timers().insert(key.clone(), timers);
        }
        (delays.into_iter().flatten().min(), decision.wake)
    }

    /// Sets the condition that makes the API server defer Pods during a wake. `was_asleep` is true at its beginning.
    async fn wait_for_webhooks(
        &self,
        tenant: &Client,
        cluster: &mut Cluster,
        stuck: &Stuck,
        was_asleep: bool,
    ) -> Result<webhooks::Progress, BoxError> {
        if !was_asleep && !webhooks::has_condition(cluster) {
            return Ok(webhooks::Progress::default());
        }
        let logical_cluster = tenant.cluster_name();
        let jobs = self.informers.of::<Job>().store().in_cluster(logical_cluster);
        let job_lacks_pod = jobs.iter().any(|job| webhooks::may_need_webhook(job, cluster) && !stuck.has_job(job));
        let is_over = match cluster.sleep_phase() {
            // A wake does not wait for Jobs, and a backend may be ready before its webhook responds.
            None => !job_lacks_pod || !webhooks::is_waiting(cluster) || is_stopped(cluster),
            Some(phase) => phase == SleepPhase::Asleep,
        };
        if is_over {
            webhooks::remove_condition(cluster);
            return Ok(webhooks::Progress::default());
        }
        if !was_asleep && !webhooks::is_waiting(cluster) {
            return Ok(webhooks::Progress::default());
        }
        let backends = webhooks::backends(tenant, &self.informers).await?;
        let workloads = snapshot::read(&self.informers, cluster, logical_cluster, SleepMode::Stop, stuck).workloads;
        let wake = webhooks::Wake {
            backends: &backends,
            pods: &self.informers.of::<Pod>().store().in_cluster(logical_cluster),
            nodes: &self.informers.of::<Node>().store().in_cluster(logical_cluster),
            lacks_pods: job_lacks_pod
                || workloads.iter().any(|workload| workload.ready_pods == 0 && workload.delay.is_none()),
            timeout: cluster.wake_timeout(self.options.wake_timeout),
            now: Timestamp::now(),
        };
        Ok(wake.update_condition(cluster))
    }

    /// Keeps the images for a cold start. This follows the save, whose check of the account's storage limit would
    /// otherwise count them twice. Returns when to try again.
    async fn keep_images_of_saved_nodes(
        &self,
        key: &ObjectKey,
        cached: &Cluster,
        desired: &Cluster,
        logical_cluster: &str,
    ) -> Option<Duration> {
        let image_keeper = self.keepers.images.as_deref()?;
        if desired.suspension_step() != Some(SuspensionStep::Saved) {
            self.saved_images.forget(key);
            return None;
        }
        let has_just_saved = cached.suspension_step() == Some(SuspensionStep::Saving);
        let needs_retry = desired.is_asleep() && self.saved_images.is_unfinished(key);
        if !has_just_saved && !needs_retry {
            return None;
        }
        let running = images::read_running(&self.informers, logical_cluster);
        self.saved_images.keep(image_keeper, key, logical_cluster, running).await
    }

    /// Releases the kept images and values of an awake cluster whose Pods have started. Returns when to try again.
    async fn release_kept(&self, cluster: &Cluster, logical_cluster: &str) -> Option<Duration> {
        if cluster.status.sleep.is_some() || is_stopped(cluster) {
            return None;
        }
        let needed = images::read_needed_revisions(&self.informers, logical_cluster);
        let mut has_more = false;
        if let Some(value_keeper) = &self.keepers.values {
            // Try again after a failure, because a copy can hold a deleted Secret.
            has_more = value_keeper.release(logical_cluster, &needed).await.unwrap_or_else(|error| {
                tracing::warn!(cluster = logical_cluster, %error, "cannot release the values that a sleep has kept");
                true
            });
        }
        if let Some(image_keeper) = &self.keepers.images {
            has_more |= image_keeper.release(logical_cluster, needed).await.unwrap_or_else(|error| {
                tracing::warn!(cluster = logical_cluster, %error, "cannot release the images that a sleep has kept");
                false
            });
        }
        (has_more && !uses_sleep(cluster)).then_some(RELEASE_INTERVAL)
    }

    /// Takes the next step toward zero nodes. Returns whether the cluster still has any.
    async fn shut_down(&self, cluster: &Cluster, target: &Target<'_>) -> Result<bool, BoxError> {
        let Target { key, workspace, tenant } = *target;
        let stuck = self.stuck.get(key);
        let view = observe(tenant, workspace, name(&cluster.metadata), &self.options).await?;
        if view.machines.is_empty() {
            return Ok(false);
        }
        // The caches may not show a new Pod yet. When they do, it wakes the cluster.
        if blockers::find(&cluster.spec.sleep, &[], view.pods.all(), &view.nodes, &view.storage, &stuck).is_none() {
            self.release(&view, target).await?;
        }
        Ok(true)
    }

    /// Like [`Self::shut_down`], for the nodes that a suspension does not save.
    async fn release_empty_nodes(&self, cluster: &Cluster, target: &Target<'_>) -> Result<bool, BoxError> {
        let mut names = self.suspension.empty_nodes(target);
        if names.is_empty() {
            return Ok(false);
        }
        let mut view = observe(target.tenant, target.workspace, name(&cluster.metadata), &self.options).await?;
        // The caches may not show a new Pod yet.
        let still_empty = empty_nodes::find(&view.nodes, view.pods.all());
        names.retain(|node| still_empty.contains(node));
        view.machines.retain(|machine| names.contains(&machine.claim.node));
        let Err(error) = self.release(&view, target).await else { return Ok(true) };
        if error.downcast_ref::<ClientError>().is_none_or(ClientError::is_conflict) {
            return Err(error);
        }
        // An admission policy can refuse the release for ever.
        let mut failed = cluster.clone();
        self.suspension.fail(target, &mut failed, &format!("an empty node cannot be released: {error}"));
        self.clusters.observe(&target.key.cluster, &target.workspace.update_status(&failed).await?);
        Ok(false)
    }

    /// Takes the next step toward the release of the machines in `view`.
    async fn release(&self, view: &View, target: &Target<'_>) -> Result<(), BoxError> {
        let Target { key, workspace, tenant } = *target;
        let stuck = self.stuck.get(key);
        let mut to_stop = view.clone();
        to_stop.pods.all_mut().retain(|pod| !stuck.can_unbind(pod));
        let backends = webhooks::backends(tenant, &self.informers).await?;
        let now = Timestamp::now().as_second();
        // The backends of webhooks stop last, because they may also review the deletion of the other Pods.
        let mut other_pods = to_stop.pods.all().to_vec();
        other_pods.retain(|pod| !backends.iter().any(|backend| webhooks::selects(backend, pod)));
        let step = match shutdown::next_step(&View { pods: other_pods.into(), ..view.clone() }, now) {
            Step::Done => shutdown::next_step(&to_stop, now),
            step => step,
        };
        shutdown::execute(tenant, &step, now).await?;
        match step {
            // A wake that follows immediately must not count these Pods as ready.
            Step::Delete(pods) => {
                for pod in pods {
                    let pod_key = ObjectKey::of(tenant.cluster_name().clone(), &pod.metadata);
                    self.informers.of::<Pod>().store().assume_deleting(&pod_key, uid(&pod.metadata));
                }
            }
            Step::Done => {
                stuck.unbind(tenant, view).await?;
                for machine in &view.machines {
                    let options = DeleteOptions::default();
                    shutdown::ignore_missing(workspace.delete::<NodeClaim>("", &machine.claim.name, &options).await)?;
                }
            }
            Step::Cordon(_) | Step::Wait => {}
        }
        Ok(())
    }
}

#[async_trait]
impl Reconciler for SleepReconciler {
    fn forget(&self, key: &ObjectKey) {
        self.woken.lock().remove(key);
        self.timers().remove(key);
        self.suspension.forget(key);
        self.stuck.forget(key);
        self.saved_images.forget(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let has_woken = self.woken.lock().remove(key);
        let Some(cached) = self.clusters.get(key).filter(|cluster| cluster.metadata.deletion_timestamp.is_none())
        else {
            self.timers().remove(key);
            self.suspension.forget(key);
            self.stuck.forget(key);
            self.saved_images.forget(key);
            return Ok(Action::Done);
        };
        let Some(logical_cluster) = cached.status.logical_cluster.as_deref() else { return Ok(Action::Done) };
        let (tenant, workspace) = (self.client.cluster(logical_cluster), self.client.cluster(key.cluster.clone()));
        if has_woken {
            self.informers.reset_backoffs(logical_cluster);
        }
        let work = self.latest_work(&cached, logical_cluster).await?;
        let mut desired = Cluster::clone(&cached);
        let target = Target { key, workspace: &workspace, tenant: &tenant };
        let resumption = self.suspension.continue_wake(&target, &mut desired).await?;
        let mode = self.suspension.choose_mode(&target, &mut desired).await;
        self.stuck.refresh(&self.informers, &tenant, self.keepers.values.as_deref(), key, &desired).await;
        let (next_decision, wake) =
            self.apply_decision(key, &mut desired, logical_cluster, mode, &resumption, work.as_ref()).await;
        self.suspension.follow_decision(&target, &mut desired, mode).await?;
        let next_copy = self.keep_images_of_saved_nodes(key, &cached, &desired, logical_cluster).await;
        self.suspension.wakes.observe(key, &cached, &mut desired, wake);
        let refusal_expiry = request::expire_refusal(&mut desired, Timestamp::now());
        let has_stopped_pods = cached.is_asleep() && cached.suspension_step().is_none();
        let starts_cold = has_stopped_pods || resumption == Resumption::Discarded;
        let webhook_progress = self.wait_for_webhooks(&tenant, &mut desired, &self.stuck.get(key), starts_cold).await?;
        if has_stopped_pods
            && !desired.is_asleep()
            && cached.is_running()
            && !cached.is_offline()
            && let Err(error) = uncordon_nodes(&workspace, &tenant).await
        {
            tracing::info!(cluster = %key, %error, "cannot reuse the remaining nodes of a waking cluster");
        }
        if desired.is_asleep() && !cached.is_asleep() {
            self.options.traffic.run_sleep_hook(&cached).await;
        }
        if desired.status != cached.status {
            self.clusters.observe(&key.cluster, &workspace.update_status(&desired).await?);
            if desired.sleep_phase() != cached.sleep_phase() {
                tracing::info!(cluster = %key, phase = desired.display_phase(), "the sleep phase changed");
            }
        }
        self.suspension.acknowledge(key, &desired);
        for backend in &webhook_progress.abandoned {
            let message = "The waking cluster no longer waits for this Service's admission webhook, which does not \
                respond. New Pods follow the webhook's failurePolicy";
            self.events.warning(tenant.cluster_name(), &**backend, "WebhookUnavailable", message);
        }
        if request::is_pending(&cached) {
            self.clusters.observe(&key.cluster, &request::acknowledge(&workspace, &cached).await?);
        }
        // Stop the Pods only if the status already said Asleep when this reconcile began. A request may have arrived
        // just before that status was written. By now it has been recorded, and has cancelled the sleep.
        let mut is_releasing = false;
        if has_stopped_pods && desired.is_asleep() {
            is_releasing = self.shut_down(&cached, &target).await?;
        } else if cached.suspension_step() == Some(SuspensionStep::Preparing) && desired.is_asleep() {
            is_releasing = self.release_empty_nodes(&desired, &target).await?;
        }
        let next_attempt = match resumption {
            _ if is_releasing => Some(self.options.observe_interval),
            Resumption::Blocked { retry_after, .. } => Some(retry_after),
            _ if desired.suspension_step() == Some(SuspensionStep::Discarding) => Some(self.options.observe_interval),
            _ => None,
        };
        let next_release = self.release_kept(&desired, logical_cluster).await;
        let delays =
            [next_decision, refusal_expiry, webhook_progress.recheck_after, next_attempt, next_copy, next_release];
        Ok(delays.into_iter().flatten().min().map_or(Action::Done, Action::After))
    }
}

/// Whether the cluster sleeps when it is idle, or has not yet woken from a sleep that the user requested.
fn uses_sleep(cluster: &Cluster) -> bool {
    (cluster.spec.sleep.after_seconds.is_some() || cluster.status.sleep.is_some()) && !is_stopped(cluster)
}

fn is_stopped(cluster: &Cluster) -> bool {
    matches!(cluster.display_phase(), api::STOPPED | api::SUSPENDED | api::OFFLINE)
}

/// Returns to service the nodes that an interrupted shutdown has cordoned but not yet released.
async fn uncordon_nodes(workspace: &Client, tenant: &Client) -> Result<(), BoxError> {
    for node in tenant.list_without_managed_fields::<Node>("", &ListOptions::default()).await? {
        // A NodeClaim has the name of its Node.
        let node_name = name(&node.metadata);
        if draining_since(&node).is_some()
            && let Some(claim) = workspace.get::<NodeClaim>("", node_name).await?
            && claim.metadata.deletion_timestamp.is_none()
        {
            shutdown::set_cordon(tenant, node_name, None).await?;
        }
    }
    Ok(())
}
