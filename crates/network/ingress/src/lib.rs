//! The built-in Ingress controller and TCP load balancer. One instance serves all clusters of a server.
//!
//! ```text
//! client -> listener -> tls -> proxy (hosts, routes) -+-> backend -> Clusters::connect -> node -> Pod
//! client -> load_balancer ----------------------------+
//! ```
//!
//! Requests are routed directly from the shared informer caches, so a cluster without traffic has no state here. This
//! crate opens no outgoing socket: a Pod's own node makes each connection to it.
//!
//! A cluster is identified by `status.logicalCluster`, its unique name on the server. A *tenant* is the account that
//! owns a cluster, or the cluster itself if the operator owns it.

mod backend;
mod context;
mod error;
mod hosts;
mod limits;
mod listener;
mod load_balancer;
mod options;
mod proxy;
mod routes;
mod slow_start;
mod socket;
mod status;
mod tls;

pub use options::Options;
pub use routes::default_class;
pub use tls::{CertificateError, DefaultCertificate};
pub use transport::tcp::Stream;

use api::Cluster;
use async_trait::async_trait;
use context::Context;
use controller_runtime::{Client, EventOptions, EventRecorder, Informers};
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// The proxy's access to the clusters that it serves.
#[async_trait]
pub trait Clusters: Send + Sync + 'static {
    /// Returns the current `Cluster` object.
    fn get(&self, cluster: &str) -> Option<Arc<Cluster>>;

    /// Wakes the cluster if it is asleep, and keeps it awake until the returned guard is dropped.
    fn keep_awake(&self, cluster: &str) -> Box<dyn Send + Sync>;

    /// Opens a TCP connection from a node of the cluster, within a time limit. The tenant controls `node` and
    /// `address`, so an implementation must never connect to `address` from the host.
    async fn connect(&self, cluster: &str, node: &str, address: SocketAddr) -> Result<Box<dyn Stream>, BoxError>;
}

/// Starts the controllers, and serves HTTP and HTTPS on each listener. The caller starts the informers afterwards.
pub fn start(
    listeners: Vec<TcpListener>,
    clusters: Arc<dyn Clusters>,
    client: &Client,
    informers: &Informers,
    options: Options,
    tasks: &mut TaskSet,
) {
    let events = EventRecorder::start(client, "ingress-controller", EventOptions::default(), tasks);
    let context = Arc::new(Context::new(clusters, client.clone(), informers, options, tasks.shutdown().clone()));
    status::spawn(context.clone(), events.clone(), tasks);
    load_balancer::spawn(context.clone(), events, tasks);
    let restart = || TaskPolicy::Restart(BackoffOptions::default());
    for listener in listeners {
        let (context, listener) = (context.clone(), Arc::new(listener));
        tasks.spawn("ingress listener", restart(), move || listener::serve(context.clone(), listener.clone()));
    }
    tasks.spawn("ingress connection pool", restart(), move || {
        let context = context.clone();
        async move {
            context.shutdown.unless_triggered(context.pool.close_expired_connections()).await;
            Ok(())
        }
    });
}
