//! Accepts connections, and closes those that exceed a time limit or stop responding.

use crate::handler::{Handler, WINDOW_BYTES};
use crate::lease::Leases;
use crate::limits::{Limiter, Permit, RateLimiter, address_key};
use crate::{Accounts, HostKey, Options, Vms, replicas};
use atproto::Did;
use runtime::{BackoffOptions, BoxError, Shutdown, TaskPolicy, TaskSet};
use russh::keys::Algorithm;
use russh::server::{Config, Handle};
use russh::{MethodKind, MethodSet, SshId};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use transport::owners::{self, Owners};
use transport::tcp::{Acceptor, Stream, copy_until_idle};

/// The number of keys that a client may try.
const MAX_KEY_ATTEMPTS: usize = 6;
const MAX_MISSED_KEEPALIVES: u32 = 3;
/// Another replica sends keepalives, but not while its own client is not reading.
const REPLICA_IDLE_TIMEOUT: Duration = Duration::from_secs(1800);
const REPLICA_BUFFER_BYTES: usize = 64 << 10;
/// How long sessions may take to notify their clients and release their VMs when the gateway stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// The state that all connections share.
pub(crate) struct Gateway {
    pub(crate) options: Options,
    pub(crate) accounts: Arc<dyn Accounts>,
    pub(crate) vms: Arc<dyn Vms>,
    pub(crate) leases: Leases,
    pub(crate) shutdown: Shutdown,
    pub(crate) lookups: Semaphore,
    pub(crate) failed_lookups: RateLimiter,
    pub(crate) connections: Limiter<Did>,
    pub(crate) sessions: Limiter<Did>,
    pub(crate) forwards: Limiter<Did>,
    /// Each connection and session holds a receiver, so that the shutdown can wait for them.
    pub(crate) running_tasks: watch::Sender<()>,
    pending_logins: Limiter<IpAddr>,
    config: Arc<Config>,
}

/// The state of a connection that its [`Handler`] shares with the task that enforces the time limits.
#[derive(Default)]
pub(crate) struct ConnectionState {
    /// Triggered when an admitted account has authenticated.
    pub(crate) authenticated: Shutdown,
    /// Triggered when the connection has closed.
    pub(crate) closed: Shutdown,
    /// Triggered when the connection to the replica that owns the account has closed.
    pub(crate) owner_closed: Shutdown,
    /// The reason for which that replica has last refused a channel.
    pub(crate) owner_refusal: watch::Sender<String>,
    /// Each running session holds a receiver.
    pub(crate) running_sessions: watch::Sender<()>,
}

/// The other end of a connection.
enum Peer {
    /// A client, which counts as unauthenticated until it has logged in.
    Client(Permit<IpAddr>),
    /// Another replica, whose client has authenticated as this account.
    Replica(Did),
}

/// Starts the SSH gateway on `listener`. It stops when `tasks` shuts down.
pub fn start(
    listener: TcpListener,
    host_key: HostKey,
    accounts: Arc<dyn Accounts>,
    vms: Arc<dyn Vms>,
    options: Options,
    tasks: &mut TaskSet,
) {
    let address = listener.local_addr().ok().map(tracing::field::display);
    tracing::info!(address, fingerprint = %host_key.fingerprint(), "serving the SSH gateway");
    let gateway = Arc::new(Gateway {
        leases: Leases::new(vms.clone()),
        shutdown: tasks.shutdown().clone(),
        lookups: Semaphore::new(options.concurrent_lookups),
        failed_lookups: RateLimiter::new(options.failed_lookups_per_minute),
        connections: Limiter::new(options.connections, options.connections_per_account),
        sessions: Limiter::new(options.sessions, options.sessions_per_account),
        forwards: Limiter::new(options.forwards, options.forwards_per_account),
        running_tasks: watch::Sender::default(),
        pending_logins: Limiter::new(options.pending_logins, options.pending_logins_per_address),
        config: Arc::new(config(host_key)),
        options,
        accounts,
        vms,
    });
    if let Some(owners) = &gateway.options.owners {
        serve_replicas(gateway.clone(), owners, tasks);
    }
    let listener = Arc::new(listener);
    tasks.spawn("ssh gateway", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (gateway, listener) = (gateway.clone(), listener.clone());
        async move {
            gateway.shutdown.unless_triggered(accept(&gateway, &listener)).await;
            let _ = timeout(SHUTDOWN_GRACE, gateway.running_tasks.closed()).await;
            Ok(())
        }
    });
}

fn config(host_key: HostKey) -> Config {
    let mut config = Config::default();
    config.server_id = SshId::Standard("SSH-2.0-socialweb".into());
    config.methods = MethodSet::from(&[MethodKind::PublicKey][..]);
    // Clients begin with the `none` method, whose rejection counts too.
    config.max_auth_attempts = MAX_KEY_ATTEMPTS + 1;
    // The keys are public, so the timing of a rejection reveals nothing.
    config.auth_rejection_time = Duration::ZERO;
    config.keys = vec![host_key.0];
    config.window_size = WINDOW_BYTES;
    config.event_buffer_size = 64;
    // `enforce_time_limits` replaces russh's timers.
    config.inactivity_timeout = None;
    config.keepalive_interval = None;
    config.nodelay = true;
    // This list is also announced as the accepted algorithms of user keys.
    let algorithms = config.preferred.key.to_mut();
    algorithms.retain(|algorithm| *algorithm != Algorithm::Rsa { hash: None });
    algorithms.extend([Algorithm::SkEd25519, Algorithm::SkEcdsaSha2NistP256]);
    config
}

async fn accept(gateway: &Arc<Gateway>, listener: &TcpListener) {
    let drain = &gateway.options.drain;
    loop {
        let (stream, peer) = Acceptor::new(listener, "the SSH gateway").with_drain(drain).accept().await;
        let Some(permit) = gateway.pending_logins.try_acquire(&address_key(peer.ip())) else {
            tracing::debug!(%peer, "too many unauthenticated SSH connections");
            continue;
        };
        let (gateway, running, hold) = (gateway.clone(), gateway.running_tasks.subscribe(), drain.stream());
        runtime::spawn(async move {
            if let Err(error) = serve_client(&gateway, stream, peer, permit).await {
                tracing::debug!(%peer, %error, "an SSH connection failed");
            }
            drop((running, hold));
        });
    }
}

async fn serve_client(
    gateway: &Arc<Gateway>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: Permit<IpAddr>,
) -> Result<(), russh::Error> {
    let stream = stream.into_std()?;
    let socket = stream.try_clone()?;
    let close = move || drop(socket.shutdown(std::net::Shutdown::Both));
    serve(gateway, Box::new(TcpStream::from_std(stream)?), close, peer.ip(), Peer::Client(permit)).await
}

fn serve_replicas(gateway: Arc<Gateway>, owners: &Arc<dyn Owners>, tasks: &TaskSet) {
    let handler_owners = owners.clone();
    let handler: owners::Handler = Box::new(move |stream, client| {
        let (gateway, owners) = (gateway.clone(), handler_owners.clone());
        Box::pin(async move {
            let _running = (gateway.running_tasks.subscribe(), gateway.options.drain.stream());
            if let Err(error) = serve_replica(&gateway, &*owners, stream, client).await {
                tracing::debug!(%client, %error, "a forwarded SSH connection failed");
            }
        })
    });
    owners.serve(replicas::SERVICE, tasks, handler);
}

async fn serve_replica(
    gateway: &Arc<Gateway>,
    owners: &dyn Owners,
    mut stream: Box<dyn Stream>,
    client: IpAddr,
) -> Result<(), BoxError> {
    if gateway.options.drain.is_closed() {
        return Err("this replica is stopping".into());
    }
    let (_, account) = owners::accept(owners, &mut stream).await?;
    let (near, far) = tokio::io::duplex(REPLICA_BUFFER_BYTES);
    let peer = Peer::Replica(account.parse()?);
    let copy = runtime::spawn(copy_until_idle(stream, near, REPLICA_IDLE_TIMEOUT));
    Ok(serve(gateway, Box::new(far), move || copy.abort(), client, peer).await?)
}

/// russh serves the stream in a task that cannot be aborted, so `close` must end the stream.
async fn serve(
    gateway: &Arc<Gateway>,
    stream: Box<dyn Stream>,
    close: impl FnOnce(),
    address: IpAddr,
    peer: Peer,
) -> Result<(), russh::Error> {
    let login_deadline = Instant::now() + gateway.options.login_timeout;
    let (mut permit, forwarded_account) = match peer {
        Peer::Client(permit) => (Some(permit), None),
        Peer::Replica(account) => (None, Some(account)),
    };
    let needs_keepalives = forwarded_account.is_none();
    let state = Arc::new(ConnectionState::default());
    let handler = Handler::new(gateway.clone(), address_key(address), forwarded_account, state.clone());
    let greeting = russh::server::run_stream(gateway.config.clone(), stream, handler);
    let Some(greeted) = gateway.shutdown.unless_triggered(tokio::time::timeout_at(login_deadline, greeting)).await
    else {
        return Ok(());
    };
    let mut connection = greeted??;
    let handle = needs_keepalives.then(|| connection.handle());
    let time_limits = async {
        tokio::time::timeout_at(login_deadline, state.authenticated.triggered()).await?;
        permit = None;
        enforce_time_limits(&gateway.options, &state, handle.as_ref()).await
    };
    let stopped = async {
        gateway.shutdown.unless_triggered(state.owner_closed.triggered()).await;
        sleep(SHUTDOWN_GRACE).await;
    };
    let result = tokio::select! {
        result = &mut connection => {
            state.closed.trigger();
            return result;
        }
        result = time_limits => result,
        () = stopped => Ok(()),
    };
    state.closed.trigger();
    close();
    // The permit is held until a running lookup has finished.
    let _ = connection.await;
    drop(permit);
    result
}

/// Returns when an authenticated connection has been unused for too long, or if the client behind `handle` has stopped
/// responding.
async fn enforce_time_limits(
    options: &Options,
    state: &ConnectionState,
    handle: Option<&Handle>,
) -> Result<(), russh::Error> {
    let mut last_used = Instant::now();
    loop {
        sleep(options.keepalive_interval).await;
        if state.running_sessions.receiver_count() > 0 {
            last_used = Instant::now();
        } else if last_used.elapsed() >= options.idle_connection_timeout {
            return Err(russh::Error::InactivityTimeout);
        }
        let Some(handle) = handle else { continue };
        // russh's own keepalives start before authentication, and make OpenSSH abort while its user types a
        // passphrase. Any global request works as a keepalive, because the client must reply. It rejects this one.
        let reply = handle.cancel_forward_tcpip(String::new(), 0);
        if timeout(options.keepalive_interval * MAX_MISSED_KEEPALIVES, reply).await.is_err() {
            return Err(russh::Error::KeepaliveTimeout);
        }
    }
}
