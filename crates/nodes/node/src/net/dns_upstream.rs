//! Forwards a DNS query to the node's resolvers, until one of them answers.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::{Header, ResponseCode};
use hickory_proto::serialize::binary::BinDecodable;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Maximum size of a UDP message, for clients that support EDNS.
pub(super) const MAX_UDP_BYTES: u16 = 4096;
const HEADER_BYTES: usize = 12;
const MAX_RESOLVERS: usize = 6;
/// How long a resolver may be silent before the next one gets the query too.
const NEXT_RESOLVER_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The upstream resolvers. Clones share the knowledge of which one works.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolvers {
    addresses: Vec<SocketAddr>,
    /// The index of the resolver that has answered last, which gets the next query first.
    preferred: Arc<AtomicUsize>,
}

impl Resolvers {
    pub(crate) fn new(addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self { addresses: addresses.into_iter().take(MAX_RESOLVERS).collect(), preferred: Arc::default() }
    }

    /// Returns the first answer, or the code for the client's response. Without a resolver, no external name exists.
    pub(super) async fn forward(
        &self,
        query: &[u8],
        transport: Transport,
        timeout: Duration,
    ) -> Result<Vec<u8>, ResponseCode> {
        let count = self.addresses.len();
        if count == 0 {
            return Err(ResponseCode::NXDomain);
        }
        let first = self.preferred.load(Ordering::Relaxed);
        let deadline = tokio::time::Instant::now() + timeout;
        let mut started = 0;
        let mut attempts = FuturesUnordered::new();
        let mut failure = None;
        while tokio::time::Instant::now() < deadline {
            if started < count {
                let index = (first + started) % count;
                let address = self.addresses[index];
                attempts.push(async move { (index, query_resolver(address, query, transport, timeout / 2).await) });
                started += 1;
            }
            let wait_until = deadline.min(tokio::time::Instant::now() + NEXT_RESOLVER_DELAY);
            match tokio::time::timeout_at(wait_until, attempts.next()).await {
                Ok(Some((_, Ok(response)))) if is_server_failure(&response) => failure = Some(response),
                Ok(Some((index, Ok(response)))) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Ok(None) => break,
                Ok(Some((_, Err(_)))) | Err(_) => {}
            }
        }
        failure.ok_or(ResponseCode::ServFail)
    }
}

/// Whether another resolver may have an answer.
fn is_server_failure(response: &[u8]) -> bool {
    let Ok(header) = Header::from_bytes(response) else { return true };
    matches!(header.response_code, ResponseCode::ServFail | ResponseCode::Refused)
}

/// Uses the client's transport, so that a client's retry over TCP gets the full answer.
async fn query_resolver(
    resolver: SocketAddr,
    query: &[u8],
    transport: Transport,
    tcp_timeout: Duration,
) -> io::Result<Vec<u8>> {
    // Some resolvers serve only UDP.
    if transport == Transport::Tcp
        && let Ok(Ok(response)) = tokio::time::timeout(tcp_timeout, query_over_tcp(resolver, query)).await
    {
        return Ok(response);
    }
    query_over_udp(resolver, query).await
}

pub(super) async fn query_over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write_message(&mut stream, query).await?;
    read_message(&mut stream).await
}

pub(crate) async fn query_over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let local: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((local, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; MAX_UDP_BYTES.into()];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // Accept only a response that has a complete header and the query's ID.
        if length >= HEADER_BYTES && buffer[..2] == query[..2] {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

/// Reads a length-prefixed message.
pub(super) async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a length-prefixed message.
pub(super) async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
