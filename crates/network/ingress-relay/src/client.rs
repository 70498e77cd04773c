//! A subscriber that publishes a local HTTP server through a relay.

mod budget;
pub(crate) mod connect;
mod forward;

use crate::RelayUrl;
use atproto::SigningKey;
use runtime::{Backoff, BackoffOptions};
use rustls::pki_types::CertificateDer;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use url::Url;

/// The time limit for fetching a nonce and registering with it.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Configuration of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The relay.
    pub relay: RelayUrl,
    /// The key that determines the public URL. Use it for nothing else, because the relay chooses bytes for it to sign.
    pub key: SigningKey,
    /// The local server, which speaks plain HTTP/1.1.
    pub target: SocketAddr,
    /// The address of a relay that has a `localhost` name. In a VM, set it to the address of the host's loopback.
    pub localhost: IpAddr,
    /// CAs to trust in addition to the system's and Mozilla's.
    pub extra_roots: Vec<CertificateDer<'static>>,
    /// The delays between attempts to register.
    pub backoff: BackoffOptions,
}

impl ClientOptions {
    /// Returns options that retry after 1 second, doubling to 30 seconds.
    pub fn new(relay: RelayUrl, key: SigningKey, target: SocketAddr) -> Self {
        let backoff = BackoffOptions { initial: Duration::from_secs(1), ..BackoffOptions::default() };
        Self { relay, key, target, localhost: Ipv4Addr::LOCALHOST.into(), extra_roots: Vec::new(), backoff }
    }
}

/// The state of a client's connection to the relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// The first attempt to register is in progress.
    Connecting,
    /// The relay serves the public URL.
    Registered,
    /// The connection failed for this reason. The client keeps trying.
    Disconnected(String),
}

/// Stays registered with a relay, and forwards its HTTP requests and WebSockets. Dropping it ends the registration.
#[derive(Debug)]
pub struct Client {
    url: Url,
    status: watch::Receiver<Status>,
    has_streams: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Client {
    /// Starts to register in the background. It must be called in a Tokio runtime.
    pub fn start(options: ClientOptions) -> Self {
        let url = options.relay.public_url(&options.key.public_key());
        let (sender, status) = watch::channel(Status::Connecting);
        let has_streams = Arc::<AtomicBool>::default();
        let task = runtime::spawn(stay_registered(options, sender, has_streams.clone()));
        Self { url, status, has_streams, task }
    }

    /// Returns the public URL, which depends only on the relay and the key. Its path is `/`.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Returns a receiver of the connection's state.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Returns whether the relay confirmed streams at the last registration. Without them, it carries only text.
    pub fn has_streams(&self) -> bool {
        self.has_streams.load(Ordering::SeqCst)
    }

    /// Waits, without a time limit, until the relay serves the public URL, and returns that URL.
    pub async fn registered(&self) -> &Url {
        if self.status().wait_for(|status| *status == Status::Registered).await.is_err() {
            // The task has ended, which happens only while the runtime shuts down.
            std::future::pending::<()>().await;
        }
        &self.url
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn stay_registered(options: ClientOptions, status: watch::Sender<Status>, has_streams: Arc<AtomicBool>) {
    let mut backoff = Backoff::new(options.backoff);
    let connector = connect::Connector::new(&options);
    loop {
        let reason = match timeout(REGISTRATION_TIMEOUT, connector.register()).await {
            Ok(Ok(registered)) => {
                tracing::debug!(relay = %options.relay, "registered with the ingress relay");
                has_streams.store(registered.has_streams, Ordering::SeqCst);
                status.send_replace(Status::Registered);
                let start = Instant::now();
                let close = forward::serve(registered.socket, options.target).await;
                // Two clients with the same key replace each other. They must not do so at the initial rate forever.
                if start.elapsed() >= options.backoff.max {
                    backoff.reset();
                }
                close.to_string()
            }
            Ok(Err(error)) => runtime::error_chain(&*error).to_string(),
            Err(_) => "the registration timed out".to_owned(),
        };
        let disconnected = Status::Disconnected(reason.clone());
        if status.send_replace(disconnected.clone()) != disconnected {
            tracing::warn!(relay = %options.relay, reason, "not connected to the ingress relay; retrying");
        }
        sleep(backoff.next_delay()).await;
    }
}
