//! Maintains the OpenBaoServer or RemoteOpenBao object of this process, and applies an OpenBaoServer's spec.

use crate::health::{Health, condition, keep_transition_times};
use crate::kinds::{self, OBJECT_NAME, OpenBaoServerSpec, OpenBaoServerStatus, RemoteOpenBaoSpec, RemoteOpenBaoStatus};
use crate::server::Server;
use crate::sync::{self, Failures, Synchronizer};
use crate::{KvVault, Login, OpenBao, Source};
use api::host_process::{self, ProcessType, Report};
use apimachinery::definition::ResourceDefinition;
use controller_runtime::{ApiKind, Client, ClientError, DeleteOptions, Patch};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use runtime::BoxError;
use serde::de::DeserializeOwned;
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// How often the object is read. An informer would cost more than this one in-process request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unchanged spec is compared with the server.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
const PURGE_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_TOMBSTONE_AGE: Duration = Duration::from_secs(600);
/// Number of failures that the `Synced` condition lists.
const MAX_REPORTED_FAILURES: usize = 5;
const HOST_PROCESS_NAME: &str = "openbao";

/// Returns the definition of the kind that describes `source`.
pub fn definition(source: &Source) -> ResourceDefinition {
    match source {
        Source::Server(_) => kinds::server_definition(),
        Source::Remote(_) => kinds::remote_definition(),
    }
}

/// Maintains the object in the workspace of `client`, and purges the tombstones of `vault`. `role` is `gateway` or
/// `bidder`. Only one process per store may run this function, which never returns.
pub async fn run(backend: OpenBao, vault: KvVault, client: Client, role: &'static str) {
    let ResourceDefinition { gvk, names, .. } = definition(backend.source());
    let kind = ApiKind {
        group: gvk.group.into(),
        version: gvk.version.into(),
        kind: gvk.kind.into(),
        plural: names.plural.into(),
        namespaced: false,
    };
    let kv_path = vault.root().to_string();
    let mut controller = Controller {
        backend,
        client,
        kind,
        role,
        kv_path,
        synchronizer: Synchronizer::default(),
        last_sync: None,
        host_process_uid: None,
    };
    let reconcile = async {
        loop {
            if let Err(error) = controller.reconcile().await {
                tracing::debug!(error = runtime::error_chain(&*error), "cannot update the vault's object");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let purge = async {
        tokio::time::sleep(MIN_TOMBSTONE_AGE).await;
        loop {
            if let Err(error) = vault.purge(MIN_TOMBSTONE_AGE).await {
                tracing::warn!(%error, "cannot purge deleted secrets from OpenBao");
            }
            tokio::time::sleep(PURGE_INTERVAL).await;
        }
    };
    let ((), ()) = futures_util::future::join(reconcile, purge).await;
}

/// Deletes the HostProcess of a server that this process no longer runs.
pub async fn delete_host_process(client: &Client) -> Result<(), ClientError> {
    match client.dynamic(host_process_kind()).delete("", HOST_PROCESS_NAME, &DeleteOptions::default()).await {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

struct Controller {
    backend: OpenBao,
    client: Client,
    kind: ApiKind,
    role: &'static str,
    kv_path: String,
    synchronizer: Synchronizer,
    /// `None` if the next poll must synchronize.
    last_sync: Option<LastSync>,
    /// The UID of the HostProcess at the last poll.
    host_process_uid: Option<Value>,
}

/// The last synchronization of the spec with the server.
struct LastSync {
    /// The object's version after the status was written.
    resource_version: Option<String>,
    time: Instant,
}

/// The stored object of this process.
struct Stored<Status> {
    metadata: ObjectMeta,
    /// The default value if the stored status is absent or invalid.
    status: Status,
    /// The whole object, so that a write keeps the fields that this version does not know.
    json: Value,
}

impl<Status: DeserializeOwned + Default> Stored<Status> {
    fn decode(json: Value) -> Result<Self, BoxError> {
        let metadata = ObjectMeta::deserialize(&json["metadata"])?;
        Ok(Self { metadata, status: Status::deserialize(&json["status"]).unwrap_or_default(), json })
    }
}

impl Controller {
    async fn reconcile(&mut self) -> Result<(), BoxError> {
        let health = self.backend.health().borrow().clone();
        match self.backend.source() {
            Source::Server(_) => self.reconcile_server(health).await,
            Source::Remote(options) => {
                let auth_method = match options.login {
                    Login::Token { .. } => "Token",
                    Login::AppRole { .. } => "AppRole",
                    Login::Jwt { .. } => "JWT",
                };
                let spec = RemoteOpenBaoSpec {
                    address: options.address.clone(),
                    auth_method: auth_method.into(),
                    kv_path: self.kv_path.clone(),
                };
                self.reconcile_remote(spec, health).await
            }
        }
    }

    async fn reconcile_remote(&self, spec: RemoteOpenBaoSpec, health: Health) -> Result<(), BoxError> {
        let object = self.ensure(self.kind.clone(), OBJECT_NAME, json!({"spec": spec})).await?;
        let stored = Stored::<RemoteOpenBaoStatus>::decode(object)?;
        let old = &stored.status;
        let mut status = RemoteOpenBaoStatus { conditions: health.conditions(), version: health.version };
        keep_transition_times(&mut status.conditions, &old.conditions);
        self.write_status(stored, status).await.map(drop)
    }

    async fn reconcile_server(&mut self, health: Health) -> Result<(), BoxError> {
        if let Some(server) = self.backend.server() {
            let report = json!(describe_process(server, self.role));
            let uid = self.ensure(host_process_kind(), HOST_PROCESS_NAME, report).await?["metadata"]["uid"].take();
            if self.host_process_uid.replace(uid.clone()).is_some_and(|previous| previous != uid) {
                tracing::info!("restarting OpenBao, because its HostProcess was deleted");
                server.restart()?;
            }
        }
        let object = self.ensure(self.kind.clone(), OBJECT_NAME, json!({})).await?;
        let stored = Stored::<OpenBaoServerStatus>::decode(object)?;
        let old = &stored.status;
        let mut status = OpenBaoServerStatus {
            address: self.backend.address().to_owned(),
            conditions: health.conditions(),
            version: health.version,
            managed_paths: old.managed_paths.clone(),
        };
        let current_sync = self.last_sync.take().filter(|sync| {
            sync.resource_version == stored.metadata.resource_version && sync.time.elapsed() < RESYNC_INTERVAL
        });
        let mut synced_at = None;
        if health.failure.is_some() {
            status.conditions.push(condition("Synced", "Unknown", "NotChecked", String::new()));
        } else if let Some(sync) = current_sync {
            synced_at = Some(sync.time);
            status.conditions.extend(old.conditions.iter().find(|old| old.type_ == "Synced").cloned());
        } else {
            let spec = OpenBaoServerSpec::deserialize(stored.json.get("spec").unwrap_or(&json!({})))?;
            let failures = self.synchronize(&spec, &mut status.managed_paths).await;
            let observed_generation = stored.metadata.generation;
            status.conditions.push(Condition { observed_generation, ..synced_condition(&failures) });
            // After a transient failure, the next poll tries again.
            if !failures.iter().any(|(_, error)| error.is_transient()) {
                synced_at = Some(Instant::now());
            }
        }
        keep_transition_times(&mut status.conditions, &old.conditions);
        let ObjectMeta { resource_version, .. } = self.write_status(stored, status).await?;
        self.last_sync = synced_at.map(|time| LastSync { resource_version, time });
        Ok(())
    }

    /// Applies `spec`, and updates `managed_paths`. A path that could not be deleted stays in the list.
    async fn synchronize(&mut self, spec: &OpenBaoServerSpec, managed_paths: &mut Vec<String>) -> Failures {
        let client = self.backend.client();
        let mut failures = sync::prune(client, managed_paths, spec).await;
        *managed_paths = sync::managed_paths(spec);
        managed_paths.extend(failures.iter().map(|(path, _)| path.clone()));
        let mut complete = spec.clone();
        complete.mounts.extend(sync::builtin().mounts);
        failures.extend(self.synchronizer.apply(client, &complete).await);
        failures
    }

    /// Returns an object. Creates it if it is missing, and patches it if it lacks any of `fields`.
    async fn ensure(&self, kind: ApiKind, name: &str, mut fields: Value) -> Result<Value, ClientError> {
        let api = self.client.dynamic(kind.clone());
        let Some(object) = api.get("", name).await? else {
            fields["apiVersion"] = json!(kind.api_version());
            fields["kind"] = json!(kind.kind);
            fields["metadata"] = json!({"name": name});
            return api.create("", &fields).await;
        };
        if contains(&object, &fields) { Ok(object) } else { api.patch("", name, &Patch::Merge(fields)).await }
    }

    /// Stores `status` if it has changed. Returns the object's metadata afterwards.
    async fn write_status<Status: PartialEq + Serialize>(
        &self,
        mut stored: Stored<Status>,
        status: Status,
    ) -> Result<ObjectMeta, BoxError> {
        if status == stored.status {
            return Ok(stored.metadata);
        }
        stored.json["status"] = json!(status);
        let api = self.client.dynamic(self.kind.clone());
        let updated = api.update_subresource("", OBJECT_NAME, "status", &stored.json).await?;
        Ok(ObjectMeta::deserialize(&updated["metadata"])?)
    }
}

/// Whether merging `patch` into `object` would change nothing.
fn contains(object: &Value, patch: &Value) -> bool {
    match patch.as_object() {
        Some(fields) => fields.iter().all(|(name, value)| contains(&object[name], value)),
        None => object == patch,
    }
}

fn synced_condition(failures: &Failures) -> Condition {
    if failures.is_empty() {
        return condition("Synced", "True", "Synced", String::new());
    }
    let messages: Vec<_> =
        failures.iter().take(MAX_REPORTED_FAILURES).map(|(path, error)| format!("{path}: {error}")).collect();
    condition("Synced", "False", "SyncFailed", messages.join("\n"))
}

fn host_process_kind() -> ApiKind {
    ApiKind {
        group: host_process::GROUP.into(),
        version: host_process::VERSION.into(),
        kind: host_process::KIND.into(),
        plural: host_process::PLURAL.into(),
        namespaced: false,
    }
}

fn describe_process(server: &Server, role: &str) -> Report {
    let mut report = Report::new(ProcessType::Server);
    report.spec.host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    report.spec.role = role.into();
    report.spec.manager = "server".into();
    report.status.pid = server.pid();
    report.status.phase = if report.status.pid.is_some() { "Running" } else { "Failed" }.into();
    report.status.executable = Some(server.executable.to_string_lossy().into_owned());
    report
}
