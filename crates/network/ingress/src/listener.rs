//! Serves HTTP/1.1 and HTTP/2, with or without TLS, on one port.
//!
//! A new connection is *unassigned* until its first request names a cluster. From then on, it counts against the limits
//! of the tenant that its latest request named. Unassigned connections have a short timeout, and the oldest is closed
//! when there are too many, so that silent connections cannot lock out other clients.

use crate::access::local_user::LocalClient;
use crate::context::Context;
use crate::error::Error;
use crate::limits::Permit;
use crate::socket::ClientSocket;
use crate::{Stream, proxy, tls};
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use runtime::{BoxError, TaskSet};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use transport::drain::{self, HeldBody};
use transport::http_server::Config;
use transport::owners::{Forwarded, Handler, Upstreams};
use transport::tcp::{Listener, OptionalCloseNotify, ResetSwitch};

/// The name under which the proxies of the replicas reach each other.
const SERVICE: &str = "ingress";
/// The timeouts of unassigned and of unused connections replace the header timeout, and cover HTTP/2 too.
const HTTP: Config = Config::new().without_header_timeout().max_streams(128);
/// The time that a connection without requests gets to send its buffered data before it is dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of one client connection, which its requests share.
pub(crate) struct Connection {
    pub(crate) peer: IpAddr,
    /// Set if the cookies of private sites are bound to the client's user.
    pub(crate) local_client: Option<LocalClient>,
    /// The cluster that the TLS handshake named. It is unset on a plain connection.
    pub(crate) tls_cluster: OnceLock<Arc<str>>,
    pub(crate) open_requests: watch::Sender<usize>,
    /// Set if the server has replicas.
    pub(crate) upstreams: Option<Upstreams<Incoming>>,
    /// Whether another replica has accepted the client's connection, and forwards its requests.
    is_forwarded: bool,
    /// It has no effect on a forwarded connection, whose TLS reports a failure.
    reset_switch: ResetSwitch,
    permit: Mutex<Option<Permit>>,
    evicted: Notify,
}

impl Connection {
    fn new(context: &Context, peer: IpAddr, reset_switch: ResetSwitch) -> Self {
        Self {
            peer,
            local_client: None,
            tls_cluster: OnceLock::new(),
            open_requests: watch::Sender::new(0),
            upstreams: context.replicas.as_ref().map(|replicas| Upstreams::new(replicas.owners.clone(), SERVICE, peer)),
            is_forwarded: false,
            reset_switch,
            permit: Mutex::default(),
            evicted: Notify::new(),
        }
    }

    /// Counts the connection against the limits of a cluster's tenant instead of the previous request's tenant. A
    /// reverse proxy sends the requests of all tenants over the same connections.
    pub(crate) fn assign(&self, context: &Context, cluster: &str) -> Result<(), Error> {
        let mut permit = self.permit.lock();
        if !permit.as_ref().is_some_and(|permit| permit.covers(cluster)) {
            *permit = Some(context.connection_limiter.try_acquire(cluster, self.peer)?);
        }
        Ok(())
    }

    fn is_assigned(&self) -> bool {
        self.permit.lock().is_some()
    }

    /// Completes if the connection is still unassigned when it is evicted or `timeout` expires.
    async fn expired_unassigned(&self, timeout: Duration) {
        let _ = tokio::time::timeout(timeout, self.evicted.notified()).await;
        if self.is_assigned() {
            std::future::pending::<()>().await;
        }
    }

    /// Completes when the connection has had no open request for `period`. It checks once per period.
    async fn unused_for(&self, period: Duration) {
        let mut open_requests = self.open_requests.subscribe();
        loop {
            tokio::time::sleep(period).await;
            let count = open_requests.borrow_and_update();
            if *count == 0 && !count.has_changed() {
                return;
            }
        }
    }
}

/// Accepts connections until shutdown.
pub(crate) async fn serve(context: Arc<Context>, listener: Listener) -> Result<(), BoxError> {
    let (options, shutdown) = (&context.options, &context.shutdown);
    shutdown.unless_triggered(context.synced()).await;
    let acceptor = listener.acceptor("the ingress").with_drain(&context.drain);
    let mut unassigned = VecDeque::new();
    while let Some(socket) = shutdown.unless_triggered(ClientSocket::accept(acceptor, options.idle_timeout)).await {
        let mut connection = Connection::new(&context, socket.peer, socket.reset_switch.clone());
        // A replica cannot tell the user of a forwarded request.
        if !context.access.uses_https() && context.replicas.is_none() {
            connection.local_client = socket.local_client();
        }
        let connection = Arc::new(connection);
        evict_oldest_if_full(&mut unassigned, options.max_unassigned_connections);
        unassigned.push_back(Arc::downgrade(&connection));
        let (context, tracked) = (context.clone(), context.drain.connection());
        runtime::spawn(async move {
            let serving = std::pin::pin!(serve_connection(context.clone(), connection.clone(), &tracked, socket));
            tokio::select! {
                result = tracked.run(serving) => if let Err(error) = result {
                    tracing::debug!(peer = %connection.peer, %error, "an ingress connection failed");
                },
                () = connection.expired_unassigned(context.options.first_request_timeout) => {}
                () = context.drain.stopped(&context.shutdown) => {}
            }
        });
    }
    Ok(())
}

/// Serves the connections of the other replicas, if there are any. Those have applied the limits on unassigned ones.
pub(crate) fn serve_replicas(context: &Arc<Context>, tasks: &TaskSet) {
    let Some(replicas) = &context.replicas else { return };
    let context = context.clone();
    let handler: Handler = Box::new(move |stream, peer| {
        let (context, tracked) = (context.clone(), context.drain.connection());
        let connection =
            Arc::new(Connection { is_forwarded: true, ..Connection::new(&context, peer, ResetSwitch::default()) });
        Box::pin(async move {
            let serving = serve_http(context.clone(), connection, &tracked, stream);
            if let Some(Err(error)) = context.drain.unless_stopped(&context.shutdown, tracked.run(serving)).await {
                tracing::debug!(%peer, %error, "a forwarded ingress connection failed");
            }
        })
    });
    replicas.owners.serve(SERVICE, tasks, handler);
}

fn evict_oldest_if_full(unassigned: &mut VecDeque<Weak<Connection>>, capacity: usize) {
    if unassigned.len() >= capacity {
        unassigned.retain(|entry| entry.upgrade().is_some_and(|connection| !connection.is_assigned()));
    }
    if unassigned.len() >= capacity
        && let Some(oldest) = unassigned.pop_front().and_then(|entry| entry.upgrade())
    {
        oldest.evicted.notify_one();
    }
}

async fn serve_connection(
    context: Arc<Context>,
    connection: Arc<Connection>,
    tracked: &drain::Connection,
    socket: ClientSocket,
) -> Result<(), BoxError> {
    let stream: Box<dyn Stream> = if socket.starts_with_tls().await? {
        let (stream, cluster) = tls::accept(&context, &connection, socket).await?;
        connection.tls_cluster.get_or_init(|| cluster);
        Box::new(OptionalCloseNotify(stream))
    } else {
        Box::new(socket)
    };
    serve_http(context, connection, tracked, stream).await
}

async fn serve_http(
    context: Arc<Context>,
    connection: Arc<Connection>,
    tracked: &drain::Connection,
    stream: Box<dyn Stream>,
) -> Result<(), BoxError> {
    let (keep_alive_timeout, service_connection) = (context.options.keep_alive_timeout, connection.clone());
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        let (context, connection, tracked) = (context.clone(), service_connection.clone(), tracked.clone());
        let hold = context.drain.exchange();
        tracked.begin_request(request.version());
        // hyper reads all requests of an HTTP/2 connection, and spawns a task for each. If the limits applied only in
        // those tasks, the headers of any number of requests could wait in the scheduler's queue.
        start_now(async move {
            if connection.is_forwarded {
                Forwarded::receive(&mut request);
                context.synced().await;
            }
            let version = request.version();
            let mut response = proxy::handle(&context, connection.clone(), request).await;
            connection.reset_switch.enable_for(version, &response);
            tracked.finish_response(&mut response);
            Ok::<_, Infallible>(response.map(|body| HeldBody::new(body, Some(hold))))
        })
    });
    let mut serving = HTTP.serve_auto(stream, service);
    tokio::select! {
        // A request that has arrived is read before the connection counts as idle.
        biased;
        result = &mut serving => return result,
        () = connection.unused_for(keep_alive_timeout) => {}
        () = tracked.closing() => {}
    }
    serving.graceful_shutdown();
    tokio::select! {
        result = serving => result,
        () = connection.unused_for(CLOSE_TIMEOUT) => Ok(()),
    }
}

/// Runs `future` until it first waits, and returns a future for the rest.
fn start_now<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    match future.as_mut().now_or_never() {
        Some(output) => std::future::ready(output).left_future(),
        None => future.right_future(),
    }
}
