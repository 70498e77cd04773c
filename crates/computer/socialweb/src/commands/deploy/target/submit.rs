//! Submits an app or a project, after the creation or the fork of its cluster.

use super::{MAX_RESPONSE_BYTES, Run, Target, check_running, open_running};
use crate::arguments::access::CopyFlags;
use crate::commands::cluster::{Backend, ensure_online, isolation, wait_until_ready};
use crate::commands::transfer::TransferClient;
use crate::paths::Paths;
use crate::remote::{Session, error_name, printable};
use anyhow::Result;
use api::Cluster;
use atproto::xrpc::Call;
use controller_runtime::Client;
use deploy::project::{DeployedProject, Plan, Project};
use deploy::{ClusterSettings, Deployed};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};

/// A call returns only when a fork has all of its data.
const FORK_TIMEOUT: Duration = Duration::from_secs(3600);
const FORK_QUEUE_TIMEOUT: Duration = Duration::from_secs(600);

impl Target {
    /// Creates the cluster if it is missing, and writes the objects.
    pub(in crate::commands::deploy) async fn deploy(&self, paths: &Paths, run: Run<'_>) -> Result<Deployed> {
        let Run { settings, cluster_settings, dry_run } = run;
        let name = &self.cluster;
        self.check_new_fork(cluster_settings).await?;
        let root = match &self.backend {
            Backend::Local(root) => root,
            Backend::Gateway(session) => {
                let call = self.procedure_call("deployImage", &settings.name, &run)?;
                let is_fork = cluster_settings.fork_of.is_some();
                return if is_fork { call_with_fork(session, &call).await } else { session.call(&call).await };
            }
        };
        let existing = self.find_local(root, cluster_settings).await?;
        let is_missing = existing.is_none();
        if is_missing {
            // Settings that a first run cannot use must not leave a cluster.
            let preview = match self.open_source(cluster_settings).await? {
                Some(source) => deploy::preview_in_fork(&source, name, settings).await?,
                None => deploy::preview_in_new_cluster(name, settings)?,
            };
            if dry_run {
                return Ok(preview);
            }
        }
        let (client, mut cluster) = self.open_or_create(root, paths, cluster_settings, existing).await?;
        if !dry_run {
            if cluster_settings.restricts_access(&cluster) {
                // Settings that the run cannot use must not close the cluster.
                deploy::deploy(&client, &cluster, settings, true).await?;
            }
            cluster = restrict_access(root, cluster_settings, &cluster).await?;
            if !is_missing {
                cluster_settings.isolation().openings().apply(root, &client, &cluster).await?;
            }
            match deploy::claim_short_name(root, &client, &cluster, settings, true).await {
                Err(error) if is_missing => anyhow::bail!("{error}. The new cluster {name} remains"),
                claimed => claimed?,
            }
        }
        let mut deployed = deploy::deploy(&client, &cluster, settings, dry_run).await?;
        deployed.cluster_created = is_missing;
        if !is_missing && !dry_run {
            deployed.expires_at = cluster_settings.apply(root, cluster, false).await?.expires_at();
        }
        Ok(deployed)
    }

    /// Like [`Self::deploy`], for a project.
    pub(crate) async fn deploy_project(
        &self,
        paths: &Paths,
        project: &Project,
        cluster_settings: &ClusterSettings,
        dry_run: bool,
    ) -> Result<DeployedProject> {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Input<'a> {
            #[serde(flatten)]
            project: &'a Project,
            #[serde(flatten)]
            cluster_settings: &'a ClusterSettings,
            dry_run: bool,
        }
        self.check_new_fork(cluster_settings).await?;
        let root = match &self.backend {
            Backend::Local(root) => root,
            Backend::Gateway(session) => {
                let call =
                    self.procedure_call("deployProject", &project.name, &Input { project, cluster_settings, dry_run })?;
                return call_with_fork(session, &call.max_response_bytes(MAX_RESPONSE_BYTES)).await;
            }
        };
        let plan = Plan::new(project)?;
        let existing = self.find_local(root, cluster_settings).await?;
        let is_missing = existing.is_none();
        if is_missing {
            let source = self.open_source(cluster_settings).await?;
            let preview = plan.preview(source.as_ref(), &deploy::new_cluster(&self.cluster)).await?;
            if dry_run {
                return Ok(preview);
            }
        }
        let (client, cluster) = self.open_or_create(root, paths, cluster_settings, existing).await?;
        if dry_run {
            return Ok(plan.preview(Some(&client), &cluster).await?);
        }
        if cluster_settings.restricts_access(&cluster) {
            plan.preview(Some(&client), &cluster).await?;
        }
        let cluster = restrict_access(root, cluster_settings, &cluster).await?;
        if !is_missing {
            cluster_settings.isolation().openings().apply(root, &client, &cluster).await?;
        }
        let mut deployed = plan.deploy(root, &client, &cluster, true).await?;
        deployed.cluster_created = is_missing;
        if !is_missing {
            deployed.expires_at = cluster_settings.apply(root, cluster, false).await?.expires_at();
        }
        Ok(deployed)
    }

    /// Fails if the run would create a fork on a server that cannot isolate it.
    async fn check_new_fork(&self, settings: &ClusterSettings) -> Result<()> {
        if settings.fork_of.is_none() {
            return Ok(());
        }
        let checked = isolation::check_server(&self.backend, copy_flags(settings)).await;
        if checked.is_err() && self.backend.find(&self.cluster).await?.is_some() {
            return Ok(());
        }
        checked
    }

    /// Names the protections of a fork that the run has created.
    pub(in crate::commands::deploy) fn report_new_fork(&self, settings: &ClusterSettings, is_new: bool) {
        if is_new && settings.fork_of.is_some() {
            isolation::print_copy_note(&self.cluster, copy_flags(settings));
        }
    }

    /// Returns the outcome of a wait for a release, after it has named the connections that the cluster has blocked.
    pub(in crate::commands::deploy) async fn report_blocked(&self, outcome: Result<()>) -> Result<()> {
        isolation::print_blocked_connections(&self.backend, &self.cluster, outcome.is_err()).await;
        outcome
    }

    async fn find_local(&self, root: &Client, settings: &ClusterSettings) -> Result<Option<Cluster>> {
        let existing: Option<Cluster> = root.get("", &self.cluster).await?;
        settings.validate(&self.cluster, existing.as_ref())?;
        Ok(existing)
    }

    /// Connects to the local cluster that a run would fork.
    async fn open_source(&self, settings: &ClusterSettings) -> Result<Option<Client>> {
        let Some(source) = &settings.fork_of else { return Ok(None) };
        Ok(Some(open_running(&self.backend, &self.backend.get(source).await?).await?))
    }

    async fn open_or_create(
        &self,
        root: &Client,
        paths: &Paths,
        settings: &ClusterSettings,
        existing: Option<Cluster>,
    ) -> Result<(Client, Cluster)> {
        let name = &self.cluster;
        let is_missing = existing.is_none();
        let mut cluster = match (existing, &settings.fork_of) {
            (Some(cluster), _) => cluster,
            (None, Some(source)) => {
                let expires_at = settings.expiry(jiff::Timestamp::now());
                TransferClient::local(paths)?.fork_locally(source, name, expires_at, copy_flags(settings)).await?
            }
            (None, None) => root.create(&settings.new_cluster(name)).await?,
        };
        check_running(&cluster)?;
        ensure_online(&cluster)?;
        if is_missing {
            cluster = settings.apply(root, cluster, true).await?;
        }
        let cluster = wait_until_ready(&self.backend, name, cluster).await?;
        Ok((self.local_client(&cluster).await?, cluster))
    }
}

fn copy_flags(settings: &ClusterSettings) -> CopyFlags {
    CopyFlags { access: settings.access, isolation: settings.isolation().into() }
}

/// Prints the warning at once, because the ports stay closed if the run fails.
async fn restrict_access(root: &Client, settings: &ClusterSettings, cluster: &Cluster) -> Result<Cluster> {
    let restricted = settings.restrict_access(root, cluster.clone()).await?;
    if let Some(warning) = deploy::access::closed_ports_warning(cluster, &restricted) {
        eprintln!("warning: {}", printable(&warning));
    }
    Ok(restricted)
}

/// An account copies one cluster at a time, so the previews of two pull requests wait for each other.
async fn call_with_fork<T: DeserializeOwned>(session: &Session, call: &Call) -> Result<T> {
    let session = Session::with_timeout(session.login.clone(), FORK_TIMEOUT)?;
    let started = Instant::now();
    loop {
        match session.call(call).await {
            Err(error) if error_name(&error) == Some("RateLimitExceeded") && started.elapsed() < FORK_QUEUE_TIMEOUT => {
            }
            result => return result,
        }
    }
}
