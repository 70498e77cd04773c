//! Listens on one public TCP port, and forwards its connections to the Pods of a LoadBalancer Service, or to the
//! replica that owns its cluster.

use super::listeners::Listeners;
use super::ports::Target;
use crate::backend::{Backend, Balancer};
use crate::context::Context;
use crate::endpoints::compute_if;
use crate::socket::ClientSocket;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceBackendPort;
use runtime::{BoxError, Shutdown, TaskSet};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use transport::owners;
use transport::tcp::{Acceptor, ResetSwitch, Stream, copy_with_resets};

/// The name under which the load balancers of the replicas reach each other.
const SERVICE: &str = "load-balancer";
const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// A listening port. Dropping it closes the port and its connections.
pub(super) struct Forwarder {
    target: Target,
    closed: Shutdown,
}

impl Forwarder {
    pub(super) fn start(context: Arc<Context>, public_port: u16, target: Target) -> std::io::Result<Self> {
        let listener = socket_handover::bind((context.options.load_balancer_address, public_port).into())?;
        let closed = context.shutdown.child();
        runtime::spawn(accept_connections(context, listener, public_port, target.clone(), closed.clone()));
        Ok(Self { target, closed })
    }

    pub(super) fn target(&self) -> &Target {
        &self.target
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.closed.trigger();
    }
}

async fn accept_connections(
    context: Arc<Context>,
    listener: TcpListener,
    public_port: u16,
    target: Target,
    closed: Shutdown,
) {
    let idle_timeout = context.options.idle_timeout;
    let acceptor = Acceptor::new(&listener, "the ingress").with_drain(&context.drain);
    while let Some(socket) = closed.unless_triggered(ClientSocket::accept(acceptor, idle_timeout)).await {
        let (context, target, closed) = (context.clone(), target.clone(), closed.clone());
        let hold = context.drain.exchange();
        runtime::spawn(async move {
            let _hold = hold;
            let serving = forward(&context, public_port, &target, socket);
            if let Some(Err(error)) = context.drain.unless_stopped(&closed, serving).await {
                tracing::debug!(service = %target.service, %error, "a load balancer connection failed");
            }
        });
    }
    // At shutdown, the port stays open for the next process.
    if !context.shutdown.is_triggered() {
        socket_handover::release(&listener);
    }
}

async fn forward(context: &Context, public_port: u16, target: &Target, socket: ClientSocket) -> Result<(), BoxError> {
    let (cluster, peer, note) = (&target.service.cluster, socket.peer, public_port.to_string());
    let _permit = context.connection_limiter.try_acquire(cluster, peer)?;
    if let Some(replicas) = &context.replicas
        && let Some(owner) = owners::open(&*replicas.owners, SERVICE, cluster, &note, peer).await?
    {
        socket.reset_switch.enable();
        return Ok(copy_with_resets(socket, owner, context.options.idle_timeout).await?);
    }
    let reset_switch = socket.reset_switch.clone();
    forward_to_pod(context, target, socket, peer, Some(reset_switch)).await
}

/// Serves the connections that the other replicas have accepted for this one's clusters.
pub(super) fn serve_replicas(context: &Arc<Context>, listeners: Arc<Listeners>, tasks: &TaskSet) {
    let Some(replicas) = &context.replicas else { return };
    let (context, owners) = (context.clone(), replicas.owners.clone());
    let handler: owners::Handler = Box::new(move |mut stream, peer| {
        let (context, owners, listeners) = (context.clone(), owners.clone(), listeners.clone());
        Box::pin(async move {
            let serving = async {
                context.synced().await;
                if context.drain.is_closed() {
                    return Err("this replica is stopping".into());
                }
                let _hold = context.drain.exchange();
                let (cluster, public_port) = owners::accept(&*owners, &mut stream).await?;
                let target = listeners.index.lock().target(public_port.parse()?).cloned();
                let target = target.filter(|target| *target.service.cluster == *cluster).ok_or("the port is closed")?;
                let _permit = context.connection_limiter.try_acquire(&cluster, peer)?;
                forward_to_pod(&context, &target, stream, peer, None).await
            };
            if let Some(Err(error)) = context.drain.unless_stopped(&context.shutdown, serving).await {
                tracing::debug!(%peer, %error, "a forwarded load balancer connection failed");
            }
        })
    });
    replicas.owners.serve(SERVICE, tasks, handler);
}

/// A stream from another replica has no `reset_switch`. Its TLS reports a failure.
async fn forward_to_pod(
    context: &Context,
    target: &Target,
    socket: impl Stream,
    peer: IpAddr,
    reset_switch: Option<ResetSwitch>,
) -> Result<(), BoxError> {
    crate::request_log::record_connection(context, &target.service, target.port, peer);
    context.takedowns.check_cluster(&target.service.cluster)?;
    // The port closes only after the cluster's next reconcile.
    if context.access.private_site(&target.service.cluster, false)?.is_some_and(|site| !site.rules.open_load_balancers)
    {
        return Err("the cluster is private".into());
    }
    context.check_monthly_limits(&target.service.cluster)?;
    context.load(&target.service.cluster).await?;
    let (services, cluster) = (context.services.store(), &target.service.cluster);
    let service = services.get(&target.service);
    let is_allowed = move || service.is_some_and(|service| allows_source(&service, peer));
    if !compute_if(services.is_large_for(cluster), cluster, is_allowed).await {
        return Err("the client is outside loadBalancerSourceRanges".into());
    }
    let _keep_awake = context.clusters.keep_awake(&target.service.cluster);
    let port = ServiceBackendPort { number: Some(target.port), name: None };
    let mut balancer = Balancer::new(context, Backend::resolve(context, target.service.clone(), &port)?, peer);
    loop {
        let endpoint = balancer.next_endpoint().await?;
        if let Some(stream) = balancer.connect(&endpoint).await {
            if let Some(reset_switch) = &reset_switch {
                reset_switch.enable();
            }
            // The socket's own timeout is not enough, because a half-closed socket is no longer polled.
            return Ok(copy_with_resets(socket, stream, context.options.idle_timeout).await?);
        }
    }
}

/// Applies `loadBalancerSourceRanges`, or else its legacy annotation. An invalid range matches no client.
fn allows_source(service: &Service, client: IpAddr) -> bool {
    let contains_client = |range: &str| range.trim().parse::<IpNet>().is_ok_and(|range| range.contains(&client));
    match service.spec.as_ref().and_then(|spec| spec.load_balancer_source_ranges.as_deref()) {
        Some(ranges) if !ranges.is_empty() => ranges.iter().any(|range| contains_client(range)),
        _ => {
            let annotation = service.metadata.annotations.as_ref().and_then(|all| all.get(SOURCE_RANGES_ANNOTATION));
            annotation.is_none_or(|ranges| ranges.trim().is_empty() || ranges.split(',').any(contains_client))
        }
    }
}
