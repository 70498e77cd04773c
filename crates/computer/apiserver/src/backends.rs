//! Calling what runs in a cluster: webhooks, aggregated APIs, and what clients reach through proxies.
//!
//! A destination is resolved from what is stored when it is asked for, and reached over the tunnel that its
//! node holds open. Nothing is kept between calls.

pub(crate) mod aggregation;
mod forward;
pub(crate) mod headers;
pub(crate) mod proxy;
mod resolve;
#[cfg(test)]
mod tests;
pub(crate) mod tls;

pub(crate) use resolve::Port;

use crate::registry::{LogicalClusterRecord, Registry};
use crate::streams::Connection;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};

/// What is called in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination<'a> {
    /// One of the ready Pods behind a port of a Service.
    Service { namespace: &'a str, name: &'a str, port: Port<'a> },
    /// A Pod; without a port, the first that it declares, or else `otherwise`.
    Pod { namespace: &'a str, name: &'a str, port: Option<u16>, otherwise: u16 },
    /// A port of a node.
    Node { name: &'a str, port: u16 },
}

/// Where a destination is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    node: String,
    /// As it is reached from the node.
    pub(crate) address: SocketAddr,
}

/// Connects to a destination. The wait is bounded by the [`StreamOptions`](crate::streams::StreamOptions).
///
/// # Errors
/// In Kubernetes' words: the object does not exist, nothing is ready behind it, or it cannot be reached.
pub(crate) async fn connect(
    registry: &Registry,
    record: &LogicalClusterRecord,
    to: &Destination<'_>,
) -> Result<Connection, ApiError> {
    let place = locate(registry, record, to).await?;
    dial(registry, record, &place).await
}

/// Connects to a place.
///
/// # Errors
/// When it cannot be reached.
pub(crate) async fn dial(
    registry: &Registry,
    record: &LogicalClusterRecord,
    place: &Place,
) -> Result<Connection, ApiError> {
    let nodes = registry.options().nodes.as_ref();
    let nodes = nodes.ok_or_else(|| ApiError::unavailable("this server has no way to its nodes"))?;
    nodes.connect(&record.name, &place.node, place.address).await
}

/// Finds out where a destination is now.
///
/// # Errors
/// When it does not exist or is not ready.
pub(crate) async fn locate(
    registry: &Registry,
    record: &LogicalClusterRecord,
    to: &Destination<'_>,
) -> Result<Place, ApiError> {
    let finder = Finder { registry, record };
    match *to {
        Destination::Service { namespace, name, port } => finder.service(namespace, name, port).await,
        Destination::Pod { namespace, name, port, otherwise } => {
            let pod = finder.get("pods", Some(namespace), name).await?;
            let port = port.or_else(|| resolve::first_port(&pod)).unwrap_or(otherwise);
            let address = resolve::addresses(&pod).next().filter(is_unicast);
            let address = address.ok_or_else(|| ApiError::bad_request("address not allowed"))?;
            let node = resolve::node(&pod)
                .ok_or_else(|| ApiError::bad_request(format!("pod {name} does not have a host assigned")))?;
            Ok(Place { node: node.to_owned(), address: (address, port).into() })
        }
        Destination::Node { name, port } => {
            let node = finder.get("nodes", None, name).await?;
            let address = resolve::node_address(&node).filter(is_unicast);
            let address = address.ok_or_else(|| ApiError::bad_request("address not allowed"))?;
            Ok(Place { node: name.to_owned(), address: (address, port).into() })
        }
    }
}

struct Finder<'a> {
    registry: &'a Registry,
    record: &'a LogicalClusterRecord,
}

impl Finder<'_> {
    async fn find(&self, resource: &str, namespace: Option<&str>, name: &str) -> Result<Option<Value>, ApiError> {
        let kind = GroupResource { group: String::new(), resource: resource.to_owned() };
        self.registry.get(&self.record.name, &kind, namespace, name).await
    }

    async fn get(&self, resource: &str, namespace: Option<&str>, name: &str) -> Result<Value, ApiError> {
        self.find(resource, namespace, name).await?.ok_or_else(|| ApiError::not_found("", resource, name))
    }

    async fn service(&self, namespace: &str, name: &str, port: Port<'_>) -> Result<Place, ApiError> {
        let service = self.get("services", Some(namespace), name).await?;
        let port = resolve::port_name(&service, name, port)?;
        let slices = self.registry.slices_of(self.record, namespace, name).await?;
        let mut endpoints = resolve::endpoints(&slices, port);
        // Callers spread over the endpoints, without a memory of who went where.
        let random = usize::try_from(uuid::Uuid::new_v4().as_u128() % (endpoints.len().max(1) as u128)).unwrap_or(0);
        endpoints.rotate_left(random);
        for endpoint in endpoints {
            // An endpoint says what somebody wrote; only the address of a Pod of the namespace is called.
            let Some(pod) = self.find("pods", Some(namespace), endpoint.pod).await? else { continue };
            if let Some(node) = resolve::node(&pod)
                && resolve::addresses(&pod).any(|address| address == endpoint.address.ip())
            {
                return Ok(Place { node: node.to_owned(), address: endpoint.address });
            }
        }
        Err(ApiError::unavailable(format!("no endpoints available for service {name:?}")))
    }
}

/// Whether an address is one that a Pod or a node can have for others.
fn is_unicast(address: &IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}
