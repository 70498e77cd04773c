//! A relay for the compute market, which runs on its own or inside a gateway.

use super::{Relay, RelayOptions};
use crate::db::Db;
use crate::error::Result;
use crate::event_log::EventLog;
use crate::web;
use atproto::Resolver;
use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use runtime::{BoxError, Shutdown};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tower_service::Service;
use transport::drain::{self, Drain};
use transport::http_server::Config;
use transport::tcp::{Acceptor, CountedStream, Stream};
use transport::tls::{self, ReloadingConfig};

/// The connections that [`MarketRelay::serve`] accepts in addition to those of subscribers.
const MAX_CALLER_CONNECTIONS: usize = 1024;
/// The time limit for a TLS handshake, and for the headers of each request.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const HTTP: Config = Config::new().header_timeout(READ_TIMEOUT).max_header_bytes(16 << 10);

/// Follows the accounts that write market records, and lists the bidders. Dropping it stops the crawls and streams.
pub struct MarketRelay(Arc<Relay>, Drain);

impl MarketRelay {
    /// Resumes the crawls in `store`. Every request passes the address guard of `resolver`.
    ///
    /// Replicas that take turns to run the relay each have their own `store`, and keep the list of hosts in
    /// `shared_store`. Their sequence numbers then start at the current time, so that they increase across a failover.
    pub async fn start(
        store: Arc<dyn Store>,
        shared_store: Option<Arc<dyn Store>>,
        resolver: Resolver,
        options: RelayOptions,
    ) -> Result<Self> {
        let (db, _) = Db::open(store).await?;
        let shutdown = Shutdown::new();
        let events = EventLog::for_relay(db.clone(), &options, &shutdown);
        let mut relay = Relay::new(db, resolver, events, options, &shutdown);
        if let Some(shared_store) = shared_store {
            relay.shared_db = Some(Db::open(shared_store).await?.0);
            relay.events.skip_to(jiff::Timestamp::now().as_microsecond().unsigned_abs()).await?;
        }
        let started = Self(Arc::new(relay), Drain::default());
        started.0.load_accounts().await?;
        started.0.resume_hosts().await?;
        Ok(started)
    }

    /// Returns the XRPC methods. If a request has an `IpAddr` extension, the subscribers of that address are limited.
    pub fn router(&self) -> Router {
        web::with_common_routes(super::router(self.0.clone()))
    }

    /// Serves the methods on `socket`. Without `tls`, the clients are assumed to share the address of a proxy.
    pub async fn serve(&self, socket: TcpListener, tls: Option<ReloadingConfig>) -> Infallible {
        let slots = Arc::new(Semaphore::new(self.0.options.max_subscribers + MAX_CALLER_CONNECTIONS));
        let router = self.router();
        loop {
            let (stream, peer, slot) = Acceptor::new(&socket, "the AT Protocol relay").accept_within(&slots).await;
            let mut router = router.clone();
            if tls.is_some() {
                router = router.layer(axum::Extension(peer.ip().to_canonical()));
            }
            let config = tls.as_ref().map(ReloadingConfig::current);
            let handshake = tls::accept(config, CountedStream::new(stream, slot), READ_TIMEOUT);
            let tracked = self.1.connection();
            let connection = async move {
                let serving = async { serve_connection(handshake.await?, router, &tracked).await };
                tracked.run(Box::pin(serving)).await
            };
            let shutdown = self.0.shutdown.clone();
            runtime::spawn(async move { shutdown.unless_triggered(connection).await });
        }
    }

    /// Gives the requests in flight five seconds to finish. Call it after dropping the future of [`Self::serve`].
    pub async fn drain(&self) {
        self.1.complete().await;
    }
}

async fn serve_connection(
    stream: Box<dyn Stream>,
    router: Router,
    tracked: &drain::Connection,
) -> std::result::Result<(), BoxError> {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        tracked.exchange(request.version(), router.clone().call(request))
    });
    HTTP.serve_http1(stream, service).with_graceful_shutdown(tracked.closing()).await
}

impl Drop for MarketRelay {
    fn drop(&mut self) {
        self.0.shutdown.trigger();
    }
}
