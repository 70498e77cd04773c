//! Netlink messages: an encoder for attributes and a synchronous connection.

use netlink_sys::{Socket, SocketAddr};
use std::io;
use std::os::fd::OwnedFd;

/// Flags of a message's header.
pub mod flag {
    /// The message is a request.
    pub(crate) const REQUEST: u16 = 1;
    /// The kernel acknowledges the request.
    pub const ACK: u16 = 4;
    /// The request fails if the object exists.
    pub const EXCLUSIVE: u16 = 0x200;
    /// The kernel returns all matching objects.
    pub const DUMP: u16 = 0x300;
    /// The object is created if it does not exist.
    pub const CREATE: u16 = 0x400;
    /// The object is added at the end of its list.
    pub const APPEND: u16 = 0x800;
}

/// The netlink protocol of nftables and conntrack.
pub const NETLINK_NETFILTER: isize = 12;

const HEADER_BYTES: usize = 16;
const NLA_F_NESTED: u16 = 0x8000;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;

/// A netlink message builder.
#[derive(Clone, Debug)]
pub struct Message(Vec<u8>);

impl Message {
    /// Starts a request with this message type and flags.
    pub fn new(kind: u16, flags: u16) -> Self {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        bytes[6..8].copy_from_slice(&(flags | flag::REQUEST).to_ne_bytes());
        Self(bytes)
    }

    /// Appends a fixed structure.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self.pad();
        self
    }

    /// Appends an attribute.
    pub fn attribute(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let length = u16::try_from(4 + value.len()).expect("attribute values here are short");
        self.0.extend_from_slice(&length.to_ne_bytes());
        self.0.extend_from_slice(&kind.to_ne_bytes());
        self.0.extend_from_slice(value);
        self.pad();
        self
    }

    /// Appends a NUL-terminated string attribute.
    pub fn string(&mut self, kind: u16, value: &str) -> &mut Self {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.attribute(kind, &bytes)
    }

    /// Appends a number in the machine's byte order.
    pub fn native_u32(&mut self, kind: u16, value: u32) -> &mut Self {
        self.attribute(kind, &value.to_ne_bytes())
    }

    /// Appends a number in network byte order.
    pub fn be32(&mut self, kind: u16, value: u32) -> &mut Self {
        self.attribute(kind, &value.to_be_bytes())
    }

    /// Appends a nested attribute, whose content `write` adds.
    pub fn nested(&mut self, kind: u16, write: impl FnOnce(&mut Self)) -> &mut Self {
        let start = self.0.len();
        self.0.extend_from_slice(&[0; 4]);
        write(self);
        let length = u16::try_from(self.0.len() - start).expect("nested attributes here are short");
        self.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self.0[start + 2..start + 4].copy_from_slice(&(kind | NLA_F_NESTED).to_ne_bytes());
        self
    }

    fn pad(&mut self) {
        self.0.resize(self.0.len().next_multiple_of(4), 0);
    }

    fn add_flags(&mut self, flags: u16) {
        let old = u16::from_ne_bytes([self.0[6], self.0[7]]);
        self.0[6..8].copy_from_slice(&(old | flags).to_ne_bytes());
    }

    /// Sets the length and sequence number, and returns the encoded message.
    pub fn finish(mut self, sequence: u32) -> Vec<u8> {
        let length = u32::try_from(self.0.len()).expect("messages here are short");
        self.0[..4].copy_from_slice(&length.to_ne_bytes());
        self.0[8..12].copy_from_slice(&sequence.to_ne_bytes());
        self.0
    }
}

/// A netlink socket, bound to the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct Connection {
    socket: Socket,
    sequence: u32,
}

impl Connection {
    /// Connects to `protocol`: 0 is routing, 12 is netfilter.
    pub fn open(protocol: isize) -> io::Result<Self> {
        let socket = Socket::new(protocol.try_into().map_err(io::Error::other)?)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0 })
    }

    /// Uses a netlink socket that was opened elsewhere, such as in another network namespace.
    pub(crate) fn from_socket(socket: OwnedFd) -> Self {
        Self { socket: socket.into(), sequence: 0 }
    }

    /// Sends one request and waits for its acknowledgement.
    pub fn request(&mut self, mut message: Message) -> io::Result<()> {
        message.add_flags(flag::ACK);
        self.sequence += 1;
        let sequence = self.sequence;
        self.send(&message.finish(sequence))?;
        self.wait_for_ack(sequence)
    }

    /// Sends messages as one transaction between `begin` and `end`; none or all take effect. The
    /// connection must not be used again after an error.
    pub fn transaction(&mut self, begin: Message, messages: Vec<Message>, end: Message) -> io::Result<()> {
        let mut bytes = Vec::new();
        let message_count = messages.len();
        for (index, mut message) in std::iter::once(begin).chain(messages).chain([end]).enumerate() {
            if index == message_count {
                message.add_flags(flag::ACK);
            }
            self.sequence += 1;
            bytes.extend(message.finish(self.sequence));
        }
        // A transaction must fit in the send buffer. If it cannot be enlarged, `send` reports the error.
        let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(&self.socket, bytes.len());
        self.send(&bytes)?;
        // Only the last message before `end` requests an acknowledgement.
        self.wait_for_ack(self.sequence - 1)
    }

    /// Sends a dump request, and collects the values that `select` returns for the payloads of the responses.
    pub fn dump<T>(&mut self, request: Message, select: impl Fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
        self.sequence += 1;
        self.send(&request.finish(self.sequence))?;
        let mut selected = Vec::new();
        loop {
            let (data, _) = self.socket.recv_from_full()?;
            parse_ack(&data, self.sequence).transpose()?;
            for (kind, _, payload) in split_messages(&data) {
                if kind == NLMSG_DONE {
                    return Ok(selected);
                }
                selected.extend(select(payload));
            }
        }
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        match self.socket.send(bytes, 0)? {
            sent if sent == bytes.len() => Ok(()),
            _ => Err(io::Error::other("the kernel accepted only part of a message")),
        }
    }

    fn wait_for_ack(&self, sequence: u32) -> io::Result<()> {
        loop {
            let (data, _) = self.socket.recv_from_full()?;
            if let Some(result) = parse_ack(&data, sequence) {
                return result;
            }
        }
    }
}

/// Returns the acknowledgement of `sequence` in a datagram, or the first error of any request.
pub fn parse_ack(data: &[u8], sequence: u32) -> Option<io::Result<()>> {
    split_messages(data).filter(|(kind, ..)| *kind == NLMSG_ERROR).find_map(|(_, acknowledged, payload)| {
        match i32::from_ne_bytes(*payload.first_chunk()?) {
            0 => (acknowledged == sequence).then_some(Ok(())),
            code => Some(Err(io::Error::from_raw_os_error(code.wrapping_neg()))),
        }
    })
}

/// Yields the type, sequence number and payload of each message in a datagram.
fn split_messages(mut data: &[u8]) -> impl Iterator<Item = (u16, u32, &[u8])> {
    std::iter::from_fn(move || {
        let header = data.get(..HEADER_BYTES)?;
        let length = (u32::from_ne_bytes(*header.first_chunk()?) as usize).clamp(HEADER_BYTES, data.len());
        let payload = &data[HEADER_BYTES..length];
        data = data.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((
            u16::from_ne_bytes(*header[4..].first_chunk()?),
            u32::from_ne_bytes(*header[8..].first_chunk()?),
            payload,
        ))
    })
}

/// Returns the value of the first attribute of this type.
pub fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(*attributes.first_chunk()?));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([attributes[2], attributes[3]]) & !NLA_F_NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}
