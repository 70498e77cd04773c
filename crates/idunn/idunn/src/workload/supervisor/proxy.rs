//! The reverse proxy in front of a program that runs under Idunn's supervisor.
//!
//! While the program is starting or being replaced, there is no backend, and requests wait instead of failing. The
//! proxy counts requests in flight so that they can be drained, and answers the daemon's health probes itself.

use super::activity::{Activity, Work};
use super::report::Recorder;
use super::{Config, FAST_POLL_INTERVAL, http, poll_until};
use crate::config::recipe::Transport;
use idunn_runtime::{MAX_REQUEST_BYTES, Service, read_frame, write_frame};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use transport::tcp::{Acceptor, ResettingSocket, copy_with_resets};

const BACKLOG: i32 = 4096;
/// How long to wait for Idunn's health probe at the start of a TCP connection. This delays protocols in which the
/// server speaks first.
const SNIFF_TIMEOUT: Duration = Duration::from_millis(100);

/// A backend's address. Each request in flight holds a clone, which [`Proxy::drain`] waits for.
type Backend = Arc<SocketAddr>;

/// Marks a request as in flight until it is dropped.
pub(super) struct InFlight {
    _backend: Backend,
    _work: Option<Work>,
}

pub(super) struct Proxy {
    /// Produces the signed answers to health probes.
    pub(super) service: Service,
    backend: watch::Sender<Option<Backend>>,
    /// Set by SIGTERM. The accept loop and each client connection hold a receiver.
    stopping: watch::Sender<bool>,
    keep_alive: AtomicBool,
    hold_timeout: Duration,
    /// The HTTP requests in flight. TCP connections may stay open indefinitely, so a takeover does not wait for them.
    activity: Option<Activity>,
    /// Whether the program's latest response was a server error.
    pub(super) is_failing: AtomicBool,
    pub(super) recorder: Recorder,
}

impl Proxy {
    /// Starts the thread that serves clients and handles SIGTERM.
    pub(super) fn start(
        service: Service,
        config: &Config,
        activity: Activity,
        recorder: Recorder,
    ) -> io::Result<Arc<Self>> {
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let _context = executor.enter();
        let proxy = Arc::new(Self {
            service,
            backend: watch::Sender::new(None),
            stopping: watch::Sender::new(false),
            keep_alive: AtomicBool::new(true),
            hold_timeout: config.hold_timeout(),
            activity: (config.program.transport == Transport::Http).then_some(activity),
            is_failing: AtomicBool::new(false),
            recorder,
        });
        if let Some(address) = proxy.service.address() {
            let listener = executor
                .block_on(TcpListener::bind(address))
                .map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))?;
            rustix::net::listen(&listener, BACKLOG)?;
            runtime::spawn(proxy.clone().accept(listener, config.program.transport));
        }
        let (mut terminate, stopping) = (signal(SignalKind::terminate())?, proxy.stopping.clone());
        let serve = async move {
            while terminate.recv().await.is_some() {
                stopping.send_replace(true);
            }
        };
        std::thread::Builder::new().name("proxy".to_owned()).spawn(move || executor.block_on(serve))?;
        Ok(proxy)
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Sets the backend of new requests. `None` holds them.
    pub(super) fn forward_to(&self, address: Option<SocketAddr>) {
        if self.backend.borrow().as_deref() != address.as_ref() {
            self.backend.send_replace(address.map(Arc::new));
        }
    }

    /// Without keep-alive, each response tells the client to reconnect, which moves it to the service's current
    /// process.
    pub(super) fn set_keep_alive(&self, enabled: bool) {
        self.keep_alive.store(enabled, Ordering::Relaxed);
    }

    pub(super) fn keeps_alive(&self) -> bool {
        self.keep_alive.load(Ordering::Relaxed) && !self.is_stopping()
    }

    /// Holds new requests and waits for those in flight. Returns how many have not finished in time.
    pub(super) fn drain(&self, timeout: Duration) -> usize {
        self.set_keep_alive(false);
        let Some(backend) = self.backend.send_replace(None) else { return 0 };
        poll_until(timeout, || Arc::strong_count(&backend) == 1);
        Arc::strong_count(&backend) - 1
    }

    /// Waits for client connections to close after SIGTERM.
    pub(super) fn wait_for_clients(&self, timeout: Duration) {
        poll_until(timeout, || self.stopping.is_closed());
    }

    /// Connects to the backend as soon as there is one. Returns `None` after the hold timeout.
    pub(super) async fn connect(&self) -> Option<(TcpStream, InFlight)> {
        let mut backend_rx = self.backend.subscribe();
        let connect = async {
            loop {
                let backend = backend_rx.wait_for(Option::is_some).await.ok()?.clone()?;
                if let Ok(stream) = TcpStream::connect(*backend).await {
                    let _ = stream.set_nodelay(true);
                    return Some((
                        stream,
                        InFlight { _backend: backend, _work: self.activity.as_ref().map(Activity::begin) },
                    ));
                }
                drop(backend);
                sleep(FAST_POLL_INTERVAL).await;
            }
        };
        timeout(self.hold_timeout, connect).await.ok()?
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, transport: Transport) {
        let mut stopping = self.stopping.subscribe();
        let acceptor = Acceptor::new(&listener, "the supervisor").retry_delay(FAST_POLL_INTERVAL);
        loop {
            // Empty the backlog first: closing the listener resets the connections in it.
            let (client, _) = tokio::select! {
                biased;
                accepted = acceptor.accept() => accepted,
                _ = stopping.wait_for(|stopping| *stopping) => return,
            };
            let (proxy, stopping) = (self.clone(), stopping.clone());
            runtime::spawn(async move {
                match transport {
                    Transport::Http => http::serve(proxy, client, stopping).await,
                    // An error affects only this connection, and the other side sees a reset.
                    _ => drop(proxy.serve_tcp(client).await),
                }
            });
        }
    }

    async fn serve_tcp(&self, mut client: TcpStream) -> io::Result<()> {
        let mut initial_bytes = Vec::with_capacity(MAX_REQUEST_BYTES);
        if let Ok(read) = timeout(SNIFF_TIMEOUT, client.read_buf(&mut initial_bytes)).await {
            read?;
        }
        if let Ok(Some(request)) = read_frame(&mut initial_bytes.as_slice(), MAX_REQUEST_BYTES)
            && let Ok(response) = self.service.answer(&request)
        {
            let mut frame = Vec::new();
            write_frame(&mut frame, &response)?;
            return client.write_all(&frame).await;
        }
        let (mut server, _in_flight) = self.connect().await.ok_or(io::ErrorKind::TimedOut)?;
        server.write_all(&initial_bytes).await?;
        drop(initial_bytes);
        copy_with_resets(ResettingSocket::new(client), ResettingSocket::new(server), Duration::MAX).await
    }
}
