//! The connection to an OpenBao server of either kind, and the loop that keeps it usable.

use crate::client::Client;
use crate::health::{Check, Failure, Health};
use crate::server::{self, Server};
use crate::sync::{self, Synchronizer};
use crate::{EnginePath, Error, KvVault, Source};
use runtime::{Backoff, BackoffOptions};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The time between probes of a healthy remote server.
const REMOTE_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The time between all other probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The first delay while waiting for a server to become ready. It doubles up to [`PROBE_INTERVAL`].
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(50);
const CONNECT_BACKOFF: BackoffOptions =
    BackoffOptions { initial: INITIAL_RETRY_DELAY, max: PROBE_INTERVAL, factor: 2.0, jitter: 0.0 };
/// How long a server that this process runs may take to start, in addition to the caller's timeout.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a wait lasts before it is logged.
const SILENT_WAIT: Duration = Duration::from_secs(1);

/// An OpenBao server. Clones share the same state. Dropping the last clone stops a process that it has started.
#[derive(Clone)]
pub struct OpenBao(Arc<Inner>);

struct Inner {
    source: Source,
    address: String,
    client: Arc<Client>,
    /// Set if this process controls the server.
    server: Option<Arc<Server>>,
    has_builtin_mounts: AtomicBool,
    /// The vault whose accessibility is probed.
    vault: OnceLock<KvVault>,
    health: watch::Sender<Health>,
}

impl OpenBao {
    /// Connects to a server, and waits until it is unsealed and accepts the credentials. For [`Source::Server`], adopts
    /// or starts the server, unless another process controls it.
    ///
    /// # Errors
    /// If the settings or the credentials are wrong, or the server is still unreachable or sealed after `timeout`.
    pub async fn connect(source: &Source, timeout: Duration) -> Result<Self, Error> {
        Self::open(source, timeout, false).await
    }

    /// Like [`Self::connect`], but waits until this process controls a [`Source::Server`].
    ///
    /// # Errors
    /// As for [`Self::connect`], or if another process keeps control.
    pub async fn connect_exclusively(source: &Source, timeout: Duration) -> Result<Self, Error> {
        Self::open(source, timeout, true).await
    }

    async fn open(source: &Source, timeout: Duration, exclusive: bool) -> Result<Self, Error> {
        let grace = if matches!(source, Source::Server(_)) { START_TIMEOUT } else { Duration::ZERO };
        let (started, timeout) = (Instant::now(), timeout + grace);
        let mut backoff = Backoff::new(CONNECT_BACKOFF);
        let mut has_logged = false;
        let mut opened = None::<Self>;
        loop {
            // The controlling process may have exited meanwhile, so a mere client tries to take control again.
            let attempt = match opened.take().filter(|opened| opened.0.server.is_some()) {
                Some(opened) => Ok(opened),
                None => Self::new(source.clone(), exclusive).await,
            };
            let error = match attempt {
                Ok(backend) => match backend.probe().await {
                    Ok(_) => return Ok(backend),
                    Err(failure) => {
                        opened = Some(backend);
                        failure.error
                    }
                },
                Err(error) => error,
            };
            if !error.is_transient() || started.elapsed() >= timeout {
                return Err(error);
            }
            if started.elapsed() > SILENT_WAIT && !std::mem::replace(&mut has_logged, true) {
                tracing::warn!(%error, ?timeout, "waiting for OpenBao");
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn new(source: Source, exclusive: bool) -> Result<Self, Error> {
        blocking(move || {
            let (server, options) = match &source {
                Source::Remote(options) => (None, options.clone()),
                Source::Server(options) => match Server::lock(options)? {
                    None if exclusive => return Err(Error::Unreachable("another process controls it".to_owned())),
                    server => (server.map(Arc::new), server::client_options(&options.directory)?),
                },
            };
            Ok(Self(Arc::new(Inner {
                source,
                client: Arc::new(Client::new(&options)?),
                address: options.address,
                server,
                has_builtin_mounts: AtomicBool::new(false),
                vault: OnceLock::new(),
                health: watch::Sender::default(),
            })))
        })
        .await
    }

    /// The settings with which this connection was opened.
    pub fn source(&self) -> &Source {
        &self.0.source
    }

    /// Returns the vault below `path` of a KV v2 engine.
    pub fn vault(&self, path: EnginePath) -> KvVault {
        KvVault::new(self.0.client.clone(), path)
    }

    /// Probes the server and the access to `vault` periodically, and renews the token. Restarts and unseals a server
    /// that this process controls. Never returns.
    pub async fn monitor(&self, vault: KvVault) {
        self.0.vault.get_or_init(|| vault);
        loop {
            let result = self.probe().await;
            let interval = match (&result, &self.0.server) {
                (Ok(Some(token_lifetime)), None) => {
                    (*token_lifetime / 5).clamp(INITIAL_RETRY_DELAY, REMOTE_PROBE_INTERVAL)
                }
                (Ok(None), None) => REMOTE_PROBE_INTERVAL,
                _ => PROBE_INTERVAL,
            };
            let failure = result.err();
            if self.0.health.borrow().failure != failure {
                match &failure {
                    Some(Failure { error, .. }) => tracing::warn!(%error, "the vault is unavailable"),
                    None => tracing::info!("the vault is available again"),
                }
                self.0.health.send_modify(|health| health.failure = failure);
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Calls `report` now and after each change, with the error of the last probe if it failed. Never returns.
    pub async fn observe_health(&self, report: impl Fn(Option<Error>)) {
        let mut health = self.health();
        loop {
            let failure = health.borrow_and_update().failure.clone();
            report(failure.map(|failure| failure.error));
            // `self` holds the sender.
            let _ = health.changed().await;
        }
    }

    /// Stops a server that this process controls, and blocks until it has exited.
    pub fn stop(&self) {
        if let Some(server) = &self.0.server {
            server.release(true);
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    pub(crate) fn server(&self) -> Option<&Server> {
        self.0.server.as_deref()
    }

    pub(crate) fn health(&self) -> watch::Receiver<Health> {
        self.0.health.subscribe()
    }

    /// Runs all checks, and repairs a server that this process controls. Returns the lifetime of the token.
    async fn probe(&self) -> Result<Option<Duration>, Failure> {
        let Inner { client, server, vault, health, has_builtin_mounts, .. } = &*self.0;
        if let Some(server) = server.clone() {
            blocking(move || server.ensure_running()).await.map_err(|error| Check::Reachable.failure(error))?;
        }
        let status = client.seal_status().await.map_err(|error| Check::Reachable.failure(error))?;
        let version = status["version"].as_str().unwrap_or_default();
        health.send_if_modified(|health| std::mem::replace(&mut health.version, version.to_owned()) != version);
        let unseal = async {
            let is_sealed = status["sealed"] != false;
            let Some(server) = server else { return if is_sealed { Err(Error::Sealed) } else { Ok(()) } };
            server.record_response();
            if status["initialized"] == false {
                server.initialize(client).await?;
            }
            if is_sealed { server.unseal(client).await } else { Ok(()) }
        };
        unseal.await.map_err(|error| Check::Unsealed.failure(error))?;
        let token_lifetime = client.refresh_token().await.map_err(|error| Check::Authenticated.failure(error))?;
        let authorize = async {
            if server.is_some() && !has_builtin_mounts.load(Ordering::Relaxed) {
                let errors = Synchronizer::default().apply(client, &sync::builtin()).await;
                errors.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))?;
                has_builtin_mounts.store(true, Ordering::Relaxed);
            }
            let Some(vault) = vault.get() else { return Ok(()) };
            vault.check_capabilities().await?;
            vault.check_owner().await
        };
        authorize.await.map_err(|error| Check::Authorized.failure(error))?;
        Ok(token_lifetime)
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    runtime::spawn_blocking(work).await.map_err(|error| Error::Invalid(error.to_string()))?
}
