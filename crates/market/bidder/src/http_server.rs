//! Serves short HTTP/1.1 exchanges to untrusted clients.
//!
//! All VMs connect from one address, as do all visitors behind a proxy, so connections cannot be limited per client. At the total limit, the server
//! closes its oldest connection. A VM therefore cannot lock out the others by holding connections open. A handler that
//! upgrades a connection must limit it by itself.

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tower_service::Service;
use transport::tcp::Acceptor;

const MAX_CONNECTIONS: usize = 256;
const MAX_HEADER_BYTES: usize = 16 << 10;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves `router` until the shutdown.
pub(crate) fn spawn(tasks: &mut TaskSet, name: &str, listener: TcpListener, router: Router) {
    let (listener, shutdown) = (Arc::new(listener), tasks.shutdown().clone());
    tasks.spawn(name, TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (server, shutdown) = (accept_connections(listener.clone(), router.clone()), shutdown.clone());
        async move {
            shutdown.unless_triggered(server).await;
            Ok(())
        }
    });
}

async fn accept_connections(listener: Arc<TcpListener>, router: Router) {
    let (mut connections, mut oldest_first) = (JoinSet::new(), VecDeque::<AbortHandle>::new());
    loop {
        let (stream, _) = Acceptor::new(&listener, "the bidder").accept().await;
        while connections.try_join_next().is_some() {}
        oldest_first.retain(|connection| !connection.is_finished());
        if oldest_first.len() == MAX_CONNECTIONS
            && let Some(oldest) = oldest_first.pop_front()
        {
            oldest.abort();
        }
        oldest_first.push_back(connections.spawn(serve_connection(stream, router.clone())));
    }
}

async fn serve_connection(stream: TcpStream, router: Router) {
    // A handler runs in its own task, so that a client cannot interrupt it between two writes by disconnecting.
    let service = service_fn(move |request| {
        let handler = runtime::spawn(router.clone().call(request));
        async { handler.await.map(|Ok(response)| response) }
    });
    let connection =
        http1::Builder::new().max_buf_size(MAX_HEADER_BYTES).serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = tokio::time::timeout(CONNECTION_TIMEOUT, connection.with_upgrades()).await {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}
