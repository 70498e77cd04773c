//! A replacement for the commands of `dumbpipe` that requesters run in a rented VM.
//!
//! `listen-tcp` forwards links to a TCP port, and scripts take the ticket from its output. `connect-tcp` and
//! `connect-unix` forward local connections to a link. They differ from dumbpipe 0.39 in three ways:
//!
//! - They use the bidder's link relays and discovery server instead of public ones.
//! - The ticket holds only the public key and the link relays, because it becomes public.
//! - Without `IROH_SECRET`, `listen-tcp` stores its key instead of printing it, so the ticket survives a restart.

use crate::{Agent, Forwarders, files};
use clap::{ArgAction, Args, Parser};
use data_encoding::{BASE32_NOPAD, HEXLOWER, HEXLOWER_PERMISSIVE};
use links::{Client, Endpoint, SecretKey, Ticket, Udp};
use runtime::{BoxError, Shutdown};
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};

const SECRET_VARIABLE: &str = "IROH_SECRET";
const KEY_DIRECTORY: &str = "/var/lib/socialweb-guest-agent/dumbpipe";
/// How long the ticket is held back while no link relay is connected.
const ONLINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Forwards connections over iroh. This is the subset of dumbpipe that a rented VM needs
#[derive(Parser)]
#[command(name = "dumbpipe", version = concat!("0.39.0 (socialweb-computer ", env!("CARGO_PKG_VERSION"), ")"))]
pub(crate) enum Command {
    /// Print a ticket, and forward each connection to a TCP server. IROH_SECRET sets the key, as 64 hexadecimal digits
    ListenTcp {
        /// The TCP server
        #[arg(long, value_name = "HOST:PORT")]
        host: String,
        #[command(flatten)]
        link: LinkFlags,
    },
    /// Listen on a TCP port, and forward each connection to the peer of a ticket
    ConnectTcp {
        /// The address to listen on
        #[arg(long, value_name = "HOST:PORT")]
        addr: String,
        /// The ticket that the peer has printed
        ticket: Ticket,
        #[command(flatten)]
        link: LinkFlags,
    },
    /// Listen on a Unix socket, and forward each connection to the peer of a ticket
    ConnectUnix {
        /// The socket to create
        #[arg(long, value_name = "PATH")]
        socket_path: PathBuf,
        /// The ticket that the peer has printed
        ticket: Ticket,
        #[command(flatten)]
        link: LinkFlags,
    },
}

#[derive(Args)]
pub(crate) struct LinkFlags {
    /// The IPv4 address of the UDP socket for direct connections [default: a free port]
    #[arg(long, value_name = "ADDRESS:PORT")]
    ipv4_addr: Option<SocketAddrV4>,
    /// The IPv6 address of the UDP socket, if --ipv4-addr is not set
    #[arg(long, value_name = "[ADDRESS]:PORT")]
    ipv6_addr: Option<SocketAddrV6>,
    /// Not supported
    #[arg(long, value_name = "ALPN")]
    custom_alpn: Option<String>,
    /// With listen-tcp, also print the short ticket, which equals the full one
    #[arg(short, long, action = ArgAction::Count)]
    verbose: u8,
}

impl LinkFlags {
    fn udp(&self) -> Udp {
        self.ipv4_addr.map(SocketAddr::from).or(self.ipv6_addr.map(SocketAddr::from)).map_or(Udp::Auto, Udp::Bind)
    }
}

/// Forwards connections until SIGINT or SIGTERM.
pub(crate) async fn run(command: Command, root: &Path) -> Result<(), BoxError> {
    let (Command::ListenTcp { link, .. } | Command::ConnectTcp { link, .. } | Command::ConnectUnix { link, .. }) =
        &command;
    if link.custom_alpn.is_some() {
        return Err("this dumbpipe does not support --custom-alpn; install the original under another path".into());
    }
    let agent = Agent::open(root)?;
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals()?;
    match &command {
        Command::ListenTcp { host, .. } => listen_tcp(&agent, host, link, &shutdown).await,
        Command::ConnectTcp { addr, ticket, .. } => {
            let (endpoint, _forwarders) = bind_for_dialing(&agent, ticket, link).await?;
            let listener = TcpListener::bind(resolve("--addr", addr).await?).await;
            let listener = listener.map_err(|error| format!("cannot listen on {addr}: {error}"))?;
            shutdown.unless_triggered(links::dumbpipe::proxy(listener, endpoint.client(ticket.clone()))).await;
            endpoint.close().await;
            Ok(())
        }
        Command::ConnectUnix { socket_path, ticket, .. } => {
            let (endpoint, _forwarders) = bind_for_dialing(&agent, ticket, link).await?;
            let result = shutdown.unless_triggered(proxy_unix(socket_path, endpoint.client(ticket.clone()))).await;
            endpoint.close().await;
            let result = result.unwrap_or_else(|| fs::remove_file(socket_path));
            Ok(result.map_err(|error| format!("cannot listen on {}: {error}", socket_path.display()))?)
        }
    }
}

async fn listen_tcp(agent: &Agent, host: &str, link: &LinkFlags, shutdown: &Shutdown) -> Result<(), BoxError> {
    if agent.config().link_relays.is_empty() {
        return Err("the bidder has no link relay, so no peer could reach this VM".into());
    }
    let target = resolve("--host", host).await?;
    let (key, _lock) = match key_from_environment()? {
        Some(key) => (key, None),
        None => stored_key(&agent.path(KEY_DIRECTORY), host).unwrap_or_else(|error| {
            eprintln!("warning: the ticket changes at the next start, because {KEY_DIRECTORY} is unusable: {error}");
            (SecretKey::generate(), None)
        }),
    };
    let (endpoint, _forwarders) = agent.bind_link(key, link.udp(), &[]).await?;
    endpoint.serve(links::dumbpipe::ALPN, links::dumbpipe::forward_to(target));
    // A link relay drops the packets for a peer that is not connected, which would delay the requester's first
    // connection.
    if tokio::time::timeout(ONLINE_TIMEOUT, endpoint.online()).await.is_err() {
        eprintln!("warning: no link relay is connected yet");
    }
    let connect_command = format!("dumbpipe connect-tcp {}\n", endpoint.ticket());
    let mut output = format!("Forwarding incoming requests to '{host}'.\nTo connect, use e.g.:\n{connect_command}");
    if link.verbose > 0 {
        output += &format!("or:\n{connect_command}");
    }
    // One write, so that a script that polls a log file never sees half a ticket. The reader may have exited.
    let _ = io::stderr().write_all(output.as_bytes());
    shutdown.triggered().await;
    endpoint.close().await;
    Ok(())
}

async fn bind_for_dialing(agent: &Agent, peer: &Ticket, link: &LinkFlags) -> Result<(Endpoint, Forwarders), BoxError> {
    if *peer == Ticket::new(peer.id(), []) && agent.config().link_discovery.is_none() {
        return Err("the ticket holds only a key, and the bidder has no --link-discovery to resolve it".into());
    }
    let key = key_from_environment()?.unwrap_or_else(SecretKey::generate);
    let peer_relays: Vec<_> = peer.relays().cloned().collect();
    agent.bind_link(key, link.udp(), &peer_relays).await
}

/// Forwards each connection to the socket `path` to the client's peer. It replaces a socket that an earlier run has left.
async fn proxy_unix(path: &Path, client: Client) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket()) {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    loop {
        let (socket, _) = listener.accept().await?;
        runtime::spawn(links::dumbpipe::proxy_connection(socket, client.clone()));
    }
}

fn key_from_environment() -> Result<Option<SecretKey>, BoxError> {
    let Some(text) = std::env::var_os(SECRET_VARIABLE) else { return Ok(None) };
    let key = text.to_str().and_then(parse_key);
    Ok(Some(key.ok_or(format!("{SECRET_VARIABLE} must be 32 bytes in hexadecimal or base32"))?))
}

/// Resolves `HOST:PORT`. It prefers IPv4, on which servers listen more often.
async fn resolve(flag: &str, host: &str) -> Result<SocketAddr, String> {
    let addresses = tokio::net::lookup_host(host).await.map_err(|error| format!("invalid {flag} {host:?}: {error}"))?;
    addresses.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| format!("{flag} {host:?} has no address"))
}

fn parse_key(text: &str) -> Option<SecretKey> {
    let text = text.trim().to_ascii_uppercase();
    let encoding = if text.len() == 64 { HEXLOWER_PERMISSIVE } else { BASE32_NOPAD };
    Some(SecretKey::from_bytes(&encoding.decode(text.as_bytes()).ok()?.try_into().ok()?))
}

/// Returns the key for forwarding to `host`, and a lock that keeps other processes from using it at the same time.
fn stored_key(directory: &Path, host: &str) -> io::Result<(SecretKey, Option<File>)> {
    let path = directory.join(HEXLOWER.encode(&atproto::sha256(host)[..8]));
    fs::create_dir_all(directory)?;
    let lock = File::create(path.with_extension("lock"))?;
    match lock.try_lock() {
        // A link relay serves only one endpoint per key.
        Err(TryLockError::WouldBlock) => return Ok((SecretKey::generate(), None)),
        locked => locked?,
    }
    let key = match fs::read_to_string(&path) {
        Ok(text) => parse_key(&text).ok_or_else(|| io::Error::other(format!("{} is damaged", path.display())))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let key = SecretKey::generate();
            files::write_with_parents(&path, HEXLOWER.encode(&key.to_bytes()).as_bytes())?;
            key
        }
        Err(error) => return Err(error),
    };
    Ok((key, Some(lock)))
}
