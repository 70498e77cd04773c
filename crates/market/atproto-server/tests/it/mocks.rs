//! HTTP, HTTPS and DNS servers on loopback. They stop with the test's runtime.

use atproto::{HttpOptions, Url};
use atproto_server::Listener;
use axum::Router;
use rustls::pki_types::PrivateKeyDer;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use transport::tcp::Acceptor;

#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
pub(crate) async fn http(router: Router) -> Url {
    let listener = Listener::loopback(0).await.unwrap();
    runtime::spawn(axum::serve(listener.socket, router).into_future());
    listener.url
}

/// Serves `router` over TLS. Returns client options that send `hosts` to it and trust its certificate.
pub(crate) async fn https(hosts: &[&str], router: Router) -> HttpOptions {
    let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
    let identity = rcgen::generate_simple_self_signed(hosts.clone()).unwrap();
    let chain = vec![identity.cert.der().clone()];
    let config =
        transport::tls::server(chain.clone(), PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into()))
            .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let backend_port = http(router).await.port().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host_overrides = hosts.into_iter().map(|host| (host, listener.local_addr().unwrap())).collect();
    runtime::spawn(async move {
        loop {
            let (stream, _) = Acceptor::new(&listener, "the test server").accept().await;
            let handshake = acceptor.accept(stream);
            runtime::spawn(async move {
                let mut backend = TcpStream::connect(("127.0.0.1", backend_port)).await?;
                tokio::io::copy_bidirectional(&mut handshake.await?, &mut backend).await
            });
        }
    });
    HttpOptions { extra_roots: chain, host_overrides, ..HttpOptions::loopback() }
}

/// Serves TXT records, given as pairs of name and text. Other names get NXDOMAIN.
pub(crate) async fn dns(records: &'static [(&str, &str)]) -> SocketAddr {
    const HEADER_LEN: usize = 12;
    /// A pointer to the question's name, type TXT, class IN and a TTL of zero.
    const ANSWER_PREFIX: [u8; 10] = [0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 0];
    const NXDOMAIN: u8 = 3;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    runtime::spawn(async move {
        let mut query = [0; 512];
        while let Ok((_, peer)) = socket.recv_from(&mut query).await {
            let (mut labels, mut end) = (Vec::new(), HEADER_LEN);
            while let length @ 1.. = usize::from(query[end]) {
                labels.push(String::from_utf8_lossy(&query[end + 1..=end + length]).into_owned());
                end += length + 1;
            }
            let answers: Vec<_> = records.iter().filter(|(name, _)| *name == labels.join(".")).collect();
            let code = if answers.is_empty() { NXDOMAIN } else { 0 };
            // The header, then the question with its terminator, type and class.
            let mut response = vec![query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, answers.len() as u8, 0, 0, 0, 0];
            response.extend(&query[HEADER_LEN..end + 5]);
            for (_, text) in answers {
                response.extend(
                    [&ANSWER_PREFIX[..], &[0, text.len() as u8 + 1, text.len() as u8], text.as_bytes()].concat(),
                );
            }
            socket.send_to(&response, peer).await.unwrap();
        }
    });
    address
}
