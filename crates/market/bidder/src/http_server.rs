//! Serves short HTTP/1.1 exchanges to untrusted clients.
//!
//! All VMs connect from one address, as do all visitors behind a proxy, so connections cannot be limited per client. At the total limit, the server
//! closes its oldest connection. A VM therefore cannot lock out the others by holding connections open. A handler that
//! upgrades a connection must limit it by itself.

use axum::Router;
use axum::response::Response;
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tower_service::Service;
use transport::drain::{Connection, Drain};
use transport::http_server::Config;
use transport::tcp::{Listener, Stream};

const MAX_CONNECTIONS: usize = 256;
const HTTP: Config = Config::new().max_header_bytes(16 << 10);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves `router` until the shutdown, and registers the connections and requests in `drain`.
pub(crate) fn spawn(tasks: &mut TaskSet, drain: &Drain, name: &str, listener: TcpListener, router: Router) {
    let listener = Listener::from(listener).with_drain(drain.clone());
    let shutdown = tasks.shutdown().clone();
    tasks.spawn(name, TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (server, shutdown) = (accept_connections(listener.clone(), router.clone()), shutdown.clone());
        async move {
            shutdown.unless_triggered(server).await;
            Ok(())
        }
    });
}

async fn accept_connections(listener: Listener, router: Router) {
    let (mut connections, mut oldest_first) = (JoinSet::new(), VecDeque::<AbortHandle>::new());
    loop {
        let (stream, _) = listener.acceptor("the bidder").accept().await;
        while connections.try_join_next().is_some() {}
        oldest_first.retain(|connection| !connection.is_finished());
        if oldest_first.len() == MAX_CONNECTIONS
            && let Some(oldest) = oldest_first.pop_front()
        {
            oldest.abort();
        }
        oldest_first.push_back(connections.spawn(serve_connection(stream, router.clone(), listener.drain().clone())));
    }
}

pub(crate) fn serve_connection(stream: impl Stream, router: Router, drain: Drain) -> impl Future<Output = ()> {
    let tracked = drain.connection();
    async move {
        let service = service_fn(|request| respond(request, router.clone(), &drain, &tracked));
        let serving = HTTP.serve_http1(stream, service).with_graceful_shutdown(tracked.closing());
        if let Ok(Err(error)) = tokio::time::timeout(CONNECTION_TIMEOUT, tracked.run(serving)).await {
            tracing::debug!(%error, "an HTTP connection failed");
        }
    }
}

async fn respond(
    request: Request<Incoming>,
    mut router: Router,
    drain: &Drain,
    connection: &Connection,
) -> Result<Response, JoinError> {
    let hold = drain.request();
    connection.begin_request(request.version());
    // A handler runs in its own task, so that a client cannot interrupt it between two writes by disconnecting.
    let handler = runtime::spawn(async move {
        let _hold = hold;
        router.call(request).await
    });
    let Ok(mut response) = handler.await?;
    connection.finish_response(&mut response);
    Ok(response)
}
