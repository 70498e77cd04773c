//! TCP forwarding that interoperates with the `dumbpipe` program. Each stream carries one TCP connection, and
//! a reset of either resets the other.
//!
//! `dumbpipe` is a netcat-like tool built on iroh (a peer-to-peer QUIC library). A link is a QUIC connection between
//! two iroh endpoints.

mod migrating_stream;
mod migration;

pub use migration::Forwarder;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::{Acceptor, ResettingSocket, copy_until_backend_ends};

use crate::{Client, Handler, Stream};
use migrating_stream::{MigratingStream, Side};

/// The ALPN of dumbpipe.
pub const ALPN: &[u8] = b"DUMBPIPEV0";

/// The same protocol with any number of streams per connection, where dumbpipe accepts one. Endpoints offer it along
/// with [`ALPN`] and prefer it.
///
/// It also carries the streams of [`http::ALPN`](crate::http::ALPN), and streams that name any other protocol, such as
/// that of a node's quiet disks. QUIC pings each connection every few seconds, so an idle node should have only one.
pub(crate) const SHARED_ALPN: &[u8] = b"socialweb/pipe/3";

/// The same protocol with any number of streams, but of no other kind. Endpoints only accept it: an adopted node keeps
/// its agent through every upgrade, and that of release 0.1.4 would otherwise need a connection for each stream.
pub(crate) const MULTIPLEXED_ALPN: &[u8] = b"socialweb/pipe/1";

/// The time that the client may keep its direction open after the server has closed the other one.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a handler that connects each stream to `target`, like `dumbpipe listen-tcp`.
pub fn forward_to(target: SocketAddr) -> impl Handler {
    move |stream: Stream| {
        let no_replacement = std::future::ready(None).boxed();
        connect_and_forward(MigratingStream::new(stream, Side::Server, no_replacement), target)
    }
}

async fn connect_and_forward(mut stream: MigratingStream, target: SocketAddr) {
    match TcpStream::connect(target).await {
        Ok(socket) => {
            let _ = socket.set_nodelay(true);
            stream.enable_reset();
            let _ = copy_until_backend_ends(&mut stream, ResettingSocket::new(socket), HALF_CLOSE_TIMEOUT).await;
            stream.close().await;
        }
        Err(error) => tracing::debug!(%target, %error, "cannot forward a link stream"),
    }
}

/// Forwards each connection of `listener` to the client's peer, like `dumbpipe connect-tcp`. Never returns.
pub async fn proxy(listener: TcpListener, client: Client) {
    loop {
        let (socket, _) = Acceptor::new(&listener, "a link proxy").accept().await;
        runtime::spawn(proxy_connection(ResettingSocket::new(socket), client.clone()));
    }
}

/// Forwards one connection to the client's peer.
pub async fn proxy_connection(socket: impl AsyncRead + AsyncWrite, client: Client) {
    match client.open(ALPN).await {
        Ok(stream) => {
            let mut stream = migration::follow(stream, client);
            stream.enable_reset();
            let _ = copy_until_backend_ends(socket, &mut stream, HALF_CLOSE_TIMEOUT).await;
            stream.close().await;
        }
        Err(error) => tracing::warn!(%error, "cannot forward a connection over the link"),
    }
}
