//! Asks a STUN server for the public address of a UDP socket (RFC 8489).
//!
//! The parser of str0m accepts only authenticated responses, which a public server does not send.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

const MAGIC_COOKIE: u32 = 0x2112_a442;
const XOR_MAPPED_ADDRESS: u16 = 0x0020;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Repeats the request until `server`, a `HOST:PORT`, responds. The caller must apply a timeout.
pub(crate) async fn public_address(socket: &UdpSocket, server: &str) -> Option<SocketAddr> {
    let id = atproto::random_bytes::<12>();
    let request = [&[0, 1, 0, 0][..], &MAGIC_COOKIE.to_be_bytes(), &id].concat();
    let server = tokio::net::lookup_host(server).await.ok()?.find(SocketAddr::is_ipv4)?;
    let mut buffer = [0; 1500];
    loop {
        socket.send_to(&request, server).await.ok()?;
        if let Ok(Ok(length)) = timeout(RETRY_INTERVAL, socket.recv(&mut buffer)).await {
            return parse_response(&buffer[..length], &id);
        }
    }
}

fn parse_response(packet: &[u8], id: &[u8; 12]) -> Option<SocketAddr> {
    let (header, mut attributes) = packet.split_first_chunk::<20>()?;
    if header[..2] != [1, 1] || header[8..] != *id {
        return None;
    }
    loop {
        let (&[kind @ .., high, low], rest) = attributes.split_first_chunk::<4>()?;
        let length = usize::from(u16::from_be_bytes([high, low]));
        if let (XOR_MAPPED_ADDRESS, &[_, 1, high, low, a, b, c, d]) = (u16::from_be_bytes(kind), rest.get(..length)?) {
            let ip = Ipv4Addr::from_bits(u32::from_be_bytes([a, b, c, d]) ^ MAGIC_COOKIE);
            return Some((ip, u16::from_be_bytes([high, low]) ^ (MAGIC_COOKIE >> 16) as u16).into());
        }
        attributes = rest.get(length.next_multiple_of(4)..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use str0m::ice::{StunMessage, TransId};

    #[test]
    fn only_a_complete_response_to_the_request_has_an_address() {
        let address = "198.51.100.7:40000".parse().unwrap();
        let mut packet = vec![0; 200];
        let reply = StunMessage::binding_reply(TransId::new(), address);
        let length = reply.to_bytes(Some(b"password"), &mut packet, |_, _| [0; 20]).unwrap();
        let id = packet[8..20].try_into().unwrap();
        assert_eq!(parse_response(&packet[..length], &id), Some(address));
        assert_eq!(parse_response(&packet[..length], &[0; 12]), None);
        assert!((0..32).all(|length| parse_response(&packet[..length], &id).is_none()));
    }
}
