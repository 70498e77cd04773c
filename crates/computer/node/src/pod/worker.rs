//! One Pod's worker: carries out what the plan says, takes in what its tasks report, and keeps the
//! Pod's status written.

mod reports;

use super::context::Context;
use super::ephemeral::{as_container, ephemeral};
use super::model::{ContainerState, Phase, PodState, Role, Sandbox, container, containers};
use super::plan::{Action, EVICTED, is_finished, is_terminating, plan, retry_delay};
use super::sandbox::{self, PodSandbox, SandboxTokens};
use super::start::{self, Job};
use super::status::{first_reason, status};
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

/// What is wanted of a Pod.
#[derive(Clone, Debug)]
pub(crate) struct Desired {
    /// The object, as last seen.
    pub(crate) pod: Arc<Pod>,
    /// It is gone from the API server.
    pub(crate) gone: bool,
    /// It has to end for what it takes of the node, and why.
    pub(crate) evicted: Option<String>,
}

/// Which probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    Startup,
    Liveness,
    Readiness,
}

/// What a Pod's task tells its worker.
#[derive(Debug)]
pub(crate) enum Report {
    /// Network and volumes are there, or not.
    SetUp(Result<PodSandbox, String>),
    /// Network and volumes are gone.
    TornDown,
    /// Files of the volumes were made anew.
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
    /// It never ran, for a reason that may pass.
    StartFailed {
        name: String,
        reason: &'static str,
        message: String,
    },
    /// Its process could not be started: it counts as ended.
    NotStarted {
        name: String,
        message: String,
    },
    CalledOff {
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
    call_offs: BTreeMap<String, Arc<Notify>>,
    probes: BTreeMap<String, Vec<(ProbeKind, AbortHandle)>>,
    written: Option<Value>,
    /// The Pod had ended before this worker began.
    settled: bool,
    refresh_at: Timestamp,
}

/// Runs a Pod until its object is gone, which a finalizer may hold for long after the Pod's end. Dropping the future
/// aborts its tasks.
pub(crate) async fn run(context: Arc<Context>, mut desired: watch::Receiver<Desired>) {
    let pod = desired.borrow_and_update().pod.clone();
    let (reports, mut inbox) = mpsc::channel(context.options.reports);
    let settled =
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
        call_offs: BTreeMap::new(),
        probes: BTreeMap::new(),
        written: None,
        settled,
    };
    worker.state.accepted_at =
        Some(worker.pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map_or(now, |time| time.0));
    if settled {
        worker.state.sandbox = Sandbox::Removed;
        // Nothing of it is to be run again.
        worker.state.failed = Some((String::new(), String::new()));
    }
    loop {
        let wake_at = worker.act(Timestamp::now()).await;
        if worker.state.deleted && worker.state.gone {
            break;
        }
        worker.publish();
        let retry = !worker.write().await;
        let now = Timestamp::now();
        let mut until = wake_at.map_or(Duration::from_secs(3600), |at| unsigned(at.duration_since(now)));
        if retry {
            until = until.min(worker.context.options.retry);
        }
        if worker.state.sandbox == Sandbox::Ready && super::volumes::changes(&worker.pod) {
            until = until.min(unsigned(worker.refresh_at.duration_since(now)));
        }
        tokio::select! {
            Some(report) = inbox.recv() => worker.take(report, Timestamp::now()),
            changed = desired.changed() => {
                if changed.is_err() {
                    break;
                }
                let next = desired.borrow_and_update().clone();
                worker.pod = next.pod;
                worker.state.gone |= next.gone;
                if let Some(why) = next.evicted {
                    worker.evict(why);
                }
            }
            Some(_) = worker.tasks.join_next() => {}
            () = tokio::time::sleep(until.max(Duration::from_millis(1))) => worker.tick(Timestamp::now()),
        }
        // Whatever else is there already is part of the same step.
        while let Ok(report) = inbox.try_recv() {
            worker.take(report, Timestamp::now());
        }
    }
    worker.tasks.shutdown().await;
    worker.forget().await;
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

    fn own(&mut self, name: &str) -> &mut ContainerState {
        self.state.containers.entry(name.to_owned()).or_default()
    }

    /// Carries out the plan until it asks for nothing more; returns when to look again.
    async fn act(&mut self, now: Timestamp) -> Option<Timestamp> {
        // Every action changes the state that the plan is made from; the bound is a safety net.
        for _ in 0..64 {
            let plan = plan(&self.pod, &self.state, now);
            if plan.actions.is_empty() {
                return self.pulls_wake(plan.wake_at);
            }
            for action in plan.actions {
                self.perform(action).await;
            }
        }
        Some(now + signed(self.context.options.retry))
    }

    /// A failed pull shows as such for a moment, and then that it will be tried again.
    fn pulls_wake(&self, wake_at: Option<Timestamp>) -> Option<Timestamp> {
        let failed = self
            .state
            .containers
            .values()
            .filter(|own| matches!(&own.phase, Phase::Waiting { reason, .. } if reason == "ErrImagePull"));
        let soonest = failed.filter_map(|own| Some(own.retry_at? - retry_delay(own.failures) + PULL_ERROR_SHOWN)).min();
        match (wake_at, soonest) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    fn tick(&mut self, now: Timestamp) {
        for (name, own) in &mut self.state.containers {
            let Some(retry_at) = own.retry_at else { continue };
            if let Phase::Waiting { reason, message } = &mut own.phase
                && reason == "ErrImagePull"
                && now >= retry_at - retry_delay(own.failures) + PULL_ERROR_SHOWN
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
            if self.state.sandbox == Sandbox::Ready && super::volumes::changes(&self.pod) {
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

    /// Every task of one type, so that what is behind a task is built once.
    fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.tasks.spawn(work.boxed())
    }

    async fn perform(&mut self, action: Action) {
        match action {
            Action::SetUp => {
                self.state.sandbox = Sandbox::Making;
                let (context, pod, reports) = (self.context.clone(), self.pod.clone(), self.reports.clone());
                let tokens = self.tokens.clone();
                self.spawn(async move {
                    let made = sandbox::set_up(&context, &pod, &tokens).await;
                    if let Err(message) = &made {
                        context.recorder.pod(&pod, None, true, "FailedMount", message.clone());
                    }
                    let _ = reports.send(Report::SetUp(made)).await;
                });
            }
            Action::Start(name) => self.start(name),
            Action::Stop { name, grace } => {
                let text = format!("Stopping container {name}");
                self.context.recorder.pod(&self.pod, Some(&name), false, "Killing", text);
                self.stop(&name, grace);
            }
            Action::CallOff(name) => {
                if let Some(call_off) = self.call_offs.get(&name) {
                    call_off.notify_one();
                }
                // The start reports how it ended; until then it cannot be called off again.
                self.own(&name).phase = Phase::Starting { pulled: true };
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

    /// Ends the Pod for good, unless it ends anyway.
    fn evict(&mut self, why: String) {
        if !is_terminating(&self.pod, &self.state) && !is_finished(&self.pod, &self.state) {
            self.context.recorder.pod(&self.pod, None, true, EVICTED, why.clone());
            self.state.failed = Some((EVICTED.to_owned(), why));
        }
    }

    fn start(&mut self, name: String) {
        let own = self.own(&name);
        if let Phase::Ended(ended) = &own.phase {
            own.last = Some(ended.clone());
            own.restarts = own.restarts.saturating_add(1);
        }
        own.phase = Phase::Starting { pulled: false };
        own.retry_at = None;
        let attempt = own.restarts;
        let call_off = Arc::new(Notify::new());
        self.call_offs.insert(name.clone(), call_off.clone());
        let job = Job { pod: self.pod.clone(), name, attempt, sandbox: self.sandbox.clone(), call_off };
        self.spawn(start::start(self.context.clone(), job, self.reports.clone()));
    }

    fn stop(&mut self, name: &str, grace: i64) {
        let Phase::Running { id, stopping, .. } = &mut self.own(name).phase else { return };
        *stopping = true;
        let id = id.clone();
        // It may serve until its end, and says so.
        self.end_probes(name, |kind| kind != ProbeKind::Readiness);
        let job = StopJob {
            pod: self.pod.clone(),
            name: name.to_owned(),
            id,
            address: address(&self.context, self.sandbox.network.as_ref()),
            grace: Duration::from_secs(u64::try_from(grace).unwrap_or(1)),
        };
        self.spawn(stop::stop(self.context.clone(), job));
    }

    fn end_probes(&mut self, name: &str, of: impl Fn(ProbeKind) -> bool) {
        let probes = self.probes.entry(name.to_owned()).or_default();
        for (_, probe) in probes.extract_if(.., |(kind, _)| of(*kind)) {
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

    /// Shows others which containers there are.
    fn publish(&self) {
        let metadata = &self.pod.metadata;
        let view = |role, spec: &k8s_openapi::api::core::v1::Container| {
            let own = self.state.container(&spec.name);
            let id = match &own.phase {
                Phase::Running { id, .. } => Some(id.clone()),
                _ => None,
            };
            let begun = id.is_some() || own.last.is_some() || matches!(own.phase, Phase::Ended(_));
            // While the next one is only being started, the newest log is that of the one before.
            let starting = matches!(own.phase, Phase::Starting { .. }) && own.restarts > 0;
            let attempt = if starting { own.restarts - 1 } else { own.restarts };
            let reason = if let Phase::Waiting { reason, .. } = &own.phase { reason } else { "" };
            let waits = first_reason(&self.pod, &self.state, role, reason);
            ContainerView { id, attempt, begun, waits, tty: spec.tty == Some(true), stdin: spec.stdin == Some(true) }
        };
        let own = containers(&self.pod).map(|(role, spec)| (spec.name.clone(), view(role, spec)));
        let added = ephemeral(&self.pod).map(|spec| (spec.name.clone(), view(Role::Ephemeral, &as_container(spec))));
        let view = PodView {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            namespace_file: self.sandbox.network.as_ref().map(|network| network.namespace.clone()),
            containers: own.chain(added).collect(),
        };
        self.context.views.set(&self.uid(), view);
    }

    /// Writes the status if it is not what was last written; false when that failed.
    async fn write(&mut self) -> bool {
        if self.settled || self.state.gone {
            return true;
        }
        let status = status(&self.pod, &self.state, &self.context.host, Timestamp::now());
        // Times of conditions alone are no news.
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
                // The watch will tell what became of it.
                tracing::debug!(pod = name, error = runtime::error_chain(&error), "the status was not taken");
                !error.is_conflict()
            }
            Err(error) => {
                tracing::warn!(pod = name, error = runtime::error_chain(&error), "cannot write a Pod's status");
                // What breaks a rule would break it again.
                error.is_invalid()
            }
        }
    }

    /// Deletes the object once its last status is written: who holds it by a finalizer may wait for that. What fails is
    /// tried again later, unless the watch tells that the object is gone.
    async fn delete(&mut self) {
        self.state.deleted = self.state.gone || (self.write().await && self.delete_object().await);
        self.state.delete_at = Some(Timestamp::now() + signed(self.context.options.retry));
    }

    /// False when that failed.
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

    /// Removes what the node still has of the Pod.
    async fn forget(&mut self) {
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
const PULL_ERROR_SHOWN: SignedDuration = SignedDuration::from_secs(2);

fn without_times(status: &Value) -> Value {
    let mut status = status.clone();
    for condition in status["conditions"].as_array_mut().into_iter().flatten() {
        condition["lastTransitionTime"] = Value::Null;
    }
    status
}
