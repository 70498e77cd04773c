//! The worker of one Pod: executes its plan, handles the reports of its tasks and writes its status.

mod reports;

use super::context::Context;
use super::ephemeral::{as_container, ephemeral};
use super::model::{ContainerState, Phase, PodState, Role, Sandbox, container, containers};
use super::plan::{Action, EVICTED, is_finished, is_terminating, plan, retry_delay};
use super::sandbox::{self, PodSandbox, SandboxTokens};
use super::start::{self, Job};
use super::status::{status, waiting_reason};
use super::stop::{self, StopJob};
use super::views::{ContainerView, PodView};
use super::{probe, start::address};
use crate::container::ExitStatus;
use controller_runtime::{ApiKind, DeleteOptions, Patch};
use futures_util::FutureExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

/// The desired state of a Pod.
#[derive(Clone, Debug)]
pub(crate) struct Desired {
    /// The object, as last seen.
    pub(crate) pod: Arc<Pod>,
    /// Whether the object has been removed from the API server.
    pub(crate) gone: bool,
    /// The eviction message, if the Pod must be evicted.
    pub(crate) evicted: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    Startup,
    Liveness,
    Readiness,
}

/// A message from one of a Pod's tasks to its worker.
#[derive(Debug)]
pub(crate) enum Report {
    /// Sandbox setup has finished.
    SetUp(Result<PodSandbox, String>),
    /// The sandbox has been removed.
    TornDown,
    /// The files of the volumes have been refreshed.
    Refreshed,
    Pulled {
        name: String,
        image_id: String,
    },
    Started {
        name: String,
        id: String,
        at: Timestamp,
    },
    /// Pulling or configuring the container failed. It stays waiting and is retried.
    StartFailed {
        name: String,
        reason: &'static str,
        message: String,
    },
    /// The process could not be started, which counts as a termination.
    NotStarted {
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
        verdict: Option<bool>,
        message: String,
    },
}

struct Worker {
    context: Arc<Context>,
    pod: Arc<Pod>,
    state: PodState,
    sandbox: PodSandbox,
    tokens: SandboxTokens,
    tasks: JoinSet<()>,
    reports: mpsc::Sender<Report>,
    cancellations: BTreeMap<String, Arc<Notify>>,
    probes: BTreeMap<String, Vec<(ProbeKind, AbortHandle)>>,
    written: Option<Value>,
    /// Whether the Pod was in a terminal phase before this worker started.
    already_terminal: bool,
    refresh_at: Timestamp,
}

/// Runs a Pod until its object is removed, which a finalizer can delay. Dropping the future aborts the Pod's tasks.
pub(crate) async fn run(context: Arc<Context>, mut desired: watch::Receiver<Desired>) {
    let pod = desired.borrow_and_update().pod.clone();
    let (reports, mut inbox) = mpsc::channel(context.options.reports);
    let already_terminal =
        matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"));
    let now = Timestamp::now();
    let mut worker = Worker {
        refresh_at: now + signed(context.options.refresh),
        context,
        pod,
        state: PodState::default(),
        sandbox: PodSandbox::default(),
        tokens: SandboxTokens::default(),
        tasks: JoinSet::new(),
        reports,
        cancellations: BTreeMap::new(),
        probes: BTreeMap::new(),
        written: None,
        already_terminal,
    };
    worker.state.accepted_at =
        Some(worker.pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map_or(now, |time| time.0));
    if already_terminal {
        worker.state.sandbox = Sandbox::Removed;
        // Prevent its containers from running again.
        worker.state.failed = Some((String::new(), String::new()));
    }
    loop {
        let wake_at = worker.reconcile(Timestamp::now()).await;
        if worker.state.deleted && worker.state.gone {
            break;
        }
        worker.publish();
        let retry = !worker.write_status().await;
        let now = Timestamp::now();
        let mut until = wake_at.map_or(Duration::from_secs(3600), |at| unsigned(at.duration_since(now)));
        if retry {
            until = until.min(worker.context.options.retry);
        }
        if worker.state.sandbox == Sandbox::Ready && super::volumes::needs_refresh(&worker.pod) {
            until = until.min(unsigned(worker.refresh_at.duration_since(now)));
        }
        tokio::select! {
            Some(report) = inbox.recv() => worker.handle_report(report, Timestamp::now()),
            changed = desired.changed() => {
                if changed.is_err() {
                    break;
                }
                let next = desired.borrow_and_update().clone();
                worker.pod = next.pod;
                worker.state.gone |= next.gone;
                if let Some(message) = next.evicted {
                    worker.evict(message);
                }
            }
            Some(_) = worker.tasks.join_next() => {}
            () = tokio::time::sleep(until.max(Duration::from_millis(1))) => worker.tick(Timestamp::now()),
        }
        // Handle all queued reports before reconciling.
        while let Ok(report) = inbox.try_recv() {
            worker.handle_report(report, Timestamp::now());
        }
    }
    worker.tasks.shutdown().await;
    worker.clean_up().await;
}

fn signed(duration: Duration) -> SignedDuration {
    SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

fn unsigned(duration: SignedDuration) -> Duration {
    Duration::try_from(duration).unwrap_or(Duration::ZERO)
}

impl Worker {
    fn uid(&self) -> String {
        self.pod.metadata.uid.clone().unwrap_or_default()
    }

    fn container_mut(&mut self, name: &str) -> &mut ContainerState {
        self.state.containers.entry(name.to_owned()).or_default()
    }

    /// Executes plans until no action is left. Returns when to reconcile again.
    async fn reconcile(&mut self, now: Timestamp) -> Option<Timestamp> {
        // Each action changes the state, so this converges. The bound guards against bugs.
        for _ in 0..64 {
            let plan = plan(&self.pod, &self.state, now);
            if plan.actions.is_empty() {
                return self.next_wake(plan.wake_at);
            }
            for action in plan.actions {
                self.perform(action).await;
            }
        }
        Some(now + signed(self.context.options.retry))
    }

    /// Returns the earlier of `wake_at` and the next transition from `ErrImagePull` to `ImagePullBackOff`.
    fn next_wake(&self, wake_at: Option<Timestamp>) -> Option<Timestamp> {
        let failed =
            self.state.containers.values().filter(
                |observed| matches!(&observed.phase, Phase::Waiting { reason, .. } if reason == "ErrImagePull"),
            );
        let soonest = failed
            .filter_map(|observed| Some(observed.retry_at? - retry_delay(observed.failures) + PULL_ERROR_DURATION))
            .min();
        match (wake_at, soonest) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    fn tick(&mut self, now: Timestamp) {
        for (name, observed) in &mut self.state.containers {
            let Some(retry_at) = observed.retry_at else { continue };
            if let Phase::Waiting { reason, message } = &mut observed.phase
                && reason == "ErrImagePull"
                && now >= retry_at - retry_delay(observed.failures) + PULL_ERROR_DURATION
            {
                let image = container(&self.pod, name).and_then(|(_, spec)| spec.image.clone()).unwrap_or_default();
                *reason = "ImagePullBackOff".into();
                *message = format!("Back-off pulling image {image:?}: ErrImagePull: {message}");
                let text = format!("Back-off pulling image {image:?}");
                self.context.recorder.pod(&self.pod, Some(name), false, "BackOff", text);
            }
        }
        if now >= self.refresh_at {
            self.refresh_at = now + signed(self.context.options.refresh);
            if self.state.sandbox == Sandbox::Ready && super::volumes::needs_refresh(&self.pod) {
                let (context, pod, reports) = (self.context.clone(), self.pod.clone(), self.reports.clone());
                let (tokens, address) = (self.tokens.clone(), self.state.address);
                self.spawn(async move {
                    if let Err(message) = sandbox::volumes(&context, &pod, address, &tokens).await {
                        context.recorder.pod(&pod, None, true, "FailedMount", message);
                    }
                    let _ = reports.send(Report::Refreshed).await;
                });
            }
        }
    }

    /// Spawns a task. Boxing avoids instantiating tokio's task code for each future type.
    fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.tasks.spawn(work.boxed())
    }

    async fn perform(&mut self, action: Action) {
        match action {
            Action::SetUp => {
                self.state.sandbox = Sandbox::Creating;
                let (context, pod, reports) = (self.context.clone(), self.pod.clone(), self.reports.clone());
                let tokens = self.tokens.clone();
                self.spawn(async move {
                    let result = sandbox::set_up(&context, &pod, &tokens).await;
                    if let Err(message) = &result {
                        context.recorder.pod(&pod, None, true, "FailedMount", message.clone());
                    }
                    let _ = reports.send(Report::SetUp(result)).await;
                });
            }
            Action::Start(name) => self.start(name),
            Action::Stop { name, grace } => {
                let text = format!("Stopping container {name}");
                self.context.recorder.pod(&self.pod, Some(&name), false, "Killing", text);
                self.stop(&name, grace);
            }
            Action::CancelStart(name) => {
                if let Some(cancel) = self.cancellations.get(&name) {
                    cancel.notify_one();
                }
                // Prevent a second cancellation until the start task has reported.
                self.container_mut(&name).phase = Phase::Starting { pulled: true };
            }
            Action::TearDown => {
                self.state.sandbox = Sandbox::Removing;
                let (context, uid, reports) = (self.context.clone(), self.uid(), self.reports.clone());
                let sandbox = std::mem::take(&mut self.sandbox);
                self.spawn(async move {
                    sandbox::tear_down(&context, &uid, sandbox).await;
                    let _ = reports.send(Report::TornDown).await;
                });
            }
            Action::Fail { reason, message } => {
                self.context.recorder.pod(&self.pod, None, false, "DeadlineExceeded", message.clone());
                self.state.failed = Some((reason, message));
            }
            Action::Delete => self.delete().await,
        }
    }

    /// Marks the Pod as evicted, unless it is already terminating or finished.
    fn evict(&mut self, message: String) {
        if !is_terminating(&self.pod, &self.state) && !is_finished(&self.pod, &self.state) {
            self.context.recorder.pod(&self.pod, None, true, EVICTED, message.clone());
            self.state.failed = Some((EVICTED.to_owned(), message));
        }
    }

    fn start(&mut self, name: String) {
        let observed = self.container_mut(&name);
        if let Phase::Terminated(ended) = &observed.phase {
            observed.last = Some(ended.clone());
            observed.restarts = observed.restarts.saturating_add(1);
        }
        observed.phase = Phase::Starting { pulled: false };
        observed.retry_at = None;
        let attempt = observed.restarts;
        let cancel = Arc::new(Notify::new());
        self.cancellations.insert(name.clone(), cancel.clone());
        let job = Job { pod: self.pod.clone(), name, attempt, sandbox: self.sandbox.clone(), cancel };
        self.spawn(start::start(self.context.clone(), job, self.reports.clone()));
    }

    fn stop(&mut self, name: &str, grace: i64) {
        let Phase::Running { id, stopping, .. } = &mut self.container_mut(name).phase else { return };
        *stopping = true;
        let id = id.clone();
        // A stopping container may still serve traffic, so its readiness probe continues.
        self.abort_probes(name, |kind| kind != ProbeKind::Readiness);
        let job = StopJob {
            pod: self.pod.clone(),
            name: name.to_owned(),
            id,
            address: address(&self.context, self.sandbox.network.as_ref()),
            grace: Duration::from_secs(u64::try_from(grace).unwrap_or(1)),
        };
        self.spawn(stop::stop(self.context.clone(), job));
    }

    fn abort_probes(&mut self, name: &str, filter: impl Fn(ProbeKind) -> bool) {
        let probes = self.probes.entry(name.to_owned()).or_default();
        for (_, probe) in probes.extract_if(.., |(kind, _)| filter(*kind)) {
            probe.abort();
        }
    }

    fn probe(&mut self, name: &str, id: &str, kinds: &[ProbeKind]) {
        let Some((_, spec)) = container(&self.pod, name) else { return };
        let mut started = Vec::new();
        for kind in kinds {
            let probe = match kind {
                ProbeKind::Startup => &spec.startup_probe,
                ProbeKind::Liveness => &spec.liveness_probe,
                ProbeKind::Readiness => &spec.readiness_probe,
            };
            let Some(probe) = probe.clone() else { continue };
            started.push((
                *kind,
                self.tasks.spawn(
                    probe::watch(
                        self.context.engine.clone(),
                        *kind,
                        probe,
                        name.to_owned(),
                        id.to_owned(),
                        address(&self.context, self.sandbox.network.as_ref()),
                        spec.ports.clone(),
                        self.reports.clone(),
                    )
                    .boxed(),
                ),
            ));
        }
        self.probes.entry(name.to_owned()).or_default().extend(started);
    }

    /// Publishes the state of the containers for logs, exec and attach.
    fn publish(&self) {
        let metadata = &self.pod.metadata;
        let view = |role, spec: &k8s_openapi::api::core::v1::Container| {
            let observed = self.state.container(&spec.name);
            let id = match &observed.phase {
                Phase::Running { id, .. } => Some(id.clone()),
                _ => None,
            };
            let has_started = id.is_some() || observed.last.is_some() || matches!(observed.phase, Phase::Terminated(_));
            // During a restart, the newest log belongs to the previous attempt.
            let starting = matches!(observed.phase, Phase::Starting { .. }) && observed.restarts > 0;
            let attempt = if starting { observed.restarts - 1 } else { observed.restarts };
            let reason = if let Phase::Waiting { reason, .. } = &observed.phase { reason } else { "" };
            let waiting_reason = waiting_reason(&self.pod, &self.state, role, reason);
            ContainerView {
                id,
                attempt,
                has_started,
                waiting_reason,
                tty: spec.tty == Some(true),
                stdin: spec.stdin == Some(true),
            }
        };
        let regular = containers(&self.pod).map(|(role, spec)| (spec.name.clone(), view(role, spec)));
        let added = ephemeral(&self.pod).map(|spec| (spec.name.clone(), view(Role::Ephemeral, &as_container(spec))));
        let view = PodView {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            namespace_file: self.sandbox.network.as_ref().map(|network| network.namespace.clone()),
            containers: regular.chain(added).collect(),
        };
        self.context.views.set(&self.uid(), view);
    }

    /// Writes the status if it has changed. Returns false if the write must be retried.
    async fn write_status(&mut self) -> bool {
        if self.already_terminal || self.state.gone {
            return true;
        }
        let status = status(&self.pod, &self.state, &self.context.host, Timestamp::now());
        // Ignore changes that affect only transition times.
        if self.written.as_ref().is_some_and(|written| without_times(written) == without_times(&status)) {
            return true;
        }
        let metadata = &self.pod.metadata;
        let (namespace, name) =
            (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default());
        let patch = Patch::Strategic(json!({"metadata": {"uid": metadata.uid}, "status": status}));
        let pods = self.context.client.dynamic(ApiKind::of::<Pod>());
        match pods.patch_subresource(namespace, name, "status", &patch).await {
            Ok(_) => {
                self.written = Some(status);
                true
            }
            Err(error) if error.is_not_found() || error.is_conflict() => {
                // The watch will deliver the deletion or replacement.
                tracing::debug!(pod = name, error = runtime::error_chain(&error), "the status update was rejected");
                !error.is_conflict()
            }
            Err(error) => {
                tracing::warn!(pod = name, error = runtime::error_chain(&error), "cannot write a Pod's status");
                // Retrying an invalid status would fail again.
                error.is_invalid()
            }
        }
    }

    /// Writes the final status, which a finalizer's controller may need, and then deletes the object. Failures are
    /// retried until the watch reports the deletion.
    async fn delete(&mut self) {
        self.state.deleted = self.state.gone || (self.write_status().await && self.delete_object().await);
        self.state.delete_at = Some(Timestamp::now() + signed(self.context.options.retry));
    }

    /// Returns false if the request must be retried.
    async fn delete_object(&self) -> bool {
        let metadata = &self.pod.metadata;
        let options = DeleteOptions::of_uid(self.uid()).with_grace_period(0);
        let (namespace, name) =
            (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default());
        match self.context.client.delete::<Pod>(namespace, name, &options).await {
            Ok(()) => true,
            Err(error) if error.is_not_found() => true,
            Err(error) => {
                tracing::warn!(pod = name, error = runtime::error_chain(&error), "cannot delete a Pod");
                false
            }
        }
    }

    /// Removes the Pod's sandbox, logs and directory.
    async fn clean_up(&mut self) {
        let uid = self.uid();
        self.context.views.remove(&uid);
        sandbox::tear_down(&self.context, &uid, std::mem::take(&mut self.sandbox)).await;
        let metadata = &self.pod.metadata;
        let logs = crate::container::logs::pod_directory(
            &self.context.log_root,
            metadata.namespace.as_deref().unwrap_or_default(),
            metadata.name.as_deref().unwrap_or_default(),
            &uid,
        );
        let dir = self.context.pod_dir(&uid);
        let _ = runtime::spawn_blocking(move || {
            let _ = os_linux::tree::remove(&logs);
            let _ = os_linux::tree::remove(&dir);
        })
        .await;
    }
}

/// How long a failed pull shows as `ErrImagePull`.
const PULL_ERROR_DURATION: SignedDuration = SignedDuration::from_secs(2);

fn without_times(status: &Value) -> Value {
    let mut status = status.clone();
    for condition in status["conditions"].as_array_mut().into_iter().flatten() {
        condition["lastTransitionTime"] = Value::Null;
    }
    status
}
