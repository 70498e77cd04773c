//! Publishes an installed server's processes as HostProcess objects in the operator's API, and restarts a process whose
//! object is deleted.

mod restart;
#[cfg(test)]
mod tests;

use crate::manager::{ManagerKind, Phase};
use crate::process::{Child, ListChildren, Processes, ServiceProcess, host_name};
use crate::service_id::ServiceId;
use api::host_process::{GROUP, KIND, PLURAL, VERSION};
use controller_runtime::{ApiKind, Client, ClientError, DeleteOptions, ListOptions, Patch};
use runtime::BoxError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// How often the processes are compared with their objects.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval until the objects have been published once. Those of the previous run are wrong.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The file in the state directory that has the name of a replica.
const REPLICA_NAME_FILE: &str = "replica-name";
/// Names the replica that has published an object. Hosts can have the same name, and a replica that pruned the objects
/// of another would end that one's VMs.
const REPLICA_ANNOTATION: &str = "host.socialweb.computer/replica";

/// Keeps the objects of the calling server up to date. It never returns. `connect` returns a client for the operator's
/// API, and may fail while the server is starting.
///
/// When the server's own object is deleted, the calling process gets SIGTERM, and its service manager starts it again.
pub async fn run(
    id: ServiceId,
    state_dir: PathBuf,
    list_children: ListChildren,
    connect: impl Fn() -> Result<Client, BoxError>,
) {
    // systemd sets this variable for each unit, and the supervisor clears the environment.
    let has_systemd = std::env::var_os("INVOCATION_ID").is_some();
    let manager = if has_systemd { ManagerKind::Systemd } else { ManagerKind::Supervisor };
    let supervisor_pid = (!has_systemd).then(std::os::unix::process::parent_id);
    let mut mirror = Mirror::new(id.clone());
    let mut connection: Option<Client> = None;
    loop {
        tokio::time::sleep(if mirror.published.is_empty() { STARTUP_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        let state_dir = state_dir.clone();
        let id = id.clone();
        let observe = move || {
            let (server, children) = ((Phase::Running, Some(std::process::id())), list_children(&state_dir)?);
            let processes = Processes { service: &id, manager, supervisor_pid, server, children: &children }.describe();
            let replica = std::fs::read_to_string(state_dir.join(REPLICA_NAME_FILE)).ok();
            std::io::Result::Ok(Observation { processes, children, replica: replica.map(|name| name.trim().into()) })
        };
        let update = async {
            let observation = runtime::spawn_blocking(observe).await??;
            // After a failure, the next update connects again, because the address or the credential may have changed.
            let client = match connection.take() {
                Some(client) => client,
                None => connect()?,
            };
            let stored = mirror.list(&client, &observation).await?;
            for process in mirror.take_deleted(&observation.processes, &stored) {
                restart::handle_deletion(&client, process, &observation.children).await;
            }
            mirror.publish(&client, &observation, stored).await?;
            connection = Some(client);
            Ok::<(), BoxError>(())
        };
        if let Err(error) = update.await {
            tracing::debug!(error = runtime::error_chain(&*error), "cannot update the HostProcess objects");
        }
    }
}

/// The processes of the installation at one time.
struct Observation {
    processes: Vec<ServiceProcess>,
    children: Vec<Child>,
    /// The name of the replica, with an external store.
    replica: Option<String>,
}

/// Stored objects by name.
type Objects = BTreeMap<String, Value>;

struct Mirror {
    id: ServiceId,
    /// The UID of each object that has been published, and the PID that it has reported.
    published: BTreeMap<String, (Value, Option<u32>)>,
}

fn api_kind() -> ApiKind {
    ApiKind {
        group: GROUP.into(),
        version: VERSION.into(),
        kind: KIND.into(),
        plural: PLURAL.into(),
        namespaced: false,
    }
}

impl Mirror {
    fn new(id: ServiceId) -> Self {
        Self { id, published: BTreeMap::new() }
    }

    /// Returns the objects of this installation.
    async fn list(&self, client: &Client, observation: &Observation) -> Result<Objects, ClientError> {
        let prefix = format!("{}.{}-", host_name(), self.id.label());
        let mut objects = Objects::new();
        for object in client.dynamic(api_kind()).list("", &ListOptions::default()).await? {
            let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            let publisher = object["metadata"]["annotations"][REPLICA_ANNOTATION].as_str();
            let is_foreign = publisher.zip(observation.replica.as_deref()).is_some_and(|(other, own)| other != own);
            let is_needed = || observation.processes.iter().any(|process| process.object_name() == name);
            if name.starts_with(&prefix) && (!is_foreign || is_needed()) {
                objects.insert(name, object);
            }
        }
        Ok(objects)
    }

    /// Returns the running processes whose published object has been deleted. It reports each deletion once.
    fn take_deleted<'a>(&mut self, processes: &'a [ServiceProcess], stored: &Objects) -> Vec<&'a ServiceProcess> {
        let is_deleted = |name: &String, (uid, _): &mut (Value, Option<u32>)| {
            stored.get(name).is_none_or(|object| object["metadata"]["uid"] != *uid)
        };
        let deleted: BTreeMap<_, _> = self.published.extract_if(.., is_deleted).collect();
        let had_object = |process: &&ServiceProcess| {
            deleted.get(&process.object_name()).is_some_and(|(_, pid)| pid.is_some() && *pid == process.pid)
        };
        processes.iter().filter(had_object).collect()
    }

    /// Makes the `stored` objects match the processes.
    async fn publish(
        &mut self,
        client: &Client,
        observation: &Observation,
        mut stored: Objects,
    ) -> Result<(), ClientError> {
        let api = client.dynamic(api_kind());
        for process in &observation.processes {
            let (name, mut object) = (process.object_name(), process.to_object());
            // In a merge patch, null removes a field.
            let mut patch = json!({"spec": object["spec"], "status": object["status"]});
            if let Some(status) = object["status"].as_object_mut() {
                status.retain(|_, value| !value.is_null());
            }
            if let Some(replica) = &observation.replica {
                object["metadata"]["annotations"][REPLICA_ANNOTATION] = json!(replica);
                patch["metadata"]["annotations"][REPLICA_ANNOTATION] = json!(replica);
            }
            let current = match stored.remove(&name) {
                Some(old) if old["spec"] == object["spec"] && old["status"] == object["status"] => old,
                Some(_) => api.patch("", &name, &Patch::Merge(patch)).await?,
                None => api.create("", &object).await?,
            };
            self.published.insert(name, (current["metadata"]["uid"].clone(), process.pid));
        }
        for name in stored.keys() {
            self.published.remove(name);
            api.delete("", name, &DeleteOptions::default()).await?;
        }
        Ok(())
    }
}
