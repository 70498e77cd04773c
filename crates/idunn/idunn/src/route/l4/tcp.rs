//! Forwards one TCP connection until it closes or its drain timeout expires.

use super::{Limits, http};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use transport::tcp::{ResettingSocket, copy_with_resets};

const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The address to which new connections are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Backend {
    address: Option<SocketAddr>,
    is_http: bool,
}

impl Backend {
    pub(super) fn to(backend: SocketAddr) -> Self {
        Self { address: Some(backend), is_http: false }
    }

    pub(super) fn with_http(self, is_http: bool) -> Self {
        Self { is_http, ..self }
    }

    pub(super) fn address(self) -> Option<SocketAddr> {
        self.address
    }

    /// The proxy is shutting down and has no backend.
    pub(super) fn none() -> Self {
        Self { address: None, is_http: false }
    }
}

/// Serves one client. Closes the connection if no backend accepts it within `limits.wait`.
pub(super) async fn forward(
    client: TcpStream,
    client_ip: IpAddr,
    mut backend_rx: watch::Receiver<Backend>,
    limits: Limits,
) {
    let Ok(Some((upstream, backend))) = tokio::time::timeout(limits.wait, connect(&mut backend_rx)).await else {
        return;
    };
    // A failure to disable Nagle's algorithm only adds latency.
    let _ = (client.set_nodelay(true), upstream.set_nodelay(true));
    // An error affects only this connection, and the other side sees a reset.
    let transfer = async {
        let detect = async { backend.is_http && http::is_http1(&client, &upstream).await };
        let Ok(is_http1) = tokio::time::timeout(http::IDLE_TIMEOUT, detect).await else { return };
        if is_http1 {
            let _ = Box::pin(http::forward(client, client_ip, upstream)).await;
        } else {
            let _ = copy_with_resets(ResettingSocket::new(client), ResettingSocket::new(upstream), Duration::MAX).await;
        }
    };
    tokio::select! {
        () = transfer => {}
        () = drain_expired(backend_rx, backend, limits.drain) => {}
    }
}

/// Connects to the current backend, retrying until it listens.
async fn connect(backend_rx: &mut watch::Receiver<Backend>) -> Option<(TcpStream, Backend)> {
    loop {
        let backend = *backend_rx.borrow_and_update();
        let address = backend.address?;
        tokio::select! {
            connected = TcpStream::connect(address) => match connected {
                Ok(upstream) => return Some((upstream, backend)),
                Err(_) => tokio::time::sleep(CONNECT_RETRY_INTERVAL).await,
            },
            changed = backend_rx.changed() => changed.ok()?,
        }
    }
}

/// Completes once `connected` has not been the route's backend for a continuous period of `drain_timeout`.
async fn drain_expired(mut backend_rx: watch::Receiver<Backend>, connected: Backend, drain_timeout: Duration) {
    loop {
        if backend_rx.wait_for(|backend| *backend != connected).await.is_err() {
            return; // The proxy is exiting, after its own drain.
        }
        match tokio::time::timeout(drain_timeout, backend_rx.wait_for(|backend| *backend == connected)).await {
            Ok(Ok(_)) => {}
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};
    use test_support::ProcessGuard;
    use tokio::net::TcpListener;

    /// Serves HTTP/2 without TLS, and prints its port.
    const SERVER: &str =
        "const server = require('http2').createServer((request, response) => response.end(request.url));
        server.listen(0, '127.0.0.1', () => console.log(String(server.address().port)))";

    #[tokio::test]
    async fn an_http_route_passes_http2() {
        let mut server = ProcessGuard::spawn(Command::new("node").args(["-e", SERVER]).stdout(Stdio::piped()));
        let port = BufReader::new(server.child().stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let backend = Backend::to(format!("127.0.0.1:{port}").parse().unwrap()).with_http(true);
        let (_backend_tx, backend_rx) = watch::channel(backend);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/plums", listener.local_addr().unwrap());
        let arguments = ["-sS", "--max-time", "60", "--noproxy", "*", "--http2-prior-knowledge", &url];
        let curl = Command::new("curl").args(arguments).stdout(Stdio::piped()).spawn().unwrap();
        let (client, peer) = transport::tcp::Acceptor::new(&listener, "the test").accept().await;
        forward(client, peer.ip(), backend_rx, Limits::default()).await;
        assert_eq!(curl.wait_with_output().unwrap().stdout, b"/plums");
    }

    #[tokio::test]
    async fn a_download_that_ends_with_its_connection_keeps_a_reset() {
        use std::io::ErrorKind::ConnectionReset;
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: site\r\n\r\n";
        async fn read_until(socket: &mut TcpStream, end: &[u8]) {
            let mut received = Vec::new();
            while !received.ends_with(end) {
                received.push(socket.read_u8().await.unwrap());
            }
        }

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, acceptor) =
            (listener.local_addr().unwrap(), transport::tcp::Acceptor::new(&listener, "the test"));
        for (is_http, is_reset) in [(false, false), (false, true), (true, false), (true, true)] {
            let (_backend_tx, backend_rx) = watch::channel(Backend::to(address).with_http(is_http));
            let mut client = TcpStream::connect(address).await.unwrap();
            let (accepted, peer) = acceptor.accept().await;
            let download = async {
                client.write_all(REQUEST).await.unwrap();
                let (mut backend, _) = acceptor.accept().await;
                read_until(&mut backend, b"\r\n\r\n").await;
                backend.write_all(b"HTTP/1.0 200 OK\r\n\r\nhalf").await.unwrap();
                read_until(&mut client, b"half").await;
                if is_reset {
                    backend.set_zero_linger().unwrap();
                }
                drop(backend);
                let end = client.read(&mut [0]).await.map_err(|error| error.kind());
                drop(client);
                end
            };
            let both = async { tokio::join!(forward(accepted, peer.ip(), backend_rx, Limits::default()), download) };
            let ((), end) = tokio::time::timeout(test_support::WAIT_TIMEOUT, both).await.unwrap();
            assert_eq!(end, if is_reset { Err(ConnectionReset) } else { Ok(0) }, "HTTP: {is_http}");
        }
    }
}
