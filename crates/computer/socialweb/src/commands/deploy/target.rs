//! Deploys and operates the apps in a cluster of the local server or of a gateway.

mod submit;

use crate::commands::cluster::Backend;
use crate::remote::{Session, error_name, gateway_nsid, printable};
use anyhow::{Result, ensure};
use api::Cluster;
use atproto::xrpc::Call;
use controller_runtime::Client;
use deploy::command::{Command, Status};
use deploy::{
    App, AppDetails, AppList, ClusterSettings, DeletedApp, LogQuery, Logs, Release, Rollback, Rollout, Settings,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const CERTIFICATE_RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
/// Each line of a log grows by its time and the name of its Pod.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// A cluster, which may not exist yet.
pub(crate) struct Target {
    pub(crate) backend: Backend,
    pub(crate) cluster: String,
    /// The client for a local cluster's objects, and the time at which it got its certificate.
    local_client: Mutex<Option<(Client, Instant)>>,
}

/// The input of one run of `deploy`.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Run<'a> {
    #[serde(flatten)]
    pub(super) settings: &'a Settings,
    #[serde(flatten)]
    pub(super) cluster_settings: &'a ClusterSettings,
    pub(super) dry_run: bool,
}

impl Target {
    pub(crate) fn new(backend: Backend, cluster: String) -> Self {
        Self { backend, cluster, local_client: Mutex::default() }
    }

    pub(crate) async fn list_apps(&self) -> Result<Vec<App>> {
        if let Backend::Gateway(session) = &self.backend {
            return list_gateway_apps(session, &self.cluster).await;
        }
        let (client, cluster) = self.open_local().await?;
        Ok(App::list(&client, &cluster).await?)
    }

    pub(crate) async fn rollout(&self, name: &str) -> Result<Rollout> {
        if let Backend::Gateway(session) = &self.backend {
            return session.call(&self.query("getRollout", name)).await;
        }
        let (client, cluster) = self.open_local().await?;
        Ok(Rollout::read(&client, &cluster, name).await?)
    }

    /// Returns `None` if the cluster has no such app.
    pub(crate) async fn find_app(&self, name: &str) -> Result<Option<AppDetails>> {
        if let Backend::Gateway(session) = &self.backend {
            return match session.call(&self.query("getApp", name)).await {
                Err(error) if error_name(&error) == Some("NotFound") => Ok(None),
                result => result.map(Some),
            };
        }
        let (client, cluster) = self.open_local().await?;
        match AppDetails::read(&client, &cluster, name).await {
            Err(deploy::Error::NoApp(_)) => Ok(None),
            result => Ok(Some(result?)),
        }
    }

    pub(crate) async fn logs(&self, name: &str, query: LogQuery) -> Result<Logs> {
        if let Backend::Gateway(session) = &self.backend {
            let mut call = self.query("getAppLogs", name).max_response_bytes(MAX_RESPONSE_BYTES);
            if let Some(lines) = query.lines {
                call = call.param("lines", lines.to_string());
            }
            if let Some(since) = query.since {
                call = call.param("since", since.to_string());
            }
            return session.call(&call).await;
        }
        let (client, cluster) = self.open_local().await?;
        Ok(query.read(&client, &cluster, name).await?)
    }

    pub(crate) async fn roll_back(&self, name: &str, rollback: &Rollback) -> Result<Release> {
        match &self.backend {
            Backend::Gateway(session) => self.procedure(session, "rollbackApp", name, rollback).await,
            Backend::Local(_) => {
                let (client, cluster) = self.open_local().await?;
                Ok(rollback.run(&client, &cluster, name).await?)
            }
        }
    }

    pub(crate) async fn delete_app(&self, name: &str, delete_volumes: bool) -> Result<DeletedApp> {
        match &self.backend {
            Backend::Gateway(session) => {
                self.procedure(session, "deleteApp", name, &json!({"deleteVolumes": delete_volumes})).await
            }
            Backend::Local(_) => Ok(deploy::delete_app(&self.open_local().await?.0, name, delete_volumes).await?),
        }
    }

    pub(crate) async fn start_command(&self, name: &str, command: &Command) -> Result<Status> {
        match &self.backend {
            Backend::Gateway(session) => self.procedure(session, "startAppCommand", name, command).await,
            Backend::Local(_) => Ok(command.start(&self.open_local().await?.0, name).await?),
        }
    }

    /// Returns `None` if the app has no such command.
    pub(super) async fn read_command(&self, name: &str, id: &str, offset: usize) -> Result<Option<Status>> {
        if let Backend::Gateway(session) = &self.backend {
            let call = self.query("getAppCommand", name).param("id", id).param("offset", offset.to_string());
            return match session.call(&call.max_response_bytes(MAX_RESPONSE_BYTES)).await {
                Err(error) if error_name(&error) == Some("NotFound") => Ok(None),
                result => result.map(Some),
            };
        }
        let (client, cluster) = self.open_local().await?;
        Ok(Status::read(&client, &cluster, name, id, offset).await?)
    }

    /// Stops one command of an app, or all. Returns the IDs of those that had not ended.
    pub(crate) async fn stop_commands(&self, name: &str, id: Option<&str>) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Output {
            stopped: Vec<String>,
        }
        match &self.backend {
            Backend::Gateway(session) => {
                let input = id.map_or_else(|| json!({}), |id| json!({"id": id}));
                Ok(self.procedure::<Output>(session, "stopAppCommand", name, &input).await?.stopped)
            }
            Backend::Local(_) => Ok(deploy::command::stop(&self.open_local().await?.0, name, id).await?),
        }
    }

    fn query(&self, method: &str, name: &str) -> Call {
        Call::query(&gateway_nsid(method)).param("cluster", &self.cluster).param("name", name)
    }

    /// Calls a method with the `fields` and those that select the app.
    async fn procedure<T: DeserializeOwned>(
        &self,
        session: &Session,
        method: &str,
        name: &str,
        fields: &impl Serialize,
    ) -> Result<T> {
        session.call(&self.procedure_call(method, name, fields)?).await
    }

    fn procedure_call(&self, method: &str, name: &str, fields: &impl Serialize) -> Result<Call> {
        let mut input: Map<String, Value> = serde_json::from_value(json!(fields))?;
        input.insert("cluster".to_owned(), self.cluster.as_str().into());
        input.insert("name".to_owned(), name.into());
        Ok(Call::procedure(&gateway_nsid(method)).json(&Value::Object(input)))
    }

    async fn open_local(&self) -> Result<(Client, Cluster)> {
        let cluster = self.backend.get(&self.cluster).await?;
        check_running(&cluster)?;
        Ok((self.local_client(&cluster).await?, cluster))
    }

    async fn local_client(&self, cluster: &Cluster) -> Result<Client> {
        let mut cached = self.local_client.lock().await;
        if let Some((client, _)) = cached.as_ref().filter(|(_, issued)| issued.elapsed() < CERTIFICATE_RENEWAL_INTERVAL)
        {
            return Ok(client.clone());
        }
        let client = open_running(&self.backend, cluster).await?;
        *cached = Some((client.clone(), Instant::now()));
        Ok(client)
    }
}

pub(crate) async fn list_cluster_apps(backend: &Backend, cluster: &Cluster) -> Result<Vec<App>> {
    if let Backend::Gateway(session) = backend {
        return list_gateway_apps(session, cluster.metadata.name.as_deref().unwrap_or_default()).await;
    }
    Ok(App::list(&open_running(backend, cluster).await?, cluster).await?)
}

async fn list_gateway_apps(session: &Session, cluster: &str) -> Result<Vec<App>> {
    let list: AppList = session.call(&Call::query(&gateway_nsid("listApps")).param("cluster", cluster)).await?;
    ensure!(list.warnings.is_empty(), "{}", printable(&list.warnings.join("; ")));
    Ok(list.apps)
}

async fn open_running(backend: &Backend, cluster: &Cluster) -> Result<Client> {
    check_running(cluster)?;
    backend.open_local(cluster.metadata.name.as_deref().unwrap_or_default(), cluster).await
}

fn check_running(cluster: &Cluster) -> Result<()> {
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    ensure!(cluster.metadata.deletion_timestamp.is_none(), "cluster {name:?} is being deleted");
    ensure!(cluster.is_running(), "cluster {name:?} is stopped; start it with `cluster start`");
    Ok(())
}
