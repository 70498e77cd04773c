//! Relays, endpoints and an echo protocol for the tests.
//!
//! Endpoints connect with iroh (a peer-to-peer QUIC library), directly or through a relay server that forwards their
//! packets. A ticket holds a peer's public key and addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use test_support::WAIT_TIMEOUT;

use iroh::endpoint::presets;
use iroh::{EndpointAddr, RelayMode};
use iroh_tickets::endpoint::EndpointTicket;
use links::relay::{self, Relay};
use links::{Client, Endpoint, Options, RelayUrl, SecretKey, Stream, Ticket};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The ALPN of the echo protocol.
pub(crate) const ECHO: &[u8] = b"test/echo";
/// The SHA-256 digest of `secret`.
pub(crate) const SECRET_DIGEST: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
pub(crate) const ANY_LOOPBACK_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Panics if `future` takes longer than [`WAIT_TIMEOUT`].
pub(crate) async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.expect("timed out")
}

pub(crate) async fn start_relay() -> Relay {
    Relay::start(relay::Options::new(ANY_LOOPBACK_PORT)).await.unwrap()
}

/// Returns the options of an endpoint that sends everything through a relay.
pub(crate) fn relay_only(url: RelayUrl) -> Options {
    Options { relays: vec![url], udp: links::Udp::Off, ..Options::default() }
}

/// Binds an endpoint that serves [`ECHO`], and waits until it is reachable.
pub(crate) async fn bind(options: Options) -> Endpoint {
    bind_with_key(SecretKey::generate(), options).await
}

pub(crate) async fn bind_with_key(key: SecretKey, options: Options) -> Endpoint {
    let endpoint = Endpoint::bind(key, options).await.unwrap();
    endpoint.serve(ECHO, echo);
    with_timeout(endpoint.online()).await;
    endpoint
}

pub(crate) async fn echo(stream: Stream) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let _ = tokio::io::copy(&mut reader, &mut writer).await;
}

/// Sends a byte and checks that it is echoed.
pub(crate) async fn ping(stream: &mut Stream) -> io::Result<()> {
    stream.write_u8(7).await?;
    assert_eq!(with_timeout(stream.read_u8()).await?, 7);
    Ok(())
}

/// Opens an [`ECHO`] stream and checks that it works.
pub(crate) async fn open_echo(client: &Client) -> io::Result<Stream> {
    let mut stream = client.open(ECHO).await?;
    ping(&mut stream).await?;
    Ok(stream)
}

/// Retries [`open_echo`] until it succeeds.
pub(crate) async fn wait_for_echo(client: &Client) {
    with_timeout(async {
        while open_echo(client).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

/// Binds an iroh endpoint that uses none of this crate's code.
pub(crate) async fn plain_iroh_endpoint() -> iroh::Endpoint {
    let builder = iroh::Endpoint::builder(presets::Minimal).relay_mode(RelayMode::Disabled).clear_ip_transports();
    builder.bind_addr(ANY_LOOPBACK_PORT).unwrap().bind().await.unwrap()
}

/// Parses an endpoint's ticket as other iroh programs do.
pub(crate) fn address_of(endpoint: &Endpoint) -> EndpointAddr {
    endpoint.ticket().to_string().parse::<EndpointTicket>().unwrap().into()
}

/// Parses the ticket that another iroh program would print.
pub(crate) fn ticket_of(endpoint: &iroh::Endpoint) -> Ticket {
    let address = EndpointAddr::new(endpoint.id()).with_ip_addr(endpoint.bound_sockets()[0]);
    EndpointTicket::new(address).to_string().parse().unwrap()
}
