//! The worker of one Pod: executes its plan, handles the reports of its tasks and writes its status.
//!
//! A *plan* is the list of next actions that a pure function derives from the Pod's spec and observed state. Slow
//! actions, such as starting a container, run as tasks that send their results back as *reports*. The worker applies
//! each report to the state and plans again.

mod outbound;
mod publish;
mod reports;
mod updates;

use super::admission::Refusal;
use super::context::Context;
use super::model::{ContainerState, Phase, PodState, SandboxPhase, find_container, has_terminal_phase};
use super::plan::{Action, EVICTED, build_plan, grace_period_seconds, is_finished, is_terminating, start_backoff};
use super::resize::allocated_resources;
use super::sandbox::{self, PodSandbox, TokenCache};
use super::start::{self, StartJob};
use super::stop::{self, StopJob};
use super::views::ProbeCounts;
use super::{probe, start::pod_ip};
use crate::annotations;
use crate::container::ExitStatus;
use crate::container::logs::PodLogs;
use crate::stored_status::AcknowledgedWrite;
use crate::suspension::{self, ThawGuard};
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use node_api::apps::PROBE_EARLY_ANNOTATION;
use node_api::exhaustion::Exhaustion;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

/// Maximum number of plans that one reconcile executes.
const MAX_PLAN_ROUNDS: usize = 64;
/// How long a worker sleeps if it has no pending deadline.
const IDLE_WAKE_INTERVAL: Duration = Duration::from_secs(3600);

/// The desired state of a Pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct DesiredPod {
    /// The object, as last seen, with the resources that the node has allocated to it.
    pub(crate) pod: Arc<Pod>,
    /// Whether the object has been removed from the API server.
    pub(crate) removed_from_api: bool,
    /// The eviction message, if the Pod must be evicted.
    pub(crate) eviction_message: Option<String>,
    /// How and when a memory or disk check last found that the Pod has exhausted the node.
    pub(crate) exhaustion: Option<(Exhaustion, Timestamp)>,
    /// Why the node has not admitted the Pod.
    pub(crate) rejection: Option<Refusal>,
    /// Why the node has not admitted the requested resize.
    pub(crate) pending_resize: Option<Refusal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    Startup,
    Liveness,
    Readiness,
}

/// A message from one of a Pod's tasks to its worker. `name` and `id` identify a container.
#[derive(Debug)]
pub(crate) enum Report {
    /// Sandbox setup has finished.
    SetUp(Result<PodSandbox, String>),
    /// The sandbox has been removed.
    TornDown,
    /// A container has failed because the Pod has exhausted the node.
    Exhausted(Exhaustion),
    Pulled {
        name: String,
        image_id: String,
    },
    Started {
        name: String,
        id: String,
        started_at: Timestamp,
    },
    /// Pulling or configuring the container failed. It stays waiting and is retried.
    PreparationFailed {
        name: String,
        reason: &'static str,
        message: String,
    },
    /// The process could not be started, which counts as a termination.
    ProcessStartFailed {
        name: String,
        message: String,
    },
    Cancelled {
        name: String,
    },
    Exited {
        name: String,
        id: String,
        status: Option<ExitStatus>,
        message: String,
    },
    Probe {
        name: String,
        id: String,
        kind: ProbeKind,
        /// Whether the probe has passed or failed, or `None` if it has not reached its threshold.
        verdict: Option<bool>,
        message: String,
    },
}

struct Worker {
    context: Arc<Context>,
    pod: Arc<Pod>,
    state: PodState,
    sandbox: PodSandbox,
    tokens: TokenCache,
    tasks: JoinSet<()>,
    reports: mpsc::Sender<Report>,
    cancellations: BTreeMap<String, Arc<Notify>>,
    probes: BTreeMap<String, Vec<(ProbeKind, AbortHandle)>>,
    /// The containers whose last start was not checked against a block of outbound connections.
    started_unblocked: BTreeSet<String>,
    /// The results of each container's probes.
    probe_counts: BTreeMap<String, Vec<ProbeCounts>>,
    /// `None` before the first status write, and after one that failed.
    last_write: Option<AcknowledgedWrite>,
    status_written_at: tokio::time::Instant,
    /// Whether the Pod was in a terminal phase before this worker started.
    already_terminal: bool,
    refresh_at: Timestamp,
    /// The latest task that refreshes the volumes.
    refresh_task: Option<AbortHandle>,
}

/// Runs a Pod until its object is removed, which a finalizer can delay. Dropping the future aborts the Pod's tasks.
pub(crate) async fn run(context: Arc<Context>, mut desired: watch::Receiver<DesiredPod>) {
    let initial = desired.borrow_and_update().clone();
    let pod = initial.pod.clone();
    let (reports, mut report_receiver) = mpsc::channel(context.options.report_channel_capacity);
    let already_terminal = has_terminal_phase(&pod);
    let now = Timestamp::now();
    let mut worker = Worker {
        refresh_at: now + to_signed(context.options.volume_refresh_interval),
        context,
        pod,
        state: PodState::default(),
        sandbox: PodSandbox::default(),
        tokens: TokenCache::default(),
        tasks: JoinSet::new(),
        reports,
        cancellations: BTreeMap::new(),
        probes: BTreeMap::new(),
        started_unblocked: BTreeSet::new(),
        probe_counts: BTreeMap::new(),
        last_write: None,
        status_written_at: tokio::time::Instant::now(),
        already_terminal,
        refresh_task: None,
    };
    worker.state.accepted_at =
        Some(worker.pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map_or(now, |time| time.0));
    if already_terminal {
        worker.state.sandbox = SandboxPhase::Removed;
        // Prevent its containers from running again.
        worker.state.failure = Some((String::new(), String::new()));
    } else if let Some(Refusal { reason, message }) = initial.rejection.clone() {
        worker.context.recorder.warning(&worker.pod, None, &reason, message.clone());
        worker.state.sandbox = SandboxPhase::Removed;
        worker.state.failure = Some((reason, message));
    }
    worker.set_desired(initial);
    let mut resumes = suspension::subscribe_to_resumes();
    let mut outbound_setting = worker.outbound().map(|outbound| outbound.subscribe());
    loop {
        worker.kill_node_controllers();
        // NetworkPolicies must see changes to the Pod's labels.
        if let (Some(controller), Some(network)) = (&worker.context.network, &worker.sandbox.network) {
            controller.set_pod(&worker.pod, network.address);
        }
        let wake_at = worker.reconcile(Timestamp::now()).await;
        if worker.state.delete_accepted && worker.state.removed_from_api {
            break;
        }
        worker.publish_view();
        let must_retry = !worker.write_status().await;
        let now = Timestamp::now();
        let mut sleep_time = wake_at.map_or(IDLE_WAKE_INTERVAL, |at| to_unsigned(at.duration_since(now)));
        if must_retry {
            sleep_time = sleep_time.min(worker.context.options.retry_delay);
        }
        if worker.can_refresh_volumes() {
            sleep_time = sleep_time.min(to_unsigned(worker.refresh_at.duration_since(now)));
        }
        tokio::select! {
            Some(report) = report_receiver.recv() => worker.handle_report(report, Timestamp::now()),
            changed = desired.changed() => {
                if changed.is_err() {
                    break;
                }
                let next = desired.borrow_and_update().clone();
                worker.set_desired(next);
            }
            Some(_) = worker.tasks.join_next() => {}
            Some(Ok(())) = OptionFuture::from(outbound_setting.as_mut().map(watch::Receiver::changed)) => {}
            Ok(guard) = resumes.recv() => {
                worker.handle_resume(guard, Timestamp::now());
                // The containers were frozen, so the reconcile is not urgent.
                tokio::time::sleep(suspension::CATCH_UP_DELAY).await;
            }
            () = tokio::time::sleep(sleep_time.max(Duration::from_millis(1))) => worker.handle_timers(Timestamp::now()),
        }
        // Handle all queued reports before reconciling.
        while let Ok(report) = report_receiver.try_recv() {
            worker.handle_report(report, Timestamp::now());
        }
    }
    drop(resumes);
    worker.tasks.shutdown().await;
    worker.clean_up().await;
}

fn to_signed(duration: Duration) -> SignedDuration {
    SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

fn to_unsigned(duration: SignedDuration) -> Duration {
    Duration::try_from(duration).unwrap_or(Duration::ZERO)
}

impl Worker {
    fn uid(&self) -> String {
        self.pod.metadata.uid.clone().unwrap_or_default()
    }

    fn logs(&self) -> PodLogs {
        PodLogs {
            log_root: self.context.log_root.clone(),
            namespace: self.pod.metadata.namespace.clone().unwrap_or_default(),
            pod: self.pod.metadata.name.clone().unwrap_or_default(),
            uid: self.uid(),
        }
    }

    fn container_mut(&mut self, name: &str) -> &mut ContainerState {
        self.state.containers.entry(name.to_owned()).or_default()
    }

    fn set_desired(&mut self, desired: DesiredPod) {
        let previous_grace_seconds = grace_period_seconds(&self.pod, &self.state);
        if desired.pod.metadata.generation != self.pod.metadata.generation {
            self.state.resize_error = None;
            self.state.retry_failed_starts(Timestamp::now());
        }
        let metadata = &desired.pod.metadata;
        if metadata.labels != self.pod.metadata.labels || metadata.annotations != self.pod.metadata.annotations {
            self.refresh_at = Timestamp::now();
        }
        self.pod = desired.pod;
        self.state.removed_from_api |= desired.removed_from_api;
        self.set_pending_resize(desired.pending_resize);
        self.state.exhaustion =
            self.state.exhaustion.into_iter().chain(desired.exhaustion).max_by_key(|(_, time)| *time);
        if let Some(message) = desired.eviction_message {
            self.evict(message);
        }
        let grace_seconds = grace_period_seconds(&self.pod, &self.state);
        if grace_seconds < previous_grace_seconds {
            self.shorten_grace_period(grace_seconds);
        }
    }

    /// Gives the containers that are already stopping at most `grace_seconds` more, as after `kubectl delete --force`.
    fn shorten_grace_period(&mut self, grace_seconds: i64) {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(grace_seconds.unsigned_abs());
        for observed in self.state.containers.values() {
            if let Phase::Running { id, stopping: true, .. } = &observed.phase {
                self.tasks.spawn(stop::kill_at(self.context.clone(), id.clone(), deadline).boxed());
            }
        }
    }

    /// Executes plans until no action is left. Returns when to reconcile again.
    async fn reconcile(&mut self, now: Timestamp) -> Option<Timestamp> {
        // Each action changes the state, so this converges. The bound guards against bugs.
        for _ in 0..MAX_PLAN_ROUNDS {
            let plan = build_plan(&self.pod, &self.state, now);
            if plan.actions.is_empty() {
                return self.next_wake(plan.wake_at);
            }
            for action in plan.actions {
                self.perform(action).await;
            }
        }
        Some(now + to_signed(self.context.options.retry_delay))
    }

    /// Returns the earlier of `wake_at` and the next transition from `ErrImagePull` to `ImagePullBackOff`.
    fn next_wake(&self, wake_at: Option<Timestamp>) -> Option<Timestamp> {
        let failed_pulls =
            self.state.containers.values().filter(
                |observed| matches!(&observed.phase, Phase::Waiting { reason, .. } if reason == "ErrImagePull"),
            );
        let next_transition = failed_pulls
            .filter_map(|observed| {
                Some(observed.retry_at? - start_backoff(observed.consecutive_failures) + PULL_ERROR_DURATION)
            })
            .min();
        match (wake_at, next_transition) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Moves failed pulls to `ImagePullBackOff` and refreshes volumes, when either is due.
    fn handle_timers(&mut self, now: Timestamp) {
        for (name, observed) in &mut self.state.containers {
            let Some(retry_at) = observed.retry_at else { continue };
            if let Phase::Waiting { reason, message } = &mut observed.phase
                && reason == "ErrImagePull"
                && now >= retry_at - start_backoff(observed.consecutive_failures) + PULL_ERROR_DURATION
            {
                let image =
                    find_container(&self.pod, name).and_then(|(_, spec)| spec.image.clone()).unwrap_or_default();
                *reason = "ImagePullBackOff".into();
                *message = format!("Back-off pulling image {image:?}: ErrImagePull: {message}");
                let event_message = format!("Back-off pulling image {image:?}");
                self.context.recorder.normal(&self.pod, Some(name), "BackOff", event_message);
            }
        }
        if now >= self.refresh_at && self.can_refresh_volumes() {
            self.refresh_volumes(now, None);
        }
    }

    /// Renews the tokens that are due before the containers run again. The other files can wait.
    fn handle_resume(&mut self, guard: ThawGuard, now: Timestamp) {
        self.state.retry_failed_starts(now + suspension::CATCH_UP_DELAY);
        let has_due_token = self.tokens.lock().values().any(|(_, renew_at)| now >= *renew_at);
        if has_due_token {
            self.refresh_volumes(now, Some(guard));
        } else {
            self.refresh_at = now + suspension::CATCH_UP_DELAY;
        }
    }

    /// A refresh waits for the setup and for the previous refresh, which could overwrite its files with older ones.
    fn can_refresh_volumes(&self) -> bool {
        self.state.sandbox == SandboxPhase::Ready
            && super::volumes::needs_refresh(&self.pod)
            && self.refresh_task.as_ref().is_none_or(AbortHandle::is_finished)
    }

    fn refresh_volumes(&mut self, now: Timestamp, guard: Option<ThawGuard>) {
        self.refresh_at = now + to_signed(self.context.options.volume_refresh_interval);
        if self.state.sandbox == SandboxPhase::Ready && super::volumes::needs_refresh(&self.pod) {
            let context = self.context.clone();
            let pod = self.pod.clone();
            let tokens = self.tokens.clone();
            let pod_ip = self.state.pod_ip;
            let start_values = self.sandbox.start_values.clone();
            let task = self.spawn(async move {
                if let Err(message) = sandbox::refresh_volumes(&context, &pod, pod_ip, &tokens, &start_values).await {
                    context.recorder.warning(&pod, None, "FailedMount", message);
                }
                drop(guard);
            });
            self.refresh_task = Some(task);
        }
    }

    /// Spawns a task. Boxing avoids instantiating tokio's task code for each future type.
    fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.tasks.spawn(work.boxed())
    }

    async fn perform(&mut self, action: Action) {
        match action {
            Action::SetUp => {
                self.state.sandbox = SandboxPhase::Creating;
                let (context, pod, reports) = (self.context.clone(), self.pod.clone(), self.reports.clone());
                let tokens = self.tokens.clone();
                self.spawn(async move {
                    let result = sandbox::set_up(&context, &pod, &tokens).await;
                    if let Err(message) = &result {
                        context.recorder.warning(&pod, None, "FailedMount", message.clone());
                    }
                    let _ = reports.send(Report::SetUp(result)).await;
                });
            }
            Action::Start(name) => self.start_container(name),
            Action::Stop { name, grace_seconds } => {
                let event_message = format!("Stopping container {name}");
                self.context.recorder.normal(&self.pod, Some(&name), "Killing", event_message);
                self.stop_container(&name, grace_seconds);
            }
            Action::Resize(name) => self.resize_container(&name),
            Action::Restart(name, cause) => self.restart_container(&name, cause),
            Action::CancelStart(name) => {
                if let Some(cancel) = self.cancellations.get(&name) {
                    cancel.notify_one();
                }
                // Prevent a second cancellation until the start task has reported.
                self.container_mut(&name).phase = Phase::Starting { image_pulled: true };
            }
            Action::TearDown => {
                self.state.sandbox = SandboxPhase::Removing;
                let (context, uid, reports) = (self.context.clone(), self.uid(), self.reports.clone());
                let sandbox = std::mem::take(&mut self.sandbox);
                self.spawn(async move {
                    sandbox::tear_down(&context, &uid, sandbox).await;
                    let _ = reports.send(Report::TornDown).await;
                });
            }
            Action::Fail { reason, message } => {
                self.context.recorder.normal(&self.pod, None, "DeadlineExceeded", message.clone());
                self.state.failure = Some((reason, message));
            }
            Action::Delete => self.delete().await,
        }
    }

    /// Marks the Pod as evicted, unless it is already terminating or finished.
    fn evict(&mut self, message: String) {
        if !is_terminating(&self.pod, &self.state) && !is_finished(&self.pod, &self.state) {
            self.context.recorder.warning(&self.pod, None, EVICTED, message.clone());
            self.state.failure = Some((EVICTED.to_owned(), message));
        }
    }

    fn start_container(&mut self, name: String) {
        if self.blocks_outbound() {
            self.started_unblocked.remove(&name);
        } else {
            self.started_unblocked.insert(name.clone());
        }
        let observed = self.state.containers.entry(name.clone()).or_default();
        if let Some((_, container)) = find_container(&self.pod, &name) {
            observed.resources = Some(allocated_resources(&self.pod, &container));
            observed.image.clone_from(&container.image);
        }
        if let Phase::Terminated(termination) = &observed.phase {
            observed.last_termination = Some(termination.clone());
            observed.restart_count = observed.restart_count.saturating_add(1);
        }
        observed.phase = Phase::Starting { image_pulled: false };
        observed.retry_at = None;
        let attempt = observed.restart_count;
        let cancel = Arc::new(Notify::new());
        self.cancellations.insert(name.clone(), cancel.clone());
        let job = StartJob { pod: self.pod.clone(), name, attempt, sandbox: self.sandbox.clone(), cancel };
        self.spawn(start::start(self.context.clone(), job, self.reports.clone()));
    }

    fn stop_container(&mut self, name: &str, grace_seconds: i64) {
        let Phase::Running { id, stopping: stopping @ false, .. } = &mut self.container_mut(name).phase else { return };
        *stopping = true;
        let id = id.clone();
        // A stopping container may still serve traffic, so its readiness probe continues.
        self.abort_probes(name, |kind| kind != ProbeKind::Readiness);
        let job = StopJob {
            pod: self.pod.clone(),
            container_name: name.to_owned(),
            container_id: id,
            pod_ip: pod_ip(&self.context, self.sandbox.network.as_ref()),
            grace_period: Duration::from_secs(u64::try_from(grace_seconds).unwrap_or(1)),
        };
        self.spawn(stop::stop(self.context.clone(), job));
    }

    fn abort_probes(&mut self, name: &str, filter: impl Fn(ProbeKind) -> bool) {
        let probes = self.probes.entry(name.to_owned()).or_default();
        for (_, probe) in probes.extract_if(.., |(kind, _)| filter(*kind)) {
            probe.abort();
        }
    }

    fn start_probes(&mut self, name: &str, id: &str, kinds: &[ProbeKind]) {
        let Some((_, spec)) = find_container(&self.pod, name) else { return };
        let mut probe_tasks = Vec::new();
        for kind in kinds {
            let probe = match kind {
                ProbeKind::Startup => &spec.startup_probe,
                ProbeKind::Liveness => &spec.liveness_probe,
                ProbeKind::Readiness => &spec.readiness_probe,
            };
            let Some(probe) = probe.clone() else { continue };
            probe_tasks.push((
                *kind,
                self.tasks.spawn(
                    probe::run_periodically(
                        self.context.engine.clone(),
                        *kind,
                        probe,
                        annotations::is_true(&self.pod.metadata, PROBE_EARLY_ANNOTATION),
                        name.to_owned(),
                        id.to_owned(),
                        pod_ip(&self.context, self.sandbox.network.as_ref()),
                        spec.ports.clone(),
                        self.reports.clone(),
                    )
                    .boxed(),
                ),
            ));
        }
        self.probes.entry(name.to_owned()).or_default().extend(probe_tasks);
    }

    /// Removes the Pod's sandbox, logs and directory.
    async fn clean_up(&mut self) {
        let uid = self.uid();
        self.context.pod_views.remove(&uid);
        sandbox::tear_down(&self.context, &uid, std::mem::take(&mut self.sandbox)).await;
        let logs = self.logs();
        let dir = self.context.pod_dir(&uid);
        let _ = runtime::spawn_blocking(move || {
            logs.remove();
            let _ = os_linux::tree::remove(&dir);
        })
        .await;
    }
}

/// How long a failed pull shows as `ErrImagePull`.
const PULL_ERROR_DURATION: SignedDuration = SignedDuration::from_secs(2);
