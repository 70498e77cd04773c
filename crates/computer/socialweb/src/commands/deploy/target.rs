//! Deploys and operates the apps in a cluster.

mod submit;

use crate::commands::cluster::Backend;
use crate::remote::{error_name, gateway_nsid, printable};
use anyhow::{Result, ensure};
use atproto::xrpc::Call;
use deploy::command::{Command, Status};
use deploy::{
    App, AppDetails, AppList, ClusterSettings, DeletedApp, LogQuery, Logs, Release, Rollback, Rollout, Settings,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// A cluster, which may not exist yet.
pub(crate) struct Target {
    pub(crate) backend: Backend,
    pub(crate) cluster: String,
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
        Self { backend, cluster }
    }

    pub(crate) async fn list_apps(&self) -> Result<Vec<App>> {
        list_cluster_apps(&self.backend, &self.cluster).await
    }

    pub(crate) async fn rollout(&self, name: &str) -> Result<Rollout> {
        self.backend.session.call(&self.query("getRollout", name)).await
    }

    /// Returns `None` if the cluster has no such app.
    pub(crate) async fn find_app(&self, name: &str) -> Result<Option<AppDetails>> {
        self.find(&self.query("getApp", name)).await
    }

    pub(crate) async fn logs(&self, name: &str, query: LogQuery) -> Result<Logs> {
        let mut call = self.query("getAppLogs", name);
        if let Some(lines) = query.lines {
            call = call.param("lines", lines.to_string());
        }
        if let Some(since) = query.since {
            call = call.param("since", since.to_string());
        }
        self.backend.session.call(&call).await
    }

    pub(crate) async fn roll_back(&self, name: &str, rollback: &Rollback) -> Result<Release> {
        self.procedure("rollbackApp", name, rollback).await
    }

    pub(crate) async fn delete_app(&self, name: &str, delete_volumes: bool) -> Result<DeletedApp> {
        self.procedure("deleteApp", name, &json!({"deleteVolumes": delete_volumes})).await
    }

    pub(crate) async fn start_command(&self, name: &str, command: &Command) -> Result<Status> {
        self.procedure("startAppCommand", name, command).await
    }

    /// Returns `None` if the app has no such command.
    pub(super) async fn read_command(&self, name: &str, id: &str, offset: usize) -> Result<Option<Status>> {
        self.find(&self.query("getAppCommand", name).param("id", id).param("offset", offset.to_string())).await
    }

    /// Stops one command of an app, or all. Returns the IDs of those that had not ended.
    pub(crate) async fn stop_commands(&self, name: &str, id: Option<&str>) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Output {
            stopped: Vec<String>,
        }
        let input = id.map_or_else(|| json!({}), |id| json!({"id": id}));
        Ok(self.procedure::<Output>("stopAppCommand", name, &input).await?.stopped)
    }

    fn query(&self, method: &str, name: &str) -> Call {
        Call::query(&gateway_nsid(method)).param("cluster", &self.cluster).param("name", name)
    }

    async fn find<T: DeserializeOwned>(&self, query: &Call) -> Result<Option<T>> {
        match self.backend.session.call(query).await {
            Err(error) if error_name(&error) == Some("NotFound") => Ok(None),
            result => result.map(Some),
        }
    }

    /// Calls a method with the `fields` and those that select the app.
    async fn procedure<T: DeserializeOwned>(&self, method: &str, name: &str, fields: &impl Serialize) -> Result<T> {
        self.backend.session.call(&self.procedure_call(method, name, fields)?).await
    }

    fn procedure_call(&self, method: &str, name: &str, fields: &impl Serialize) -> Result<Call> {
        let mut input: Map<String, Value> = serde_json::from_value(json!(fields))?;
        input.insert("cluster".to_owned(), self.cluster.as_str().into());
        input.insert("name".to_owned(), name.into());
        Ok(Call::procedure(&gateway_nsid(method)).json(&Value::Object(input)))
    }
}

pub(crate) async fn list_cluster_apps(backend: &Backend, cluster: &str) -> Result<Vec<App>> {
    let list: AppList = backend.session.call(&Call::query(&gateway_nsid("listApps")).param("cluster", cluster)).await?;
    ensure!(list.warnings.is_empty(), "{}", printable(&list.warnings.join("; ")));
    Ok(list.apps)
}
