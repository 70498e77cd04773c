//! The configuration and listening sockets of a local network.

use atproto::{HttpOptions, Url};
use std::io;
use std::net::Ipv4Addr;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::net::TcpListener;

/// Configuration of a [`LocalNetwork`](crate::LocalNetwork).
#[derive(Clone, Debug)]
pub struct Options {
    /// Outgoing requests: the relay's crawls and the download of OAuth client metadata. The allowed networks must
    /// include the network's own addresses. The default allows loopback.
    pub http: HttpOptions,
    /// Whether any client may call `com.atproto.server.createAccount`. Off by default.
    pub open_registration: bool,
    /// The PBKDF2-HMAC-SHA256 iterations for new passwords.
    pub password_iterations: NonZeroU32,
    /// The lifetime of an access token.
    pub access_token_lifetime: Duration,
    /// The lifetime of a refresh token. Each refresh issues a new one.
    pub refresh_token_lifetime: Duration,
    /// The number of events that the PDS and the relay each keep for replay.
    pub retained_events: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            http: HttpOptions::loopback(),
            open_registration: false,
            password_iterations: NonZeroU32::new(600_000).expect("600,000 is not zero"),
            access_token_lifetime: Duration::from_secs(15 * 60),
            refresh_token_lifetime: Duration::from_secs(90 * 24 * 3600),
            retained_events: 50_000,
        }
    }
}

impl Options {
    /// The defaults with fast, weak password hashing.
    pub fn for_tests() -> Self {
        Self { password_iterations: NonZeroU32::MIN, ..Self::default() }
    }
}

/// A bound socket that serves plain HTTP.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub socket: TcpListener,
    /// The origin at which clients reach the socket.
    pub url: Url,
}

impl Listener {
    /// Uses the socket's own address as the URL.
    pub fn new(socket: TcpListener) -> io::Result<Self> {
        Ok(Self { url: format!("http://{}", socket.local_addr()?).parse().map_err(io::Error::other)?, socket })
    }

    /// Binds a port on 127.0.0.1. Port 0 picks a free one.
    pub async fn loopback(port: u16) -> io::Result<Self> {
        Self::new(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?)
    }
}

/// The sockets of the three services.
#[derive(Debug)]
pub struct Listeners {
    /// The PLC directory.
    pub plc: Listener,
    /// The PDS. If its URL changes between starts, the DID documents are updated and OAuth clients must sign in again.
    pub pds: Listener,
    /// The relay.
    pub relay: Listener,
}

impl Listeners {
    /// Binds three free ports on 127.0.0.1.
    pub async fn loopback() -> io::Result<Self> {
        Ok(Self {
            plc: Listener::loopback(0).await?,
            pds: Listener::loopback(0).await?,
            relay: Listener::loopback(0).await?,
        })
    }
}
