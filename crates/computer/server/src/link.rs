//! The server's endpoint for iroh, a peer-to-peer transport, through which nodes on other hosts reach the Kubernetes
//! API.
//!
//! One endpoint serves all clusters. Its *ticket* (public key and relay servers) is published as a ClusterLink object.
//! With several replicas, only the leader binds that key, and it forwards each stream to the owner of its cluster. A node
//! therefore dials the same ticket before and after a failover.

mod reachability;

use self::reachability::Reachability;
use crate::components::Core;
use crate::config::Config;
use anyhow::{Context, Result};
use api::cluster_link::{ClusterLink, ClusterLinkPhase, ClusterLinkStatus};
use controller_runtime::{ApiKind, Client, ClientError, DeleteOptions, Patch};
use links::relay::OwnEndpoints;
use links::{Endpoint, SecretKey, Ticket, Udp, dumbpipe};
use ring::hmac;
use runtime::TaskSet;
use serde_json::json;
use server_base::tasks::spawn_until_shutdown;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The name of the ClusterLink and of its service.
const LINK_NAME: &str = "apiserver";

/// The links of this process.
pub(crate) struct Link {
    /// Dials bidders and VMs. On a replica, it has a key of its own.
    pub(crate) endpoint: Endpoint,
    /// The ticket at which VMs reach the server.
    pub(crate) ticket: Ticket,
    /// Set on a replica.
    pub(crate) reachability: Option<Reachability>,
    server_key: SecretKey,
}

impl Link {
    /// Recognizes the endpoint of the ticket, and those with which the current replicas dial.
    pub(crate) fn own_endpoints(&self, core: &Core) -> OwnEndpoints {
        let (server_key, replica) = (self.server_key.clone(), core.ownership.replica().cloned());
        OwnEndpoints::new(move |id| {
            let is_of_replica = |name: &String| dialing_key(&server_key, name).public() == id;
            id == server_key.public() || replica.iter().any(|replica| replica.table().members.keys().any(is_of_replica))
        })
    }
}

/// Returns the key with which a replica dials. It is derived, so that the leader's relay can recognize the replica.
fn dialing_key(server_key: &SecretKey, replica_name: &str) -> SecretKey {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &server_key.to_bytes());
    let tag = hmac::sign(&key, format!("dialing key of {replica_name}").as_bytes());
    SecretKey::from_bytes(tag.as_ref().try_into().expect("SHA-256 has the length of a key"))
}

/// Binds an endpoint until `tasks` shuts down. It reaches the server's own relay without the public address.
async fn bind_own(core: &Core, key: SecretKey, options: links::Options, tasks: &mut TaskSet) -> Result<Endpoint> {
    let endpoint = match own_relay(&core.config) {
        Some((host, address)) => Endpoint::bind_with_local_relay(key, options, host, address).await,
        None => Endpoint::bind(key, options).await,
    };
    let endpoint = endpoint.context("cannot start the link endpoint")?;
    let closing = endpoint.clone();
    tasks.on_shutdown("link endpoint", async move { closing.close().await });
    Ok(endpoint)
}

/// Returns the host name and the local address of the link relay on the gateway's port.
fn own_relay(config: &Config) -> Option<(&str, IpAddr)> {
    let (gateway, relay) = config.gateway.as_ref().zip(config.relays.link.as_ref())?;
    // The URL has another port if a router forwards that one to the gateway.
    let host = relay.host_str().filter(|_| relay.port_or_known_default() == Some(gateway.listen.port()))?;
    Some((host, local_address(gateway.listen).ip()))
}

/// Returns the address at which this host reaches a listener.
fn local_address(listen: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
}

/// Binds the endpoint of this process, until `tasks` shuts down. Returns `None` if no relay is configured.
pub(super) async fn open(core: &Core, tasks: &mut TaskSet) -> Result<Option<Link>> {
    let Some(mut options) = core.config.link.clone() else { return Ok(None) };
    // Each forwarded stream uses two file descriptors.
    options.limits.streams = options.limits.streams.min(server_base::file_limit::soft_limit() / 8);
    let server_key = server_base::link_key::load(&*core.storage.vault).await?;
    let Some(replica) = core.ownership.replica() else {
        let endpoint = bind_own(core, server_key.clone(), options, tasks).await?;
        return Ok(Some(Link { ticket: endpoint.ticket(), endpoint, reachability: None, server_key }));
    };
    let ticket = Ticket::new(server_key.public(), options.relays.iter().cloned());
    // The configured port is for the endpoint with the server's key, which the leader binds in addition.
    if let Udp::Bind(address) = &mut options.udp {
        address.set_port(0);
    }
    let endpoint = bind_own(core, dialing_key(&server_key, &replica.options().name), options, tasks).await?;
    let reachability = Some(Reachability::receive_reports(&core.peers, tasks));
    Ok(Some(Link { endpoint, ticket, reachability, server_key }))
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
            let udp = core.config.link.as_ref().map_or(Udp::Off, |configured| configured.udp);
            let options = links::Options { udp, ..link.endpoint.options().clone() };
            bind_own(core, link.server_key.clone(), options, tasks).await?
        }
        None => link.endpoint.clone(),
    };
    core.application.report_address(applications::names::API_LINK, endpoint.ticket());
    let api_address = local_address(core.api.address);
    // The dumbpipe protocol carries one TCP connection per stream.
    endpoint.serve(dumbpipe::ALPN, dumbpipe::forward_to(core.ports.api_only_address.unwrap_or(api_address)));
    if let Some(routes) = guest_routes {
        endpoint.serve(links::http::ALPN, links::http::server(routes));
        endpoint.serve(remote_disks::ALPN, core.nodes.rented_disks.handler());
        if let Some(reachability) = &link.reachability {
            reachability.send_reports(&endpoint, &core.peers, tasks);
        }
    }
    spawn_until_shutdown(tasks, "cluster link", move || {
        let (root, endpoint) = (root.clone(), endpoint.clone());
        async move { Ok(publish(&root, &endpoint, api_address.port()).await?) }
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
    fn a_dialing_key_depends_on_the_servers_key_and_the_replicas_name() {
        let (key, other_key) = (SecretKey::generate(), SecretKey::generate());
        let id = dialing_key(&key, "a").public();
        assert_eq!(id, dialing_key(&key, "a").public());
        assert!(![key.public(), dialing_key(&key, "b").public(), dialing_key(&other_key, "a").public()].contains(&id));
    }
}
