//! Publishes an installed server's processes as HostProcess objects in the operator's API.

use crate::layout::Role;
use crate::manager::{ManagerKind, Phase};
use crate::process::{GROUP, HostProcess, KIND, ListChildren, Processes, VERSION, host_name};
use apimachinery::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scope, Subresources,
};
use apimachinery::schema::{Schema, object_meta};
use controller_runtime::{ApiKind, Client, ClientError, DeleteOptions, ListOptions, Patch};
use runtime::BoxError;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PLURAL: &str = "hostprocesses";
/// How often the processes are read. The API is called only after a change.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the objects are compared although no process has changed, which reverts edits.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

/// Returns the definition to register with the API server.
#[must_use]
pub fn definition() -> ResourceDefinition {
    let of_type = |type_: &str, description: &str| Schema {
        type_: type_.into(),
        description: description.into(),
        ..Schema::default()
    };
    let object = |description: &str, fields: &[(&str, &str, &str)]| Schema {
        properties: fields.iter().map(|(name, type_, text)| ((*name).into(), Arc::new(of_type(type_, text)))).collect(),
        ..of_type("object", description)
    };
    let spec = [
        ("host", "string", "The name of the host."),
        ("role", "string", "The installation: gateway or bidder."),
        ("manager", "string", "The service manager: systemd, supervisor, or server for OpenBao."),
        ("type", "string", "Supervisor, Server, VM or Network."),
    ];
    let status = [
        ("phase", "string", "Running, or Failed if the process has exited."),
        ("pid", "integer", "The process ID on the host."),
        ("executable", "string", "The file that the process executes."),
    ];
    let properties = [
        ("apiVersion", Arc::new(of_type("string", "The API group and version."))),
        ("kind", Arc::new(of_type("string", "The kind."))),
        ("metadata", object_meta().clone()),
        ("spec", Arc::new(object("The identity of the process.", &spec))),
        ("status", Arc::new(object("The observed state.", &status))),
    ];
    let schema = Schema {
        properties: properties.map(|(name, schema)| (name.into(), schema)).into(),
        ..of_type("object", "A long-lived process of an installed server. Changing the object does not affect it.")
    };
    let column = |(name, type_, path): (&str, &str, &str)| PrinterColumn {
        name: name.into(),
        type_: type_.into(),
        format: String::new(),
        description: String::new(),
        priority: 0,
        cell: Cell::Path(path.into()),
    };
    let columns = [
        ("Type", "string", ".spec.type"),
        ("Manager", "string", ".spec.manager"),
        ("Phase", "string", ".status.phase"),
        ("PID", "integer", ".status.pid"),
        ("Age", "date", ".metadata.creationTimestamp"),
    ];
    ResourceDefinition {
        gvk: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: KIND.into() },
        names: Names {
            plural: PLURAL.into(),
            singular: KIND.to_lowercase(),
            kind: KIND.into(),
            short_names: Vec::new(),
            categories: Vec::new(),
        },
        scope: Scope::Cluster,
        verbs: ["create", "delete", "get", "list", "patch", "update", "watch"].map(String::from).into(),
        schema: Arc::new(schema),
        columns: columns.map(column).into(),
        subresources: Subresources::default(),
        // Served in the management APIs, and not in tenants' clusters.
        audience: Audience::Workspaces,
        selectable_fields: Vec::new(),
        rules: Rules::default(),
        kept_as: None,
        deprecation: None,
    }
}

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
