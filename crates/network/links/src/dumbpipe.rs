//! TCP forwarding that interoperates with the `dumbpipe` program. Each stream carries one TCP connection.
//!
//! `dumbpipe` is a netcat-like tool built on iroh (a peer-to-peer QUIC library). A link is a QUIC connection between
//! two iroh endpoints.

mod migrating_stream;
mod migration;

pub use migration::Forwarder;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::Acceptor;

use crate::{Client, Handler, Stream};

/// The ALPN of dumbpipe.
pub const ALPN: &[u8] = b"DUMBPIPEV0";

/// The same protocol with any number of streams per connection, where dumbpipe accepts one. Endpoints offer it along
/// with [`ALPN`] and prefer it.
pub(crate) const MULTIPLEXED_ALPN: &[u8] = b"socialweb/pipe/1";

const COPY_BUFFER_BYTES: usize = 16 << 10;
/// The time that the client may keep its direction open after the server has closed the other one.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a handler that connects each stream to `target`, like `dumbpipe listen-tcp`.
pub fn forward_to(target: SocketAddr) -> impl Handler {
    move |stream: Stream| connect_and_forward(stream, target)
}

async fn connect_and_forward(stream: impl AsyncRead + AsyncWrite, target: SocketAddr) {
    match TcpStream::connect(target).await {
        Ok(socket) => {
            let _ = socket.set_nodelay(true);
            forward(stream, socket).await;
        }
        Err(error) => tracing::debug!(%target, %error, "cannot forward a link stream"),
    }
}

/// Forwards each connection of `listener` to the client's peer, like `dumbpipe connect-tcp`. Never returns.
pub async fn proxy(listener: TcpListener, client: Client) {
    loop {
        let (socket, _) = Acceptor::new(&listener, "a link proxy").accept().await;
        let client = client.clone();
        runtime::spawn(async move {
            match client.open(ALPN).await {
                Ok(stream) => forward(socket, migration::follow(stream, client)).await,
                Err(error) => tracing::warn!(%error, "cannot forward a connection over the link"),
            }
        });
    }
}

/// Copies in both directions until the server has finished. A server may close without reading the whole request, so a
/// failed upload does not cut off its response.
async fn forward(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite) {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_server, to_server) = tokio::io::split(server);
    let mut upload = std::pin::pin!(copy_and_shut_down(from_client, to_server));
    let mut download = std::pin::pin!(copy_and_shut_down(from_server, to_client));
    tokio::select! {
        uploaded = &mut upload => match uploaded {
            Ok(()) => drop(download.await),
            Err(_) => drop(tokio::time::timeout(HALF_CLOSE_TIMEOUT, download).await),
        },
        downloaded = &mut download => if downloaded.is_ok() {
            let _ = tokio::time::timeout(HALF_CLOSE_TIMEOUT, upload).await;
        },
    }
}

async fn copy_and_shut_down(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let copied = tokio::io::copy_buf(&mut BufReader::with_capacity(COPY_BUFFER_BYTES, from), &mut to).await;
    copied.and(to.shutdown().await)
}
