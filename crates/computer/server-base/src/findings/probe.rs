//! The connections that the checks open. They go only to hosts that the operator's configuration names.

use anyhow::{Context, Result, anyhow};
use atproto::Url;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{Request, Response, header};
use http_body_util::Full;
use rustls::ClientConfig;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use transport::tcp::Stream;

const DNS_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The limit of a handshake and a request together.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_ADDRESSES: usize = 8;

/// Returns a client that trusts the public CAs, and that of `--link-relay-ca`.
pub fn client_tls(link: Option<&links::Options>) -> Arc<ClientConfig> {
    let mut roots = transport::roots::public();
    let private_ca = link.and_then(|link| link.relay_ca_pem.as_deref()).unwrap_or_default();
    roots.extend(transport::roots::from_pem_lossy(private_ca.as_bytes()).roots);
    Arc::new(transport::tls::client(roots))
}

pub(super) async fn within<T>(limit: Duration, operation: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, operation).await.map_err(|_| anyhow!("no response in {} s", limit.as_secs()))?
}

/// Returns the host of a URL, without the brackets of an IPv6 address.
pub fn host_of(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// Whether a name stands for this host without any DNS record (RFC 6761).
pub fn is_localhost(host: &str) -> bool {
    host.rsplit('.').next() == Some("localhost")
}

/// Resolves a host name with this host's resolver. The result is not empty.
pub async fn resolve(host: &str) -> Result<Vec<IpAddr>> {
    if is_localhost(host) {
        return Ok(vec![Ipv4Addr::LOCALHOST.into()]);
    }
    let found = within(DNS_TIMEOUT, async { Ok(tokio::net::lookup_host((host, 0)).await?) }).await?;
    let addresses: BTreeSet<IpAddr> = found.map(|address| address.ip()).collect();
    anyhow::ensure!(!addresses.is_empty(), "it has no address");
    Ok(addresses.into_iter().take(MAX_ADDRESSES).collect())
}

async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let connected = within(CONNECT_TIMEOUT, async { Ok(TcpStream::connect(address).await?) }).await;
    connected.with_context(|| format!("cannot connect to {address}"))
}

/// Connects to each of a name's addresses, because a client may choose any of them.
pub async fn connect_to_all(addresses: &[IpAddr], port: u16) -> Result<Vec<TcpStream>> {
    try_join_all(addresses.iter().map(|address| connect(SocketAddr::new(*address, port)))).await
}

/// Performs a TLS handshake with the server `host`.
pub async fn handshake(tls: &Arc<ClientConfig>, host: &str, stream: TcpStream) -> Result<Box<dyn Stream>> {
    let connecting =
        async { transport::tls::connect(tls.clone(), host, stream).await.map_err(anyhow::Error::from_boxed) };
    Ok(Box::new(within(EXCHANGE_TIMEOUT, connecting).await.context("the TLS handshake failed")?))
}

/// Requests `url` from the first of its addresses that accepts a connection.
pub async fn get(tls: &Arc<ClientConfig>, url: &Url) -> Result<Response<Bytes>> {
    let (host, port) = (host_of(url), url.port_or_known_default().unwrap_or_default());
    let addresses = resolve(host).await.with_context(|| format!("{host} does not resolve"))?;
    let attempts = addresses.into_iter().map(|address| Box::pin(connect(SocketAddr::new(address, port))));
    let (stream, _) = futures_util::future::select_ok(attempts).await?;
    let origin = atproto::http::origin(url);
    let authority = origin.split_once("://").map_or(host, |(_, authority)| authority);
    let request = Request::get(url.path()).header(header::HOST, authority).body(Full::<Bytes>::default())?;
    within(EXCHANGE_TIMEOUT, async {
        let stream: Box<dyn Stream> = match url.scheme() {
            "https" | "wss" => handshake(tls, host, stream).await?,
            _ => Box::new(stream),
        };
        transport::http1::fetch(stream, request, MAX_RESPONSE_BYTES).await.map_err(anyhow::Error::from_boxed)
    })
    .await
}
