//! Reads the header fields of an IPv4 packet that routing needs.

use std::net::Ipv4Addr;

const MIN_HEADER_BYTES: usize = 20;
const PROTOCOL_UDP: u8 = 17;

pub(super) struct Header {
    pub(super) source: Ipv4Addr,
    pub(super) destination: Ipv4Addr,
    /// `None` unless the packet contains a UDP header.
    pub(super) udp_source_port: Option<u16>,
}

impl Header {
    /// Returns `None` if the packet is not IPv4 or exceeds the MTU.
    pub(super) fn parse(packet: &[u8]) -> Option<Self> {
        let header = packet.first_chunk::<MIN_HEADER_BYTES>()?;
        let (version, header_length) = (header[0] >> 4, usize::from(header[0] & 0xf) * 4);
        let fragment_offset = u16::from_be_bytes([header[6] & 0x1f, header[7]]);
        let has_udp_header = header[9] == PROTOCOL_UDP && fragment_offset == 0;
        let port = packet.get(header_length..)?.first_chunk().filter(|_| has_udp_header);
        (version == 4 && packet.len() <= super::MTU).then(|| Self {
            source: Ipv4Addr::new(header[12], header[13], header[14], header[15]),
            destination: Ipv4Addr::new(header[16], header[17], header[18], header[19]),
            udp_source_port: port.copied().map(u16::from_be_bytes),
        })
    }
}
