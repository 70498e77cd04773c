//! Serves cluster DNS over UDP and TCP, and forwards other queries upstream.

use super::dns::{Outcome, Zone, error_response, handle_query};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;

const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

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
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, zone: Zone) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(zone);
    }
}

/// Serves until a listening socket fails.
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
    let mut buffer = vec![0; 4096];
    loop {
        let (length, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            // An ICMP error from an earlier client does not affect the socket.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            Err(error) => return Err(error),
        };
        let query = &buffer[..length];
        match handle_query(query, &zone.get(), true) {
            Outcome::Reply(reply) => drop(socket.send_to(&reply, client).await),
            Outcome::Drop => {}
            Outcome::Forward => {
                let Ok(permit) = permits.clone().try_acquire_owned() else { continue };
                let (socket, query) = (socket.clone(), query.to_vec());
                runtime::spawn(async move {
                    if let Some(reply) = forward(&query, &options).await {
                        let _ = socket.send_to(&reply, client).await;
                    }
                    drop(permit);
                });
            }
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
        let (stream, _) = listener.accept().await?;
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
        let query = tokio::time::timeout(options.timeout, async {
            let length = stream.read_u16().await?;
            let mut query = vec![0; usize::from(length)];
            stream.read_exact(&mut query).await?;
            io::Result::Ok(query)
        })
        .await??;
        let reply = match handle_query(&query, &zone.get(), false) {
            Outcome::Reply(reply) => Some(reply),
            Outcome::Drop => None,
            Outcome::Forward => forward(&query, options).await,
        };
        let Some(reply) = reply else { return Ok(()) };
        stream.write_u16(u16::try_from(reply.len()).map_err(io::Error::other)?).await?;
        stream.write_all(&reply).await?;
    }
}

/// Returns the upstream resolver's response, or an error response.
async fn forward(query: &[u8], options: &DnsOptions) -> Option<Vec<u8>> {
    let Some(resolver) = options.resolver else { return error_response(query, NXDOMAIN) };
    let exchange = async {
        let socket = UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, 0)).await?;
        socket.connect(resolver).await?;
        socket.send(query).await?;
        let mut buffer = vec![0; 4096];
        loop {
            let length = socket.recv(&mut buffer).await?;
            // Accept only a response that has a complete header and the query's ID.
            if length >= 12 && buffer[..2] == query[..2] {
                buffer.truncate(length);
                return io::Result::Ok(buffer);
            }
        }
    };
    match tokio::time::timeout(options.timeout, exchange).await {
        Ok(Ok(reply)) => Some(reply),
        _ => error_response(query, SERVFAIL),
    }
}
