//! Serves cluster DNS over UDP and TCP, and forwards other queries upstream.

use super::dns::Zone;
use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable, BinEncoder};
use parking_lot::RwLock;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use transport::tcp::Acceptor;

/// Maximum size of a UDP message, for clients that support EDNS.
const MAX_UDP_BYTES: u16 = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Udp,
    Tcp,
}

/// Limits of the server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DnsOptions {
    /// The upstream resolver. Without one, external names get NXDOMAIN.
    pub(crate) resolver: Option<SocketAddr>,
    /// Timeout for upstream queries and idle TCP clients.
    pub(crate) timeout: Duration,
    /// Maximum number of concurrent upstream queries and TCP clients.
    pub(crate) max_concurrent: usize,
}

impl Default for DnsOptions {
    fn default() -> Self {
        Self { resolver: None, timeout: Duration::from_secs(4), max_concurrent: 128 }
    }
}

/// The served zone, which is replaced atomically.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedZone(Arc<RwLock<Arc<Zone>>>);

impl SharedZone {
    pub(crate) fn get(&self) -> Arc<Zone> {
        self.0.read().clone()
    }

    pub(crate) fn set(&self, zone: Zone) {
        *self.0.write() = Arc::new(zone);
    }
}

/// Serves until the UDP socket fails.
pub(crate) async fn serve(udp: UdpSocket, tcp: TcpListener, zone: SharedZone, options: DnsOptions) -> io::Result<()> {
    let permits = Arc::new(Semaphore::new(options.max_concurrent));
    tokio::try_join!(serve_udp(udp, zone.clone(), options, permits.clone()), serve_tcp(tcp, zone, options, permits))?;
    Ok(())
}

async fn serve_udp(
    socket: UdpSocket,
    zone: SharedZone,
    options: DnsOptions,
    permits: Arc<Semaphore>,
) -> io::Result<()> {
    let socket = Arc::new(socket);
    let mut buffer = vec![0; MAX_UDP_BYTES.into()];
    loop {
        let (length, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            // An ICMP error from an earlier client does not affect the socket.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            Err(error) => return Err(error),
        };
        let Some(exchange) = Exchange::start(&buffer[..length], &zone.get(), Transport::Udp) else { continue };
        let (socket, is_local) = (socket.clone(), exchange.upstream_query.is_none());
        let respond = async move {
            if let Ok(response) = exchange.finish(&options).await {
                let _ = socket.send_to(&response, client).await;
            }
        };
        if is_local {
            respond.await;
        } else if let Ok(permit) = permits.clone().try_acquire_owned() {
            runtime::spawn(async move {
                respond.await;
                drop(permit);
            });
        }
    }
}

async fn serve_tcp(
    listener: TcpListener,
    zone: SharedZone,
    options: DnsOptions,
    permits: Arc<Semaphore>,
) -> io::Result<()> {
    loop {
        let (stream, _) = Acceptor::new(&listener, "the DNS server").accept().await;
        let Ok(permit) = permits.clone().try_acquire_owned() else { continue };
        let zone = zone.clone();
        runtime::spawn(async move {
            let _ = serve_tcp_client(stream, &zone, &options).await;
            drop(permit);
        });
    }
}

async fn serve_tcp_client(mut stream: TcpStream, zone: &SharedZone, options: &DnsOptions) -> io::Result<()> {
    loop {
        let query = tokio::time::timeout(options.timeout, read_message(&mut stream)).await??;
        let Some(exchange) = Exchange::start(&query, &zone.get(), Transport::Tcp) else { return Ok(()) };
        let response = exchange.finish(options).await?;
        tokio::time::timeout(options.timeout, write_message(&mut stream, &response)).await??;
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

/// A client's query that is being answered.
struct Exchange {
    transport: Transport,
    max_response_bytes: u16,
    /// The part of the response that comes from the cluster's zone.
    response: Message,
    /// The encoded query for the upstream resolver, if the zone does not have the whole answer.
    upstream_query: Option<Vec<u8>>,
}

impl Exchange {
    /// Answers as much as possible from the zone. Returns `None` if the message is not a query.
    fn start(message: &[u8], zone: &Zone, transport: Transport) -> Option<Self> {
        let header = Header::from_bytes(message).ok().filter(|header| header.message_type() == MessageType::Query)?;
        // A malformed query is treated like one without a question.
        let mut query = Message::from_vec(message).unwrap_or_default();
        let mut response = Message::new();
        response
            .set_header(Header::response_from_request(&header))
            .set_authoritative(true)
            .set_recursion_available(true);
        if query.extensions().is_some() {
            response.extensions_mut().insert(Edns::new()).set_max_payload(MAX_UDP_BYTES);
        }
        let mut upstream_query = None;
        match query.take_queries().as_slice() {
            _ if header.op_code() != OpCode::Query => _ = response.set_response_code(ResponseCode::NotImp),
            [question] => {
                response.add_query(question.clone());
                upstream_query = match zone.answer(question.name().clone(), question.query_type(), &mut response) {
                    None => None,
                    Some(_) if response.answers().is_empty() => Some(message.to_vec()),
                    // Stub resolvers do not follow a CNAME record, so the response must include its target's records.
                    Some(target) => query.add_query(Query::query(target, question.query_type())).to_vec().ok(),
                };
            }
            _ => _ = response.set_response_code(ResponseCode::FormErr),
        }
        let max_response_bytes =
            if transport == Transport::Udp { query.max_payload().min(MAX_UDP_BYTES) } else { u16::MAX };
        Some(Self { transport, max_response_bytes, response, upstream_query })
    }

    /// Queries the upstream resolver if necessary, and returns the encoded response.
    async fn finish(mut self, options: &DnsOptions) -> io::Result<Vec<u8>> {
        if let Some(query) = &self.upstream_query {
            let has_alias = !self.response.answers().is_empty();
            match forward(query, self.transport, options).await {
                Ok(upstream) if !has_alias => return Ok(upstream),
                Err(code) if !has_alias => _ = self.response.set_response_code(code),
                // The alias is a valid answer even if its target does not resolve.
                result => {
                    if let Ok(mut upstream) = Message::from_vec(&result.unwrap_or_default()) {
                        self.response.add_answers(upstream.take_answers()).set_truncated(upstream.truncated());
                    }
                }
            }
        }
        // The encoder omits the records that do not fit, and then sets the truncation flag.
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(self.max_response_bytes);
        self.response.emit(&mut encoder).map_err(io::Error::other)?;
        encoder.trim();
        Ok(bytes)
    }
}

/// Queries the upstream resolver over the client's transport, so that a client's retry over TCP gets the full answer.
async fn forward(query: &[u8], transport: Transport, options: &DnsOptions) -> Result<Vec<u8>, ResponseCode> {
    let resolver = options.resolver.ok_or(ResponseCode::NXDomain)?;
    let exchange = async {
        // Some resolvers serve only UDP.
        if transport == Transport::Tcp
            && let Ok(Ok(response)) = tokio::time::timeout(options.timeout / 2, query_over_tcp(resolver, query)).await
        {
            return Ok(response);
        }
        query_over_udp(resolver, query).await
    };
    tokio::time::timeout(options.timeout, exchange).await.ok().and_then(Result::ok).ok_or(ResponseCode::ServFail)
}

pub(super) async fn query_over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write_message(&mut stream, query).await?;
    read_message(&mut stream).await
}

pub(super) async fn query_over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; MAX_UDP_BYTES.into()];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // Accept only a response that has a complete header and the query's ID.
        if length >= Header::len() && buffer[..2] == query[..2] {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}
