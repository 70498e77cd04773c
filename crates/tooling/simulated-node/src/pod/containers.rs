//! Starts, restarts and stops the containers of a Pod.

use super::state::{Phase, PodState, Termination};
use super::{environment, items, probe, text};
use crate::agent::{Node, now};
use crate::container::files::{self, Entry, FileSystem, Mount, Source, Tree};
use crate::container::log::Log;
use crate::container::stdio::Output;
use crate::container::{Container, EXIT_KILLED, Process};
use futures_util::future::join_all;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// As in Kubernetes, the first restart is immediate, and the delay then doubles.
const INITIAL_RESTART_DELAY: Duration = Duration::from_secs(10);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(300);
/// The time for handling SIGTERM if the grace period is over, or the object is gone.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The command of a container that specifies none. A simulated node has no image to take it from.
const DEFAULT_COMMAND: [&str; 2] = ["sleep", "infinity"];

/// The environments and the volumes of a Pod's containers.
#[derive(Default)]
pub(super) struct Setup {
    /// By the name of the container.
    pub(super) environments: BTreeMap<String, BTreeMap<String, String>>,
    /// By the name of the volume.
    pub(super) volumes: BTreeMap<String, Source>,
}

impl Setup {
    pub(super) fn mounts(&self, spec: &Value) -> Vec<Mount> {
        let mounts = items(&spec["volumeMounts"]).iter().filter_map(|mount| {
            let source = self.volumes.get(text(&mount["name"]))?.clone();
            let path = files::normalize(text(&mount["mountPath"]));
            let sub_path = files::normalize(text(&mount["subPath"]));
            Some(Mount { path, source, sub_path, is_read_only: mount["readOnly"] == true })
        });
        mounts.collect()
    }
}

/// Names a feature of a container that would otherwise be ignored without notice.
pub(super) fn unsupported_feature(spec: &Value) -> Option<&'static str> {
    let features = [
        (!spec["restartPolicy"].is_null(), "a container's restartPolicy"),
        (!spec["lifecycle"]["postStart"].is_null(), "postStart hooks"),
        (!spec["volumeDevices"].is_null(), "volumeDevices"),
        (items(&spec["volumeMounts"]).iter().any(|mount| !text(&mount["subPathExpr"]).is_empty()), "subPathExpr"),
    ];
    features.into_iter().find(|(is_used, _)| *is_used).map(|(_, feature)| feature)
}

/// Returns when all containers have exited for good.
pub(super) async fn run(node: &Node, pod: &PodState, setup: &Setup) {
    let object = pod.object();
    let policy = text(&object["spec"]["restartPolicy"]);
    for spec in items(&object["spec"]["initContainers"]) {
        let policy = if policy == "Never" { policy } else { "OnFailure" };
        if run_with_restarts(node, pod, setup, spec, policy).await != 0 || pod.deleted.is_triggered() {
            return;
        }
    }
    let specs = items(&object["spec"]["containers"]).iter();
    join_all(specs.map(|spec| run_with_restarts(node, pod, setup, spec, policy))).await;
}

/// Returns the last exit code.
async fn run_with_restarts(node: &Node, pod: &PodState, setup: &Setup, spec: &Value, restart_policy: &str) -> i32 {
    let name = text(&spec["name"]);
    let mut delay = Duration::ZERO;
    loop {
        let termination = run_once(node, pod, setup, spec).await;
        let exit_code = termination.exit_code;
        let should_restart = restart_policy == "Always" || (restart_policy == "OnFailure" && exit_code != 0);
        if should_restart && !pod.deleted.is_triggered() {
            pod.update_container(name, |state| {
                state.phase = Phase::BackOff;
                state.is_ready = false;
                state.last_termination = Some(termination.clone());
                state.previous_log = state.log.clone();
            });
            if pod.deleted.unless_triggered(tokio::time::sleep(delay)).await.is_some() {
                delay = (delay * 2).clamp(INITIAL_RESTART_DELAY, MAX_RESTART_DELAY);
                pod.update_container(name, |state| state.restart_count += 1);
                continue;
            }
        }
        pod.update_container(name, |state| {
            state.phase = Phase::Terminated(termination);
            state.is_ready = false;
        });
        return exit_code;
    }
}

async fn run_once(node: &Node, pod: &PodState, setup: &Setup, spec: &Value) -> Termination {
    let name = text(&spec["name"]);
    let log = Arc::new(Log::default());
    let process = main_process(node, pod, setup, spec, &log);
    let started_at = now();
    let exit = process.clone().spawn(command(spec, &process));
    pod.record_event("Normal", "Started", format!("Started container {name}"));
    pod.update_container(name, |state| {
        state.phase = Phase::Running { process: process.clone(), started_at: started_at.clone() };
        state.is_ready = spec["readinessProbe"].is_null();
        state.log = Some(log.clone());
    });
    let set_ready = |is_ready| pod.update_container(name, |state| state.is_ready = is_ready);
    let exit_code = tokio::select! {
        exit_code = exit => exit_code,
        () = stop_when_deleted(pod, spec, &process) => EXIT_KILLED,
        never = probe::check_readiness(&process, spec, set_ready) => match never {},
    };
    process.container.killed.trigger();
    log.close();
    Termination { exit_code, started_at, finished_at: now() }
}

fn main_process(node: &Node, pod: &PodState, setup: &Setup, spec: &Value, log: &Arc<Log>) -> Process {
    let mut root: Tree = ["/bin", "/etc", "/tmp"].map(|path| (path.to_owned(), Entry::Directory)).into();
    root.insert("/etc/hostname".to_owned(), Entry::file(format!("{}\n", pod.hostname())));
    let files = FileSystem::new(root, setup.mounts(spec));
    let container = Container::new(node.guest.clone(), node.network.clone(), pod.ip, files);
    let environment = setup.environments.get(text(&spec["name"])).cloned().unwrap_or_default();
    let mut process = Process::new(container, environment);
    process.working_directory = files::normalize(text(&spec["workingDir"]));
    process.stdout = Output::Log(log.clone());
    process.stderr = Output::Log(log.clone());
    process
}

fn command(spec: &Value, process: &Process) -> Vec<String> {
    let expand = |word| environment::argument(process, word).unwrap_or_else(|| environment::unescape(word));
    let words = items(&spec["command"]).iter().chain(items(&spec["args"]));
    let command: Vec<String> = words.map(expand).collect();
    if command.is_empty() { DEFAULT_COMMAND.map(str::to_owned).into() } else { command }
}

/// Runs the `preStop` hook and sends SIGTERM. Returns when the container must be killed.
async fn stop_when_deleted(pod: &PodState, spec: &Value, process: &Process) {
    pod.deleted.triggered().await;
    let grace_seconds = pod.object()["metadata"]["deletionGracePeriodSeconds"].as_u64().unwrap_or_default();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(grace_seconds);
    let hook = &spec["lifecycle"]["preStop"];
    if !hook.is_null() {
        let run_hook = tokio::time::timeout_at(deadline, probe::run_handler(process, spec, hook));
        pod.removed.unless_triggered(run_hook).await;
    }
    process.signals.terminate();
    tokio::time::sleep(MIN_GRACE_PERIOD).await;
    pod.removed.unless_triggered(tokio::time::sleep_until(deadline)).await;
}
