//! Restarts the process of a deleted HostProcess, and records the outcome as an Event.

use crate::process::{Child, ProcessType, ServiceProcess};
use crate::service_id::ServerKind;
use api::host_process::{GROUP, KIND, VERSION};
use controller_runtime::{ApiKind, Client};
use os_linux::process::Process;
use rustix::process::{Signal, getpid, kill_process};
use serde_json::json;
use std::io;

/// The namespace of the Events about objects that have none.
const EVENT_NAMESPACE: &str = "default";

/// The way in which a process is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restart {
    /// The server exits, and its service manager starts it again.
    Server,
    /// The VM ends, and the scaler replaces its node. A machine can join its cluster only once.
    Node,
}

/// Decides how to restart a process. The error explains why nothing would start it again.
pub(super) fn plan(server: ServerKind, kind: ProcessType) -> Result<Restart, &'static str> {
    match (kind, server) {
        (ProcessType::Server, _) => Ok(Restart::Server),
        (ProcessType::Vm, ServerKind::Gateway) => Ok(Restart::Node),
        (ProcessType::Vm, _) => {
            Err("a rented VM and its disk end with this process; use `bidder terminate` to end its contract")
        }
        (ProcessType::Network, _) => Err("running VMs cannot connect to another network process; replace the VMs"),
        (ProcessType::Supervisor, _) => {
            Err("no process would start the supervisor again; run `service stop` and `service restart`")
        }
    }
}

pub(super) async fn handle_deletion(client: &Client, process: &ServiceProcess, children: &[Child]) {
    let name = process.object_name();
    let restart = match plan(process.service.kind(), process.kind) {
        Ok(restart) => restart,
        Err(reason) => {
            let message = format!("Recreated the deleted object without a restart, because {reason}");
            return record(client, &name, ("Warning", "RestartRefused"), &message).await;
        }
    };
    // The server cannot store the Event after its own signal.
    record(client, &name, ("Normal", "Restarting"), "Stopping the process, because its object was deleted").await;
    let result = match restart {
        Restart::Server => restart_server(),
        Restart::Node => terminate_child(process, children),
    };
    if let Err(error) = result {
        record(client, &name, ("Warning", "RestartFailed"), &format!("Cannot signal the process: {error}")).await;
    }
}

fn restart_server() -> io::Result<()> {
    Ok(kill_process(getpid(), Signal::TERM)?)
}

/// Opens the process by its recorded start time, so that a reused PID is never signalled.
fn terminate_child(process: &ServiceProcess, children: &[Child]) -> io::Result<()> {
    for child in children.iter().filter(|child| Some(child.id.pid) == process.pid && child.kind == process.kind) {
        if let Some(running) = Process::open(child.id)? {
            running.terminate()?;
        }
    }
    Ok(())
}

async fn record(client: &Client, name: &str, (type_, reason): (&str, &str), message: &str) {
    tracing::info!(process = name, reason, "{message}");
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"generateName": "host-process-"},
        "involvedObject": {"apiVersion": format!("{GROUP}/{VERSION}"), "kind": KIND, "name": name},
        "type": type_, "reason": reason, "message": message, "source": {"component": "host-process-controller"},
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    });
    let events = ApiKind {
        group: "".into(),
        version: "v1".into(),
        kind: "Event".into(),
        plural: "events".into(),
        namespaced: true,
    };
    if let Err(error) = client.dynamic(events).create(EVENT_NAMESPACE, &event).await {
        tracing::debug!(error = runtime::error_chain(&error), "cannot record an Event");
    }
}
