//! Deploys and operates the apps in a cluster of the local server or of a gateway.

use crate::commands::cluster::{Backend, ensure_online, wait_until_ready};
use crate::commands::transfer::TransferClient;
use crate::paths::Paths;
use crate::remote::{Session, error_name, gateway_nsid};
use anyhow::{Result, ensure};
use api::Cluster;
use atproto::xrpc::Call;
use controller_runtime::Client;
use deploy::{
    App, AppDetails, ClusterSettings, DeletedApp, Deployed, LogQuery, Logs, Release, Rollback, Rollout, Settings,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const CERTIFICATE_RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
/// `deployImage` returns only when a fork has all of its data.
const FORK_TIMEOUT: Duration = Duration::from_secs(3600);
const FORK_QUEUE_TIMEOUT: Duration = Duration::from_secs(600);
/// Each line of a log grows by its time and the name of its Pod.
const MAX_LOG_BYTES: usize = 32 << 20;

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

    /// Creates the cluster if it is missing, and writes the objects.
    pub(super) async fn deploy(&self, paths: &Paths, run: Run<'_>) -> Result<Deployed> {
        match &self.backend {
            Backend::Local(root) => self.deploy_locally(root, paths, run).await,
            Backend::Gateway(session) if run.cluster_settings.fork_of.is_some() => {
                self.deploy_fork(&Session::with_timeout(session.login.clone(), FORK_TIMEOUT)?, run).await
            }
            Backend::Gateway(session) => self.procedure(session, "deployImage", &run.settings.name, &run).await,
        }
    }

    /// An account copies one cluster at a time, so the previews of two pull requests wait for each other.
    async fn deploy_fork(&self, session: &Session, run: Run<'_>) -> Result<Deployed> {
        let started = Instant::now();
        loop {
            match self.procedure(session, "deployImage", &run.settings.name, &run).await {
                Err(error)
                    if error_name(&error) == Some("RateLimitExceeded") && started.elapsed() < FORK_QUEUE_TIMEOUT => {}
                result => return result,
            }
        }
    }

    async fn deploy_locally(&self, root: &Client, paths: &Paths, run: Run<'_>) -> Result<Deployed> {
        let name = &self.cluster;
        let existing: Option<Cluster> = root.get("", name).await?;
        run.cluster_settings.validate(name, existing.as_ref())?;
        let is_missing = existing.is_none();
        let mut cluster = match existing {
            Some(cluster) => cluster,
            None => {
                // Settings that a first run cannot use must not leave a cluster.
                let preview = self.preview_locally(run).await?;
                match &run.cluster_settings.fork_of {
                    _ if run.dry_run => return Ok(preview),
                    Some(source) => {
                        let expires_at = run.cluster_settings.expiry(jiff::Timestamp::now());
                        TransferClient::local(paths)?.fork_locally(source, name, expires_at).await?
                    }
                    None => root.create(&run.cluster_settings.new_cluster(name)).await?,
                }
            }
        };
        check_running(&cluster)?;
        ensure_online(&cluster)?;
        if is_missing {
            cluster = run.cluster_settings.apply(root, cluster, true).await?;
        }
        let cluster = wait_until_ready(&self.backend, name, cluster).await?;
        let client = self.local_client(&cluster).await?;
        if !run.dry_run {
            match deploy::claim_short_name(root, &client, &cluster, run.settings, true).await {
                Err(error) if is_missing => anyhow::bail!("{error}. The new cluster {name} remains"),
                claimed => claimed?,
            }
        }
        let mut deployed = deploy::deploy(&client, &cluster, run.settings, run.dry_run).await?;
        deployed.cluster_created = is_missing;
        if !is_missing && !run.dry_run {
            deployed.expires_at = run.cluster_settings.apply(root, cluster, false).await?.expires_at();
        }
        Ok(deployed)
    }

    async fn preview_locally(&self, run: Run<'_>) -> Result<Deployed> {
        let Some(source) = &run.cluster_settings.fork_of else {
            return Ok(deploy::preview_in_new_cluster(&self.cluster, run.settings)?);
        };
        let client = open_running(&self.backend, &self.backend.get(source).await?).await?;
        Ok(deploy::preview_in_fork(&client, &self.cluster, run.settings).await?)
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
            let mut call = self.query("getAppLogs", name).max_response_bytes(MAX_LOG_BYTES);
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
                Ok(rollback.run_in(&client, &cluster, name).await?)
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
        let mut input: Map<String, Value> = serde_json::from_value(json!(fields))?;
        input.insert("cluster".to_owned(), self.cluster.as_str().into());
        input.insert("name".to_owned(), name.into());
        session.call(&Call::procedure(&gateway_nsid(method)).json(&Value::Object(input))).await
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

/// Lists the apps in a cluster of the local server.
pub(crate) async fn list_local_apps(backend: &Backend, cluster: &Cluster) -> Result<Vec<App>> {
    Ok(App::list(&open_running(backend, cluster).await?, cluster).await?)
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
