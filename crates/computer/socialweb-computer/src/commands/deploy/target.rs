//! Deploys to a cluster of the local server or of a gateway.

use crate::commands::cluster::{Backend, wait_until_ready};
use crate::remote::gateway_nsid;
use anyhow::{Result, ensure};
use api::Cluster;
use atproto::xrpc::Call;
use controller_runtime::Client;
use deploy::{Deployed, Rollout, Settings};
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const CERTIFICATE_RENEWAL_INTERVAL: Duration = Duration::from_secs(300);

/// A cluster, which may not exist yet.
pub(super) struct Target {
    pub(super) backend: Backend,
    cluster: String,
    /// The client for a local cluster's objects, and the time at which it got its certificate.
    local_client: Mutex<Option<(Client, Instant)>>,
}

impl Target {
    pub(super) fn new(backend: Backend, cluster: String) -> Self {
        Self { backend, cluster, local_client: Mutex::default() }
    }

    /// Creates the cluster if it is missing, and writes the objects.
    pub(super) async fn deploy(&self, settings: &Settings, dry_run: bool) -> Result<Deployed> {
        match &self.backend {
            Backend::Local(root) => self.deploy_locally(root, settings, dry_run).await,
            Backend::Gateway(session) => {
                let mut input = json!(settings);
                (input["cluster"], input["dryRun"]) = (self.cluster.as_str().into(), dry_run.into());
                session.call(&Call::procedure(&gateway_nsid("deployImage")).json(&input)).await
            }
        }
    }

    async fn deploy_locally(&self, root: &Client, settings: &Settings, dry_run: bool) -> Result<Deployed> {
        let name = &self.cluster;
        let existing: Option<Cluster> = root.get("", name).await?;
        let is_missing = existing.is_none();
        let cluster = match existing {
            Some(cluster) => cluster,
            None => {
                // Settings that a first run cannot use must not leave an empty cluster.
                let preview = deploy::preview_in_new_cluster(name, settings)?;
                if dry_run {
                    return Ok(preview);
                }
                root.create(&deploy::new_cluster(name)).await?
            }
        };
        ensure!(cluster.metadata.deletion_timestamp.is_none(), "cluster {name:?} is being deleted");
        ensure!(cluster.is_running(), "cluster {name:?} is stopped; start it with `cluster start`");
        let cluster = wait_until_ready(&self.backend, name, cluster).await?;
        let mut deployed = deploy::deploy(&self.local_client(&cluster).await?, &cluster, settings, dry_run).await?;
        deployed.cluster_created = is_missing;
        Ok(deployed)
    }

    pub(super) async fn rollout(&self, name: &str) -> Result<Rollout> {
        match &self.backend {
            Backend::Local(_) => {
                let cluster = self.backend.get(&self.cluster).await?;
                Ok(Rollout::read(&self.local_client(&cluster).await?, &cluster, name).await?)
            }
            Backend::Gateway(session) => {
                let call = Call::query(&gateway_nsid("getRollout")).param("cluster", &self.cluster).param("name", name);
                session.call(&call).await
            }
        }
    }

    async fn local_client(&self, cluster: &Cluster) -> Result<Client> {
        let mut cached = self.local_client.lock().await;
        if let Some((client, _)) = cached.as_ref().filter(|(_, issued)| issued.elapsed() < CERTIFICATE_RENEWAL_INTERVAL)
        {
            return Ok(client.clone());
        }
        let client = self.backend.open_local(&self.cluster, cluster).await?;
        *cached = Some((client.clone(), Instant::now()));
        Ok(client)
    }
}
