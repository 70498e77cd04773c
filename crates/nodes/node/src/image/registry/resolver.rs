//! A minimal DNS client for the IPv4 addresses of registries. A static executable cannot rely on libc's name services,
//! so it queries the configured name servers directly.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;

const MIN_ATTEMPTS: usize = 3;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: usize = 4096;
const TYPE_A: u16 = 1;
const CLASS_IN: u16 = 1;
const RESPONSE_CODE_MASK: u8 = 0x0f;
const NO_ERROR: u8 = 0;
const NAME_ERROR: u8 = 3;

/// Resolves a host name or IP address literal.
pub(super) async fn resolve(host: &str, port: u16, name_servers: &[SocketAddr]) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    if host == "localhost" {
        return Ok(vec![SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)]);
    }
    if name_servers.is_empty() {
        return Ok(tokio::net::lookup_host((host, port)).await?.collect());
    }
    let mut last_error = io::Error::from(io::ErrorKind::TimedOut);
    for server in name_servers.iter().cycle().take(MIN_ATTEMPTS.max(name_servers.len())) {
        match tokio::time::timeout(QUERY_TIMEOUT, lookup(host, *server)).await {
            Ok(Ok(addresses)) if !addresses.is_empty() => {
                return Ok(addresses.into_iter().map(|address| SocketAddr::new(address.into(), port)).collect());
            }
            Ok(Ok(_)) => last_error = io::Error::new(io::ErrorKind::NotFound, oci::NoSuchHost(host.to_owned())),
            Ok(Err(error)) => last_error = error,
            Err(_) => {}
        }
    }
    Err(last_error)
}

async fn lookup(host: &str, server: SocketAddr) -> io::Result<Vec<Ipv4Addr>> {
    let mut id = [0; 2];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut id)
        .map_err(|_| io::Error::other("the random number generator failed"))?;
    let query = encode_query(id, host)?;
    let local: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0; 16], 0).into() };
    let socket = UdpSocket::bind(local).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut response = vec![0; MAX_RESPONSE_BYTES];
    loop {
        let count = socket.recv(&mut response).await?;
        // Ignore datagrams that do not match the query.
        if let Some(addresses) = parse_addresses(&response[..count], id) {
            // A failure of the server does not show that the host is unknown.
            let code = response[3] & RESPONSE_CODE_MASK;
            if !matches!(code, NO_ERROR | NAME_ERROR) {
                return Err(io::Error::other(format!("the name server has failed with code {code}")));
            }
            return Ok(addresses);
        }
    }
}

/// Encodes a query for the A records of a host.
pub(super) fn encode_query(id: [u8; 2], host: &str) -> io::Result<Vec<u8>> {
    // The header: ID, the "recursion desired" flag, and a question count of one.
    let mut message = vec![id[0], id[1], 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in host.trim_end_matches('.').split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..=63).contains(length));
        message.push(length.ok_or(io::ErrorKind::InvalidInput)?);
        message.extend_from_slice(label.as_bytes());
    }
    message.push(0);
    message.extend_from_slice(&TYPE_A.to_be_bytes());
    message.extend_from_slice(&CLASS_IN.to_be_bytes());
    Ok(message)
}

/// Returns the A records of a response, or `None` if it is malformed or has another ID. CNAME records are skipped,
/// because the server includes the addresses of their targets.
pub(super) fn parse_addresses(message: &[u8], id: [u8; 2]) -> Option<Vec<Ipv4Addr>> {
    let read_u16 = |offset: usize| Some(u16::from_be_bytes([*message.get(offset)?, *message.get(offset + 1)?]));
    // The top bit of the flags marks a response.
    if message.get(..2)? != id || message.get(2)? & 0x80 == 0 {
        return None;
    }
    let (question_count, answer_count) = (read_u16(4)?, read_u16(6)?);
    // Skip the 12-byte header, then each question's name, type and class.
    let mut offset = 12;
    for _ in 0..question_count {
        offset = skip_name(message, offset)? + 4;
    }
    let mut addresses = Vec::new();
    for _ in 0..answer_count {
        offset = skip_name(message, offset)?;
        let (record_type, class, length) =
            (read_u16(offset)?, read_u16(offset + 2)?, usize::from(read_u16(offset + 8)?));
        // Skip the type, class, TTL and data length.
        offset += 10;
        let data = message.get(offset..offset + length)?;
        if let (TYPE_A, CLASS_IN, &[a, b, c, d]) = (record_type, class, data) {
            addresses.push(Ipv4Addr::new(a, b, c, d));
        }
        offset += length;
    }
    Some(addresses)
}

fn skip_name(message: &[u8], mut offset: usize) -> Option<usize> {
    loop {
        match *message.get(offset)? {
            0 => return Some(offset + 1),
            // A compression pointer ends the name.
            pointer if pointer & 0xc0 == 0xc0 => return Some(offset + 2),
            length => offset += 1 + usize::from(length),
        }
    }
}
