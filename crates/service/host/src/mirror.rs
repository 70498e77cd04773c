//! Publishes an installed server's processes as HostProcess objects in the operator's API.

use crate::layout::Role;
use crate::manager::{ManagerKind, Phase};
use crate::process::{HostProcess, ListChildren, Processes, host_name};
use api::host_process::{GROUP, KIND, PLURAL, VERSION};
use controller_runtime::{ApiKind, Client, ClientError, DeleteOptions, ListOptions, Patch};
use runtime::BoxError;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub use api::host_process::definition;

/// How often the processes are read. The API is called only after a change.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the objects are compared although no process has changed, which reverts edits.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

/// Keeps the objects of the calling server up to date. It never returns. `connect` returns a client for the operator's
/// API, and may fail while the server is starting.
pub async fn run(
    role: Role,
    state_dir: PathBuf,
    list_children: ListChildren,
    connect: impl Fn() -> Result<Client, BoxError>,
) {
    // systemd sets this variable for each unit, and the supervisor clears the environment.
    let has_systemd = std::env::var_os("INVOCATION_ID").is_some();
    let manager = if has_systemd { ManagerKind::Systemd } else { ManagerKind::Supervisor };
    let supervisor_pid = (!has_systemd).then(std::os::unix::process::parent_id);
    let mut published: Option<(Vec<HostProcess>, Instant)> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let state_dir = state_dir.clone();
        let observe = move || {
            let (server, children) = ((Phase::Running, Some(std::process::id())), &list_children(&state_dir)?);
            std::io::Result::Ok(Processes { role, manager, supervisor_pid, server, children }.describe())
        };
        let update = async {
            let processes = runtime::spawn_blocking(observe).await??;
            if published.as_ref().is_none_or(|(last, at)| *last != processes || at.elapsed() > RESYNC_INTERVAL) {
                publish(&connect()?, role, &processes).await?;
                published = Some((processes, Instant::now()));
            }
            Ok::<(), BoxError>(())
        };
        if let Err(error) = update.await {
            tracing::debug!(error = runtime::error_chain(&*error), "cannot update the HostProcess objects");
        }
    }
}

/// Makes the objects of this host and role match `processes`.
async fn publish(client: &Client, role: Role, processes: &[HostProcess]) -> Result<(), ClientError> {
    let api = client.dynamic(ApiKind {
        group: GROUP.into(),
        version: VERSION.into(),
        kind: KIND.into(),
        plural: PLURAL.into(),
        namespaced: false,
    });
    let name = |object: &Value| object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let mut stored = api.list("", &ListOptions::default()).await?;
    let prefix = format!("{}.{role}-", host_name());
    stored.retain(|object| name(object).starts_with(&prefix));
    for mut object in processes.iter().map(HostProcess::to_object) {
        // In a merge patch, null removes a field.
        let patch = Patch::Merge(json!({"spec": object["spec"], "status": object["status"]}));
        if let Some(status) = object["status"].as_object_mut() {
            status.retain(|_, value| !value.is_null());
        }
        match stored.iter().position(|other| name(other) == name(&object)).map(|index| stored.swap_remove(index)) {
            Some(old) if old["spec"] == object["spec"] && old["status"] == object["status"] => {}
            Some(old) => drop(api.patch("", &name(&old), &patch).await?),
            None => drop(api.create("", &object).await?),
        }
    }
    for object in stored {
        api.delete("", &name(&object), &DeleteOptions::default()).await?;
    }
    Ok(())
}
