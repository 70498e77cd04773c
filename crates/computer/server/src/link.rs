//! The server's endpoint for iroh, a peer-to-peer transport, through which nodes on other hosts reach the Kubernetes
//! API.
//!
//! The server has one *ticket* (public key and relay servers), which is published as a ClusterLink object. With several
//! replicas, the leader binds that key, and every replica binds a key of its own. A node dials the ticket, and then moves
//! to the endpoint of its cluster's owner. Every endpoint forwards the streams of the other replicas' clusters, so a node
//! works before it has moved.

mod announcements;
mod bidder_keys;
mod credentials;
pub(crate) mod expected_nodes;
mod mesh_keys;
mod owners;
mod reachability;
mod usage;

use self::credentials::Credentials;
use self::reachability::Reachability;
use self::usage::Role;
use crate::components::Core;
use crate::link_endpoint::{bind, local_address};
use anyhow::Result;
use api::cluster_link::{ClusterLink, ClusterLinkPhase, ClusterLinkStatus};
use controller_runtime::{ApiKind, Client, ClientError, DeleteOptions, Patch};
use links::admission::Admission;
use links::relay::OwnEndpoints;
use links::{Endpoint, SecretKey, Ticket, Udp};
use ring::hmac;
use runtime::TaskSet;
use serde_json::json;
use server_base::findings::Finding;
use server_base::tasks::spawn_until_shutdown;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The name of the ClusterLink and of its service.
const LINK_NAME: &str = "apiserver";
const CHECK: &str = "links";
/// How long a replica waits for the endpoint of its previous lease to release the port.
const PORT_TIMEOUT: Duration = Duration::from_secs(2);
const PORT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a remote node may take to find an endpoint that has just been bound.
pub(super) const RECONNECT_PERIOD: Duration = Duration::from_secs(10);

/// The links of this process.
pub(crate) struct Link {
    /// Dials bidders and VMs. On a replica, it has a key of its own, and accepts the nodes of its shards.
    pub(crate) endpoint: Endpoint,
    /// The ticket at which VMs reach the server.
    pub(crate) ticket: Ticket,
    /// Set on a replica.
    pub(crate) reachability: Option<Reachability>,
    server_key: SecretKey,
    /// The endpoints of this process share its CPUs, and therefore one gate.
    pub(crate) admission: Admission,
}

impl Link {
    /// Recognizes the endpoint of the ticket, and those of the current replicas.
    pub(crate) fn own_endpoints(&self, core: &Core) -> OwnEndpoints {
        let (server_key, replica) = (self.server_key.clone(), core.ownership.replica().cloned());
        OwnEndpoints::new(move |id| {
            let is_of_replica = |name: &String| replica_key(&server_key, name).public() == id;
            id == server_key.public() || replica.iter().any(|replica| replica.table().members.keys().any(is_of_replica))
        })
    }
}

/// Returns the key of a replica's own endpoint. It is derived, so that the other replicas know the endpoint's ID.
fn replica_key(server_key: &SecretKey, replica_name: &str) -> SecretKey {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &server_key.to_bytes());
    let tag = hmac::sign(&key, format!("dialing key of {replica_name}").as_bytes());
    SecretKey::from_bytes(tag.as_ref().try_into().expect("SHA-256 has the length of a key"))
}

/// Binds an endpoint until `tasks` shuts down.
async fn bind_own(core: &Core, key: SecretKey, options: links::Options, tasks: &mut TaskSet) -> Result<Endpoint> {
    let endpoint = bind(&core.config, key, options).await?;
    if let Udp::Bind(address) = endpoint.options().udp
        && address.port() != 0
    {
        core.link_handover.udp_address.get_or_init(|| address);
    }
    let closing = endpoint.clone();
    tasks.on_shutdown("link endpoint", async move { closing.close().await });
    Ok(endpoint)
}

/// Binds the endpoint of this process, until `tasks` shuts down. Returns `None` if no relay is configured.
pub(super) async fn open(core: &Core, tasks: &mut TaskSet) -> Result<Option<Link>> {
    let Some(mut options) = core.config.link.clone() else { return Ok(None) };
    // Each forwarded stream uses two file descriptors.
    options.limits.streams = options.limits.streams.min(server_base::file_limit::soft_limit() / 8);
    let server_key = server_base::link_key::load(&*core.storage.vault).await?;
    let cpus = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let admission = Admission::new(cpus, || runtime::load::current().queue_delay);
    usage::observe_admission(core, admission.clone(), tasks);
    let link = if let Some(replica) = core.ownership.replica() {
        let ticket = Ticket::new(server_key.public(), options.relays.iter().cloned());
        let endpoint = bind_replica(core, replica_key(&server_key, &replica.options().name), options, tasks).await?;
        let reachability = Some(Reachability::receive_reports(&core.peers, tasks));
        Link { endpoint, ticket, reachability, server_key, admission }
    } else {
        let endpoint = bind_own(core, server_key.clone(), options, tasks).await?;
        Link { ticket: endpoint.ticket(), endpoint, reachability: None, server_key, admission }
    };
    core.link_handover.gateway_key.get_or_init(|| link.server_key.clone());
    announcements::start(core, &link, tasks);
    Ok(Some(link))
}

/// Binds a replica's own endpoint. A port in use is no error: replicas on one host may have the same `--link-udp`.
async fn bind_replica(
    core: &Core,
    key: SecretKey,
    mut options: links::Options,
    tasks: &mut TaskSet,
) -> Result<Endpoint> {
    let mut findings = Vec::new();
    if let Udp::Bind(address) = options.udp
        && stays_in_use(address).await
    {
        let message = format!("--link-udp {address} is in use, so this replica has a random port");
        tracing::warn!("{message}");
        findings.push(Finding::warning(CHECK, message, "restart this replica with a port that no other process uses"));
        options = with_ephemeral_port(options);
    }
    core.checks.register("link port", move || std::future::ready(findings.clone()));
    bind_own(core, key, options, tasks).await
}

async fn stays_in_use(address: SocketAddr) -> bool {
    let is_in_use = || UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    let released = async {
        while is_in_use() {
            sleep(PORT_POLL_INTERVAL).await;
        }
    };
    timeout(PORT_TIMEOUT, released).await.is_err()
}

fn with_ephemeral_port(mut options: links::Options) -> links::Options {
    if let Udp::Bind(address) = &mut options.udp {
        address.set_port(0);
    }
    options
}

/// On a replica that has remote nodes, accepts connections at its own endpoint.
pub(super) fn serve_replica(core: &Core, link: &Link, guest_routes: Option<axum::Router>, tasks: &TaskSet) {
    if core.ownership.replica().is_some() && guest_routes.is_some() {
        serve_protocols(core, link, &link.endpoint, guest_routes, tasks);
        usage::observe(core, link.endpoint.clone(), Role::Replica, tasks);
    }
}

fn serve_protocols(core: &Core, link: &Link, endpoint: &Endpoint, guest_routes: Option<axum::Router>, tasks: &TaskSet) {
    let api_address = core.ports.api_only_address.unwrap_or(local_address(core.api.address));
    endpoint.set_admission(link.admission.clone());
    core.link_handover.serve(endpoint.clone(), api_address, tasks);
    let Some(routes) = guest_routes else { return };
    core.api.tunnels.expect_reconnects(RECONNECT_PERIOD);
    let credentials = Credentials::new(&link.server_key, link.admission.clone());
    let routes = credentials.issue_with_secrets(routes);
    let replica = core.ownership.replica().cloned();
    let routes = owners::add_route(routes, credentials, replica, link.server_key.clone(), tasks.shutdown().clone());
    endpoint.serve(links::http::ALPN, links::http::server(routes));
    endpoint.serve(remote_disks::ALPN, core.nodes.rented_disks.handler(Some(link.admission.clone())));
}

/// Accepts connections at the server's ticket until `tasks` shuts down. With `guest_routes`, it also serves the calls
/// and the disks of remote VMs.
pub(super) async fn serve(
    core: &Core,
    link: Option<&Link>,
    guest_routes: Option<axum::Router>,
    tasks: &mut TaskSet,
) -> Result<()> {
    let root = core.api.client.cluster(api::account::ROOT);
    let Some(link) = link else {
        // An earlier run may have left a ClusterLink. It is only informational, so a failure is harmless.
        let _ = root.delete::<ClusterLink>("", LINK_NAME, &DeleteOptions::default()).await;
        return Ok(());
    };
    let endpoint = match core.ownership.replica() {
        Some(_) => {
            // The configured port belongs to the replica's own endpoint, which carries the traffic.
            let options = with_ephemeral_port(link.endpoint.options().clone());
            bind_own(core, link.server_key.clone(), options, tasks).await?
        }
        None => link.endpoint.clone(),
    };
    core.application.report_address(applications::names::API_LINK, endpoint.ticket());
    if guest_routes.is_some()
        && let Some(reachability) = &link.reachability
    {
        reachability.send_reports(&endpoint, &core.peers, tasks);
    }
    serve_protocols(core, link, &endpoint, guest_routes, tasks);
    usage::observe(core, endpoint.clone(), Role::Server, tasks);
    let api_port = core.api.address.port();
    spawn_until_shutdown(tasks, "cluster link", move || {
        let (root, endpoint) = (root.clone(), endpoint.clone());
        async move { Ok(publish(&root, &endpoint, api_port).await?) }
    });
    Ok(())
}

/// Writes the ClusterLink and keeps its phase up to date. Returns only on failure.
async fn publish(root: &Client, endpoint: &Endpoint, api_port: u16) -> Result<(), ClientError> {
    let links = root.dynamic(ApiKind::of::<ClusterLink>());
    let object = json!({
        "apiVersion": api::API_VERSION, "kind": "ClusterLink", "metadata": {"name": LINK_NAME},
        "spec": {"service": LINK_NAME, "targetPort": api_port},
    });
    match links.create("", &object).await {
        Err(error) if error.is_already_exists() => links.patch("", LINK_NAME, &Patch::Merge(object)).await?,
        created => created?,
    };
    let status_patch = |phase| {
        let status = ClusterLinkStatus {
            phase,
            endpoint_id: endpoint.id().to_string(),
            ticket: endpoint.ticket().to_string(),
            relays: endpoint.ticket().relays().map(ToString::to_string).collect(),
        };
        Patch::Merge(json!({"status": status}))
    };
    loop {
        links.patch_subresource("", LINK_NAME, "status", &status_patch(ClusterLinkPhase::Pending)).await?;
        endpoint.online().await;
        tracing::info!(ticket = %endpoint.ticket(), "connected to the link relay");
        links.patch_subresource("", LINK_NAME, "status", &status_patch(ClusterLinkPhase::Listening)).await?;
        endpoint.offline().await;
        tracing::warn!("disconnected from the link relay; rented nodes may be unable to reach this server");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_key_depends_on_the_servers_key_and_the_replicas_name() {
        let (key, other_key) = (SecretKey::generate(), SecretKey::generate());
        let id = replica_key(&key, "a").public();
        assert_eq!(id, replica_key(&key, "a").public());
        assert!(![key.public(), replica_key(&key, "b").public(), replica_key(&other_key, "a").public()].contains(&id));
    }
}
