//! The built-in Ingress and Gateway API controllers and TCP load balancer. One instance serves all clusters.
//!
//! ```text
//! client -> listener -> tls -> proxy (hosts, access, routes) -+-> backend -> Clusters::connect -> node -> Pod
//! client -> load_balancer ------------------------------------+
//! ```
//!
//! Requests are routed directly from the shared informer caches, so a cluster without traffic has no state here. This
//! crate opens outgoing sockets only for DNS lookups: a Pod's own node makes each connection to it.
//!
//! If several [replicas](Builder::replicas) divide the clusters, each accepts the clients of all of them, and forwards
//! to a cluster's owner.
//!
//! A cluster is identified by `status.logicalCluster`, its unique name on the server. A *tenant* is the account that
//! owns a cluster, or the cluster itself if the operator owns it.

mod access;
mod annotations;
mod backend;
mod builder;
mod certificates;
mod context;
mod copies;
mod directory;
mod domains;
mod endpoints;
mod error;
mod gateway_api;
mod hosts;
mod limits;
mod listener;
mod load_balancer;
mod options;
mod private_routes;
mod proxy;
mod request_log;
mod routes;
mod short_names;
mod sleep;
mod slow_start;
mod socket;
mod status;
mod stored_routes;
mod takedowns;
mod timeouts;
mod tls;
mod warnings;

pub use access::{PrivateSites, Visitors};
pub use builder::Builder;
pub use domains::TenantDomains;
pub use gateway_api::{GatewayReader, gateway_warnings, watched_crds};
pub use load_balancer::PortReservations;
pub use options::Options;
pub use request_log::RequestLog;
pub use routes::default_class;
pub use short_names::{NameReservations, Reservation, ShortNames};
pub use tls::{CertificateError, DefaultCertificate};
pub use transport::tcp::Stream;
pub use warnings::warnings;

use api::Cluster;
use async_trait::async_trait;
use runtime::BoxError;
use std::net::SocketAddr;
use std::sync::Arc;

/// The proxy's access to the clusters that it serves.
#[async_trait]
pub trait Clusters: Send + Sync + 'static {
    /// Returns the current `Cluster` object.
    fn get(&self, cluster: &str) -> Option<Arc<Cluster>>;

    /// Wakes the cluster if it is asleep, and keeps it awake until the returned guard is dropped.
    fn keep_awake(&self, cluster: &str) -> Box<dyn Send + Sync>;

    /// Returns the text for clients if the cluster's account has reached a limit, and must get no traffic.
    fn limit_reached(&self, cluster: &str) -> Option<&'static str>;

    /// Opens a TCP connection from a node of the cluster, within a time limit. The tenant controls `node` and
    /// `address`, so an implementation must never connect to `address` from the host.
    async fn connect(&self, cluster: &str, node: &str, address: SocketAddr) -> Result<Box<dyn Stream>, BoxError>;
}
