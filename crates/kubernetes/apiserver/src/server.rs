//! Accepts TLS connections and in-process clients, and passes their requests to the filter chain.

mod accounts;
mod administration;
mod builder;
mod compaction;
mod expiry;
mod hibernation;
mod key_updates;
mod linger;
mod local;
mod replica_streams;
mod requests;
mod revocations;
mod tasks;
mod tls;

pub use accounts::Accounts;
pub use administration::Administration;
pub use builder::{OpenError, ServerBuilder};
pub use key_updates::KeyUpdates;
pub use local::{LocalTransport, OwnerTransport};

use crate::auth::authentication::Peer;
use crate::concurrency::connections::{ConnectionSlot, Connections};
use crate::concurrency::socket::ClosableStream;
use crate::filters::FilterChain;
use crate::options::Options;
use crate::pki::ServerKeys;
use crate::registry::Registry;
use crate::routing::{self, Hello};
use crate::storage::expire::ExpiringKind;
use apimachinery::auth::UserInfo;
use apimachinery::builtin::admission::signers;
use runtime::{Shutdown, SystemClock, error_chain};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use transport::tcp::{CountedStream, Listener};
use transport::{drain, http_server};

/// Maximum time between cache sweeps and checks of the serving certificate's expiry.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(60);
const UPGRADE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Replaces [`Options::shutdown_grace`] after a drain, which has already waited for the requests.
const DRAINED_SHUTDOWN_GRACE: Duration = Duration::from_millis(100);

/// A server that hosts many isolated Kubernetes APIs, called logical clusters. Clones share the same state.
#[derive(Clone)]
pub struct Server {
    filters: Arc<FilterChain>,
    keys: Arc<ServerKeys>,
    administration: Administration,
    accounts: Accounts,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}

impl Server {
    pub(crate) fn new(filters: Arc<FilterChain>, keys: Arc<ServerKeys>, administration: Administration) -> Self {
        Self { accounts: Accounts::new(Arc::clone(&filters)), filters, keys, administration }
    }

    /// A transport for clients in this process that act as `user`.
    pub fn local(&self, user: UserInfo) -> LocalTransport {
        LocalTransport::new(Arc::clone(&self.filters), user)
    }

    /// The registry, for direct access to the objects of all clusters.
    pub fn registry(&self) -> Registry {
        self.filters.endpoints.registry.clone()
    }

    /// Sets the handler of the operator's requests below `/transfers/` in the workspace `root`, which have no deadline
    /// and no limit on the size of the body. The handler receives a null object. Only the first call has an effect.
    pub fn serve_transfers(&self, handler: Arc<dyn crate::connect::ConnectHandler>) {
        self.filters.endpoints.transfers.get_or_init(|| handler);
    }

    /// Sets the handler of `GET /doctor` in the workspace `root`, which is authorized like `/metrics`. Only the first
    /// call has an effect.
    pub fn serve_doctor(&self, handler: Arc<dyn crate::connect::ConnectHandler>) {
        self.filters.endpoints.doctor.get_or_init(|| handler);
    }

    /// Like [`Self::serve_doctor`], for `GET /cloud`.
    pub fn serve_cloud_report(&self, handler: Arc<dyn crate::connect::ConnectHandler>) {
        self.filters.endpoints.cloud.get_or_init(|| handler);
    }

    /// Reports the controllers and the scheduler that run in `tasks` as ComponentStatuses. Call it after they have
    /// requested their informers. They are healthy from the initial lists of those until `tasks` shuts down.
    pub fn observe_controllers(&self, informers: &controller_runtime::Informers, tasks: &mut runtime::TaskSet) {
        self.filters.endpoints.registry.controller_health().observe(informers, tasks);
    }

    /// A handle to manage logical clusters and issue credentials.
    pub fn administration(&self) -> Administration {
        self.administration.clone()
    }

    /// A handle to manage the accounts of the users who own clusters. It requires the kinds of [`api::definitions`].
    pub fn accounts(&self) -> Accounts {
        self.accounts.clone()
    }

    /// Adds a request that another server has served to the audit log, if there is one. It does not wait.
    pub fn audit(&self, action: crate::audit::Action) {
        if let Some(auditor) = &self.filters.auditor {
            auditor.record_action(action);
        }
    }

    /// A handle to observe key rotations.
    pub fn key_updates(&self) -> KeyUpdates {
        KeyUpdates { storage: self.filters.storage().clone(), keys: Arc::clone(&self.keys) }
    }

    /// The metrics that `/metrics` reports. The embedding program records those of its controllers here.
    pub fn metrics(&self) -> Arc<metrics::Metrics> {
        Arc::clone(self.filters.storage().metrics())
    }

    /// Serves connections until `shutdown`, then waits up to [`Options::shutdown_grace`] for requests in flight.
    pub async fn serve(&self, listener: Listener, shutdown: Shutdown) {
        let mut config = tls::config(Arc::clone(&self.keys));
        let mut connections: JoinSet<()> = JoinSet::new();
        if self.filters.forwarder.is_some() {
            config.alpn_protocols.push(routing::ALPN.to_vec());
            let (storage, shutdown) = (self.filters.storage().clone(), shutdown.clone());
            let revision = storage.store().revision();
            connections.spawn(async move {
                shutdown.unless_triggered(revocations::follow(storage, revision)).await;
            });
        }
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let options = &self.filters.options;
        let slots = Connections::new(options.max_connections, options.max_unknown_connections);
        // Dropping the set stops the task.
        let mut key_watch = JoinSet::new();
        key_watch.spawn(Arc::clone(&self.keys).follow_store());
        let mut binding_updates = JoinSet::new();
        binding_updates.spawn(crate::registry::sharing::refresh::run(self.registry()));
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL.min(options.rbac_cache_idle));
        housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let (stream, address) = tokio::select! {
                accepted = listener.acceptor("the API server").accept() => accepted,
                _ = housekeeping.tick() => {
                    self.housekeeping().await;
                    continue;
                }
                Some(_) = connections.join_next() => continue,
                () = shutdown.triggered() => break,
            };
            let connection = Connection {
                filters: Arc::clone(&self.filters),
                acceptor: acceptor.clone(),
                address,
                slot: Arc::new(slots.register(address.ip())),
                tracked: self.filters.drain.connection(),
                shutdown: shutdown.clone(),
            };
            connections.spawn(connection.run(stream));
        }
        drop(listener);
        if self.filters.drain.is_handed_over() {
            connections.detach_all();
        } else {
            self.filters.stopping.trigger();
        }
        let grace = if self.filters.drain.is_closed() { DRAINED_SHUTDOWN_GRACE } else { options.shutdown_grace };
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(grace, drained).await.is_err() {
            tracing::debug!(connections = connections.len(), "connections did not end in time");
            connections.shutdown().await;
        }
        if let Some(auditor) = &self.filters.auditor {
            auditor.flush().await;
        }
    }

    /// Deletes expired Events and CertificateSigningRequests in all clusters, and compacts old history, until
    /// `shutdown`. Also updates the stored Workspaces after an upgrade or a change of the server's URL, and logs the result
    /// of [`Registry::find_forged_objects`]. Run one per store.
    pub async fn expire_events(&self, shutdown: &Shutdown) {
        let registry = &self.filters.endpoints.registry;
        let lifetime = self.filters.options.event_lifetime;
        let events = async {
            if !lifetime.is_zero() {
                expiry::run(registry, ExpiringKind::Events, lifetime, &SystemClock, shutdown).await;
            }
        };
        let requests =
            expiry::run(registry, ExpiringKind::CertificateRequests, signers::RETENTION, &SystemClock, shutdown);
        let workspaces = async {
            while let Err(error) = registry.upgrade_workspaces().await {
                tracing::warn!(%error, "cannot update the stored Workspaces; retrying");
                tokio::time::sleep(UPGRADE_RETRY_DELAY).await;
            }
        };
        let forged_objects = async {
            match registry.find_forged_objects().await {
                Ok(findings) => findings.iter().for_each(|finding| tracing::error!("{finding}")),
                Err(error) => tracing::warn!(%error, "cannot check the store for forged objects"),
            }
        };
        tokio::join!(
            shutdown.unless_triggered(Box::pin(forged_objects)),
            events,
            requests,
            shutdown.unless_triggered(Box::pin(workspaces)),
            shutdown.unless_triggered(compaction::run(&**registry.store()))
        );
    }

    async fn housekeeping(&self) {
        self.filters.authorizer.sweep().await;
        self.filters.authenticator.sweep();
        self.filters.endpoints.registry.sweep();
        self.filters.endpoints.catalog.sweep(&self.filters.endpoints.registry);
        if let Err(error) = self.keys.renew_if_due().await {
            tracing::warn!(error = error_chain(&error), "the serving certificate could not be replaced");
        }
    }
}

/// One connection from the network.
struct Connection {
    filters: Arc<FilterChain>,
    acceptor: TlsAcceptor,
    address: SocketAddr,
    /// The connection's entry in the connection limits. It can be evicted until the client has authenticated.
    slot: Arc<ConnectionSlot>,
    tracked: drain::Connection,
    shutdown: Shutdown,
}

impl Connection {
    async fn run(self, stream: TcpStream) {
        let (slot, tracked) = (Arc::clone(&self.slot), self.tracked.clone());
        // Pinned, because a function that takes the future by value would hold two copies of it.
        let serving = pin!(self.serve(stream));
        tokio::select! {
            () = tracked.run(serving) => {}
            () = slot.evicted() => {}
        }
    }

    async fn serve(self, stream: TcpStream) {
        let Self { filters, acceptor, address, slot, tracked, shutdown } = self;
        let (stream, close_handle) = ClosableStream::new(stream);
        let reset_switch = stream.reset_switch();
        slot.sessions.socket.get_or_init(|| close_handle);
        // Tie the slot to the stream, so that it stays held after a protocol upgrade.
        let upgrade = Arc::new(OnceLock::new());
        let stream = CountedStream::new(stream, (Arc::clone(&slot), Arc::clone(&upgrade)));
        let options: &Options = &filters.options;
        let handshake = tokio::time::timeout(options.handshake_timeout, acceptor.accept(stream));
        let mut tls = match shutdown.unless_triggered(handshake).await {
            Some(Ok(Ok(tls))) => tls,
            Some(Ok(Err(error))) => {
                tracing::debug!(%address, error = error_chain(&error), "a TLS handshake failed");
                return;
            }
            Some(Err(_)) | None => return,
        };
        let certificate =
            tls.get_ref().1.peer_certificates().and_then(|chain| chain.first()).map(|c| c.clone().into_owned());
        let peer = match filters.forwarder.as_ref().filter(|_| tls.get_ref().1.alpn_protocol() == Some(routing::ALPN)) {
            None => Peer::new(address.ip(), certificate, slot),
            Some(forwarder) => {
                let hello = Hello::accept(&mut tls, forwarder.router.secret());
                let hello = tokio::time::timeout(options.handshake_timeout, hello).await;
                let hello = hello.map_err(std::io::Error::from).flatten();
                if let Some(hello) = hello.as_ref().ok().filter(|hello| hello.service.is_some()) {
                    slot.exempt();
                    if let Err(error) = hello.hand_over(tls, &*forwarder.router).await {
                        tracing::debug!(%address, %error, "cannot accept a stream from a replica");
                    }
                    return;
                }
                match hello.and_then(|hello| Peer::forwarded(hello, slot)) {
                    Ok(peer) => peer,
                    Err(error) => return tracing::debug!(%address, %error, "rejected a connection from a replica"),
                }
            }
        };
        let requests = requests::Requests {
            filters: Arc::clone(&filters),
            peer,
            connection: tracked.clone(),
            upgrade,
            reset_switch,
        };
        let requests = Arc::new(requests);
        let handler = hyper::service::service_fn(|request| Arc::clone(&requests).serve(request));
        let closing = async {
            shutdown.unless_triggered(tracked.closing()).await;
        };
        let result = http_config(options).serve_auto(tls, handler).with_graceful_shutdown(closing).await;
        if let Err(error) = result {
            tracing::debug!(%address, error = error.to_string(), "connection error");
        }
    }
}

fn http_config(options: &Options) -> http_server::Config {
    http_server::Config::new()
        .header_timeout(options.header_timeout)
        .max_header_bytes(options.max_header_bytes)
        .max_streams(options.max_concurrent_streams)
        .ping_interval(options.keep_alive)
        .ping_timeout(options.keep_alive)
}

#[cfg(test)]
mod tests;
