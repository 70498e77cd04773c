//! Starts the provider of cloud nodes, and connects it to the server.

mod check_image;
mod findings;
mod router;

pub(crate) use router::CloudRouter;

use crate::components::Core;
use crate::config::CloudConfig;
use crate::link::Link;
use crate::renting::agent_download::Downloads;
use anyhow::Result;
use api::account::{ROOT, account_of, workspace_of};
use api::{Cluster, NodeClaim};
use async_trait::async_trait;
use axum::Router;
use axum::extract::Request;
use cloud::{CloudNodes, Environment, Permission};
use compute_api::MachineId;
use controller_runtime::{Client, Informers};
use futures_util::FutureExt as _;
use node_api::enrolment::CONTRACT_PREFIX;
use remote_disks::RemoteDisks;
use replicas::Shard;
use runtime::{BoxError, TaskSet};
use server_base::ownership::Ownership;
use server_base::tasks::spawn_until_shutdown;
use std::sync::Arc;
use tower_service::Service as _;
use transfers::backups::ReplacementGuard;

/// Returns `None` if the server has no cloud account.
pub(crate) async fn start(
    core: &Core,
    informers: &Informers,
    downloads: &Downloads,
    link: &Link,
    tasks: &mut TaskSet,
) -> Result<Option<Arc<CloudNodes>>> {
    let Some(account) = &core.cloud else { return Ok(None) };
    let image_store = core.nodes.images.clone();
    let state_dir = core.config.state_dir.clone();
    // A full disk must not keep the server from starting.
    if let Err(error) = runtime::spawn_blocking(move || check_image::ensure_imported(&image_store, &state_dir)).await? {
        tracing::warn!(error = runtime::error_chain(&*error), "cannot import the image of `cloud check`");
    }
    let mut options = account.config.nodes.clone();
    options.ticket = link.ticket.to_string();
    options.relay_ca_pem.clone_from(&link.endpoint.options().relay_ca_pem);
    for agent in downloads.agents() {
        options.agents.push(cloud::Agent::new(agent.architecture, agent.url, agent.sha256));
    }
    let endpoint = link.endpoint.clone();
    let reachability = link.reachability.clone();
    let is_reachable = move || {
        let has_relay = endpoint.offline().now_or_never().is_none();
        has_relay && reachability.as_ref().is_none_or(|reachability| reachability.is_reachable())
    };
    let environment = Arc::new(Server {
        config: account.config.clone(),
        client: core.api.client.clone(),
        accounts: core.api.server.accounts(),
        ownership: core.ownership.clone(),
        replacement: core.transfers.replacement_guard(),
        disks: core.nodes.rented_disks.clone(),
        is_reachable: Box::new(is_reachable),
    });
    let store = core.storage.store.clone();
    let vault = core.storage.vault.clone();
    let nodes =
        Arc::new(CloudNodes::open(account.driver.clone(), store, vault, informers, environment, options).await?);
    findings::register(&core.checks, &nodes, account.config.clone());
    let supervised = nodes.clone();
    spawn_until_shutdown(tasks, "cloud VMs", move || {
        let nodes = supervised.clone();
        async move { match nodes.supervise().await {} }
    });
    Ok(Some(nodes))
}

/// Adds the calls of cloud nodes to `others`, the routes of the market's VMs. Each path ends with a contract's name.
pub(crate) fn link_routes(nodes: &Arc<CloudNodes>, others: Router) -> Router {
    let cloud_routes = nodes.guest_api();
    Router::new().fallback(move |request: Request| {
        let contract = request.uri().path().rsplit('/').next().unwrap_or_default();
        let mut routes = if contract.starts_with(CONTRACT_PREFIX) { cloud_routes.clone() } else { others.clone() };
        async move {
            let Ok(response) = routes.call(request).await;
            response
        }
    })
}

struct Server {
    config: Arc<CloudConfig>,
    client: Client,
    accounts: apiserver::Accounts,
    ownership: Ownership,
    replacement: ReplacementGuard,
    disks: RemoteDisks,
    is_reachable: Box<dyn Fn() -> bool + Send + Sync>,
}

#[async_trait]
impl Environment for Server {
    async fn permission(&self, cluster: &str, name: &str) -> Result<Permission, BoxError> {
        let Some(account) = account_of(cluster) else {
            let object = self.client.cluster(ROOT).get::<Cluster>("", name).await?;
            let annotations = object.and_then(|object| object.metadata.annotations).unwrap_or_default();
            let is_check = annotations.contains_key(api::cloud::CHECK_ANNOTATION);
            return Ok(if is_check { Permission::Check } else { Permission::Allowed });
        };
        if self.config.allows_all_accounts {
            return Ok(Permission::Allowed);
        }
        for did in &self.config.accounts {
            let workspace = self.accounts.get(did.as_str()).await?;
            if workspace.is_some_and(|workspace| workspace.spec.cluster.as_deref() == Some(account)) {
                return Ok(Permission::Allowed);
            }
        }
        Ok(Permission::Denied)
    }

    async fn has_claim(&self, cluster: &str, node: &str, id: &MachineId) -> Result<bool, BoxError> {
        // A NodeClaim has the name of its Node.
        let claim = self.client.cluster(workspace_of(cluster)).get::<NodeClaim>("", node).await?;
        Ok(claim.is_some_and(|claim| claim.metadata.uid.as_ref() == Some(&id.0)))
    }

    async fn revoke_disks(&self, id: &MachineId) -> Result<(), BoxError> {
        Ok(self.disks.revoke(id).await?)
    }

    async fn confirm_lease(&self) -> Result<(), BoxError> {
        Ok(self.ownership.confirm_lease().await?)
    }

    async fn check_not_replaced(&self) -> Result<(), BoxError> {
        self.replacement.check().await
    }

    async fn confirm_not_replaced(&self) -> Result<(), BoxError> {
        self.replacement.confirm().await
    }

    fn owns(&self, cluster: &str) -> bool {
        self.ownership.owns(Shard::of(cluster))
    }

    fn is_leader(&self) -> bool {
        self.ownership.owns(Shard::ROOT)
    }

    fn is_reachable(&self) -> bool {
        (self.is_reachable)()
    }
}
