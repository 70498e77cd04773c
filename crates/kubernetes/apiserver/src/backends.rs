//! Outbound connections to webhooks, aggregated API servers and proxy targets.
//!
//! A destination inside a cluster is resolved from the stored objects on every call, without caching. Nodes have no
//! inbound port, so the server reaches the destination through a *tunnel*: a connection that its node keeps open.

pub(crate) mod forward;
pub(crate) mod replica;
pub(crate) mod resolve;
#[cfg(test)]
mod tests;
pub(crate) mod tls;
pub(crate) mod tunnel;
pub(crate) mod webhook;

pub(crate) use resolve::Port;

use crate::concurrency::expiring::Expiring;
use crate::storage::{LogicalClusterRecord, Reader};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tunnel::{Connection, TunnelHub};

/// A connection target inside a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination<'a> {
    /// One of the ready Pods behind a port of a Service.
    Service { namespace: &'a str, name: &'a str, port: Port<'a> },
    /// A Pod. If `port` is `None`, its first declared port is used, or else `default_port`.
    Pod { namespace: &'a str, name: &'a str, port: Option<u16>, default_port: u16 },
    /// A port of a node.
    Node { name: &'a str, port: u16 },
}

/// A resolved destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) node: String,
    /// The address to which the node connects.
    pub(crate) address: SocketAddr,
}

/// Opens the server's outbound connections.
#[derive(Debug)]
pub(crate) struct Dialer {
    /// The tunnels of the connected nodes. If this is `None`, nothing inside a cluster is reachable.
    pub(crate) tunnels: Option<Arc<TunnelHub>>,
    pub(crate) resolver: webhook::Resolver,
    pub(crate) webhook_connections: Expiring<webhook::Pool>,
    /// Private networks that webhook URLs may resolve to.
    pub(crate) webhook_networks: Vec<webhook::Network>,
    pub(crate) max_webhook_response_bytes: usize,
}

impl Dialer {
    /// Wakes a cluster whose nodes are suspended. It stays awake until the result is dropped.
    pub(crate) async fn wake_if_suspended(&self, cluster: &str) -> Option<tunnel::StreamGuard> {
        self.tunnels.as_ref()?.wake_if_suspended(cluster).await
    }

    pub(crate) fn is_suspended(&self, cluster: &str) -> bool {
        self.tunnels.as_ref().is_some_and(|tunnels| tunnels.is_suspended(cluster))
    }

    pub(crate) fn is_asleep(&self, cluster: &str) -> bool {
        self.tunnels.as_ref().is_some_and(|tunnels| tunnels.is_asleep(cluster))
    }

    /// Wakes a cluster whose Pods are stopped, if writes may do so. It stays awake until the result is dropped.
    pub(crate) async fn wake_for_write(&self, cluster: &str) -> Option<tunnel::StreamGuard> {
        self.tunnels.as_ref()?.wake_for_write(cluster).await
    }

    /// Resolves a destination and connects to it, within the timeouts of [`tunnel::StreamOptions`].
    pub(crate) async fn connect(
        &self,
        reader: &Reader,
        cluster_record: &LogicalClusterRecord,
        destination: &Destination<'_>,
    ) -> Result<Connection, ApiError> {
        let location = locate(reader, cluster_record, destination).await?;
        self.dial(cluster_record, &location).await
    }

    /// Connects to a resolved destination through its node's tunnel.
    pub(crate) async fn dial(
        &self,
        cluster_record: &LogicalClusterRecord,
        location: &Location,
    ) -> Result<Connection, ApiError> {
        let tunnels = self.tunnels.as_ref();
        let tunnels = tunnels.ok_or_else(|| ApiError::unavailable("node tunnels are not configured on this server"))?;
        tunnels.connect(&cluster_record.name, &location.node, location.address).await
    }
}

/// Resolves a destination to a node and an address. Fails if it does not exist or is not ready.
pub(crate) async fn locate(
    reader: &Reader,
    cluster_record: &LogicalClusterRecord,
    destination: &Destination<'_>,
) -> Result<Location, ApiError> {
    let lookup = Lookup { reader, cluster_record };
    match *destination {
        Destination::Service { namespace, name, port } => lookup.locate_service(namespace, name, port).await,
        Destination::Pod { namespace, name, port, default_port } => {
            let pod = lookup.get("pods", Some(namespace), name).await?;
            let port = port.or_else(|| resolve::first_port(&pod)).unwrap_or(default_port);
            let address = resolve::addresses(&pod).next().filter(is_unicast);
            let address = address.ok_or_else(|| ApiError::bad_request("address not allowed"))?;
            let node = resolve::node(&pod)
                .ok_or_else(|| ApiError::bad_request(format!("pod {name} does not have a host assigned")))?;
            Ok(Location { node: node.to_owned(), address: (address, port).into() })
        }
        Destination::Node { name, port } => {
            let node = lookup.get("nodes", None, name).await?;
            let address = resolve::node_address(&node).filter(is_unicast);
            let address = address.ok_or_else(|| ApiError::bad_request("address not allowed"))?;
            Ok(Location { node: name.to_owned(), address: (address, port).into() })
        }
    }
}

struct Lookup<'a> {
    reader: &'a Reader,
    cluster_record: &'a LogicalClusterRecord,
}

impl Lookup<'_> {
    async fn find(&self, resource: &str, namespace: Option<&str>, name: &str) -> Result<Option<Value>, ApiError> {
        let kind = GroupResource { group: String::new(), resource: resource.to_owned() };
        self.reader.get(&self.cluster_record.name, &kind, namespace, name).await
    }

    async fn get(&self, resource: &str, namespace: Option<&str>, name: &str) -> Result<Value, ApiError> {
        self.find(resource, namespace, name).await?.ok_or_else(|| ApiError::not_found("", resource, name))
    }

    async fn locate_service(&self, namespace: &str, name: &str, port: Port<'_>) -> Result<Location, ApiError> {
        let service = self.get("services", Some(namespace), name).await?;
        let port = resolve::port_name(&service, name, port)?;
        let slices = self.reader.endpoint_slices(self.cluster_record, namespace, name).await?;
        let mut endpoints = resolve::endpoints(&slices, port);
        // Start at a random endpoint, to balance the load without keeping state.
        let start_index =
            usize::try_from(uuid::Uuid::new_v4().as_u128() % (endpoints.len().max(1) as u128)).unwrap_or(0);
        endpoints.rotate_left(start_index);
        for endpoint in endpoints {
            // Users can write any address into an EndpointSlice, so check that it belongs to a Pod in this namespace.
            let Some(pod) = self.find("pods", Some(namespace), endpoint.pod).await? else { continue };
            if let Some(node) = resolve::node(&pod)
                && resolve::addresses(&pod).any(|address| address == endpoint.address.ip())
            {
                return Ok(Location { node: node.to_owned(), address: endpoint.address });
            }
        }
        Err(ApiError::unavailable(format!("no endpoints available for service {name:?}")))
    }
}

/// Whether an address is routable unicast, as that of a Pod or a node must be.
fn is_unicast(address: &IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}
