//! Serves cluster DNS over UDP and TCP, and forwards other queries upstream.

use super::dns::Zone;
use super::dns_names::RecentNames;
use super::dns_upstream::{MAX_UDP_BYTES, Resolvers, Transport, read_message, write_message};
use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable, BinEncoder};
use parking_lot::RwLock;
use runtime::{KeyedRef, KeyedRefs};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use transport::tcp::Acceptor;

/// Limits of the server.
#[derive(Clone, Debug)]
pub(crate) struct DnsOptions {
    /// The upstream resolvers. Without one, external names get NXDOMAIN.
    pub(crate) resolvers: Resolvers,
    /// Timeout for upstream queries and idle TCP clients.
    pub(crate) timeout: Duration,
    /// Maximum number of concurrent upstream queries and TCP clients. One Pod gets at most half of them.
    pub(crate) max_concurrent: usize,
    /// Gets the answers of the upstream resolvers.
    pub(crate) names: RecentNames,
}

impl Default for DnsOptions {
    fn default() -> Self {
        Self {
            resolvers: Resolvers::default(),
            timeout: Duration::from_secs(4),
            max_concurrent: 256,
            names: RecentNames::default(),
        }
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

/// The upstream queries and TCP connections of each client.
type Permits = KeyedRefs<IpAddr>;

/// A client gets a permit only while it has fewer than are free, so Pods that flood the server leave some to the others.
fn try_acquire(permits: &Permits, client: SocketAddr, options: &DnsOptions) -> Option<KeyedRef<IpAddr>> {
    permits.try_acquire(client.ip(), |counts| counts.of_key < options.max_concurrent.saturating_sub(counts.total))
}

/// Serves until the UDP socket fails.
pub(crate) async fn serve(udp: UdpSocket, tcp: TcpListener, zone: SharedZone, options: DnsOptions) -> io::Result<()> {
    let options = Arc::new(options);
    let permits = Permits::default();
    tokio::try_join!(
        serve_udp(udp, zone.clone(), options.clone(), permits.clone()),
        serve_tcp(tcp, zone, options, permits)
    )?;
    Ok(())
}

async fn serve_udp(socket: UdpSocket, zone: SharedZone, options: Arc<DnsOptions>, permits: Permits) -> io::Result<()> {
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
        let query_options = options.clone();
        let respond = async move {
            if let Ok(response) = exchange.finish(&query_options).await {
                let _ = socket.send_to(&response, client).await;
            }
        };
        if is_local {
            respond.await;
        } else if let Some(permit) = try_acquire(&permits, client, &options) {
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
    options: Arc<DnsOptions>,
    permits: Permits,
) -> io::Result<()> {
    loop {
        let (stream, client) = Acceptor::new(&listener, "the DNS server").accept().await;
        let Some(permit) = try_acquire(&permits, client, &options) else { continue };
        let options = options.clone();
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
        let header = Header::from_bytes(message).ok().filter(|header| header.message_type == MessageType::Query)?;
        // A malformed query is treated like one without a question.
        let mut query =
            Message::from_vec(message).unwrap_or_else(|_| Message::new(header.id, MessageType::Query, header.op_code));
        let mut response = Message::response(header.id, header.op_code);
        response.metadata = Metadata::response_from_request(&header);
        response.metadata.authoritative = true;
        response.metadata.recursion_available = true;
        if query.edns.is_some() {
            response.edns.insert(Edns::new()).set_max_payload(MAX_UDP_BYTES);
        }
        let mut upstream_query = None;
        match std::mem::take(&mut query.queries).as_slice() {
            _ if header.op_code != OpCode::Query => response.metadata.response_code = ResponseCode::NotImp,
            [question] => {
                response.add_query(question.clone());
                upstream_query = match zone.answer(question.name().clone(), question.query_type(), &mut response) {
                    None => None,
                    Some(_) if response.answers.is_empty() => Some(message.to_vec()),
                    // Stub resolvers do not follow a CNAME record, so the response must include its target's records.
                    Some(target) => query.add_query(Query::query(target, question.query_type())).to_vec().ok(),
                };
            }
            _ => response.metadata.response_code = ResponseCode::FormErr,
        }
        let max_response_bytes =
            if transport == Transport::Udp { query.max_payload().min(MAX_UDP_BYTES) } else { u16::MAX };
        Some(Self { transport, max_response_bytes, response, upstream_query })
    }

    /// Queries the upstream resolver if necessary, and returns the encoded response.
    async fn finish(mut self, options: &DnsOptions) -> io::Result<Vec<u8>> {
        if let Some(query) = &self.upstream_query {
            let has_alias = !self.response.answers.is_empty();
            let result = options.resolvers.forward(query, self.transport, options.timeout).await;
            match result.inspect(|response| options.names.record(response)) {
                Ok(upstream) if !has_alias => return Ok(upstream),
                Err(code) if !has_alias => self.response.metadata.response_code = code,
                // The alias is a valid answer even if its target does not resolve.
                result => {
                    if let Ok(upstream) = Message::from_vec(&result.unwrap_or_default()) {
                        self.response.metadata.truncation = upstream.truncation;
                        self.response.add_answers(upstream.answers);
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
