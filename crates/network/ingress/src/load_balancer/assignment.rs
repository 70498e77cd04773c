//! Chooses the public port for a port of a Service.

use super::listeners::Listeners;
use super::ports::Assignments;
use crate::context::Context;
use crate::limits::tenant_of;
use async_trait::async_trait;
use runtime::BoxError;
use std::fmt::Debug;
use std::net::TcpListener;

/// Limits the free ports that one assignment tries, in case other programs or replicas use them.
const MAX_ATTEMPTS: usize = 32;

/// Keeps two replicas from assigning the same port at the same time.
#[async_trait]
pub trait PortReservations: Debug + Send + Sync + 'static {
    /// Reserves a port for as long as all replicas may need to see it in a cluster's status. `tenant` is an account, or a
    /// cluster of the operator. Returns `false` if another tenant has such a reservation.
    async fn reserve(&self, port: u16, tenant: &str) -> Result<bool, BoxError>;
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum AssignError {
    #[error("only TCP is supported")]
    NotTcp,
    #[error(
        "the cluster is private; forward a port (CLI: `kubectl port-forward`), or ask its admin to open its \
             LoadBalancers"
    )]
    Private,
    #[error(
        "{0} asks for an internal load balancer; reach the Service by its name, or remove that to publish it to everyone"
    )]
    Internal(String),
    #[error("the limit of {0} LoadBalancer port(s) is reached; delete a Service, or use an Ingress")]
    LimitReached(usize),
    #[error("the server has no free port; ask the operator to add ports (CLI: `serve --load-balancer-ports`)")]
    Exhausted,
    #[error("the server cannot listen on port {0}: {1}")]
    Bind(u16, String),
}

/// Chooses a further port for a cluster that has `assigned`. The caller must record it before it chooses one for another
/// cluster. The outer error is that of the reservations.
pub(super) async fn choose_port(
    context: &Context,
    listeners: &Listeners,
    cluster: &str,
    assigned: &Assignments,
) -> Result<Result<u16, AssignError>, BoxError> {
    let tenant = tenant_of(cluster);
    let candidates: Vec<u16> = {
        let (index, limit) = (listeners.index.lock(), context.options.max_ports_per_tenant);
        if index.count_of_siblings(cluster) + assigned.len() >= limit {
            return Ok(Err(AssignError::LimitReached(limit)));
        }
        let is_unassigned = |port: &u16| !assigned.values().any(|taken| taken == port);
        // A reservation outlasts its Service. A tenant that got another port each time could reserve the whole range.
        let usual_count = if context.replicas.is_some() { MAX_ATTEMPTS } else { 0 };
        let usual = index.free_ports_for(tenant).filter(is_unassigned).take(usual_count);
        usual.chain(index.free_ports().filter(is_unassigned).take(MAX_ATTEMPTS)).collect()
    };
    let mut last_error = AssignError::Exhausted;
    for port in candidates {
        if let Err(error) = TcpListener::bind((context.options.load_balancer_address, port)).map(drop) {
            last_error = AssignError::Bind(port, error.to_string());
            continue;
        }
        let is_reserved = match &context.replicas {
            Some(replicas) => replicas.ports.reserve(port, tenant).await?,
            None => true,
        };
        if is_reserved {
            return Ok(Ok(port));
        }
    }
    Ok(Err(last_error))
}
