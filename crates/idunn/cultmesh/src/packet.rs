//! The RUDP packet: a 36-byte big-endian header, a channel name and a payload.

/// The magic bytes and the version.
const PREFIX: [u8; 5] = *b"CNR0\0";
const FIXED_HEADER_BYTES: u8 = 36;

pub(crate) const RELIABLE: u8 = 1;
pub(crate) const ORDERED: u8 = 2;
pub(crate) const SEQUENCED: u8 = 4;
pub(crate) const FRAGMENTED: u8 = 8;

/// The channel of every packet except data.
const CONTROL_CHANNEL: &str = "control";
/// The channel of document messages.
pub(crate) const SCHEMA_CHANNEL: &str = "schema";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Connect = 1,
    Accept,
    Data,
    Ack,
    Ping,
    Pong,
    Disconnect,
}

impl Kind {
    const ALL: [Self; 7] =
        [Self::Connect, Self::Accept, Self::Data, Self::Ack, Self::Ping, Self::Pong, Self::Disconnect];
}

/// The position of a packet in its message. All fields are 0 if the message is not fragmented.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fragment {
    pub(crate) id: u16,
    pub(crate) index: u16,
    pub(crate) count: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packet {
    pub(crate) kind: Kind,
    pub(crate) flags: u8,
    pub(crate) connection_id: u32,
    pub(crate) sequence: u32,
    pub(crate) ack: u32,
    /// Bit `n` acknowledges the sequence number `ack - n - 1`.
    pub(crate) ack_mask: u32,
    pub(crate) fragment: Fragment,
    pub(crate) channel: String,
    pub(crate) payload: Vec<u8>,
}

impl Packet {
    /// Creates an empty, unreliable packet that acknowledges nothing.
    pub(crate) fn new(kind: Kind, connection_id: u32) -> Self {
        let channel = if kind == Kind::Data { SCHEMA_CHANNEL } else { CONTROL_CHANNEL };
        Self {
            kind,
            flags: 0,
            connection_id,
            sequence: 0,
            ack: 0,
            ack_mask: 0,
            fragment: Fragment::default(),
            channel: channel.to_owned(),
            payload: Vec::new(),
        }
    }

    pub(crate) fn reliable(kind: Kind, connection_id: u32, sequence: u32) -> Self {
        Self { flags: RELIABLE | ORDERED, sequence, ..Self::new(kind, connection_id) }
    }

    pub(crate) fn is_reliable(&self) -> bool {
        self.flags & RELIABLE != 0
    }

    pub(crate) fn acknowledges(&self, sequence: u32) -> bool {
        match self.ack.checked_sub(sequence) {
            Some(0) => true,
            Some(distance @ 1..=32) => self.ack_mask & (1 << (distance - 1)) != 0,
            _ => false,
        }
    }

    pub(crate) fn size(&self) -> usize {
        usize::from(FIXED_HEADER_BYTES) + self.channel.len() + self.payload.len()
    }

    /// Returns the reply to this packet if its session does not exist. See [`disconnect_reply`].
    pub(crate) fn disconnect_reply(&self) -> Option<Self> {
        let reply = Self::new(Kind::Disconnect, self.connection_id);
        let expects_reply = matches!(self.kind, Kind::Data | Kind::Ping);
        (expects_reply && reply.size() <= self.size()).then_some(reply)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let channel_length = self.channel.len() as u8;
        let mut bytes = Vec::with_capacity(self.size());
        bytes.extend(PREFIX);
        bytes.extend([self.kind as u8, self.flags, FIXED_HEADER_BYTES + channel_length]);
        for field in [self.connection_id, self.sequence, self.ack, self.ack_mask] {
            bytes.extend(field.to_be_bytes());
        }
        for field in [self.fragment.id, self.fragment.index, self.fragment.count] {
            bytes.extend(field.to_be_bytes());
        }
        bytes.extend((self.payload.len() as u32).to_be_bytes());
        bytes.extend([channel_length, 0]);
        bytes.extend_from_slice(self.channel.as_bytes());
        bytes.extend_from_slice(&self.payload);
        bytes
    }

    /// Returns `None` if the datagram is malformed.
    pub(crate) fn decode(datagram: &[u8]) -> Option<Self> {
        let input = &mut datagram.strip_prefix(&PREFIX)?;
        let [code, flags, header_length] = take(input)?;
        let kind = Kind::ALL.into_iter().find(|kind| *kind as u8 == code)?;
        let connection_id = u32::from_be_bytes(take(input)?);
        let sequence = u32::from_be_bytes(take(input)?);
        let ack = u32::from_be_bytes(take(input)?);
        let ack_mask = u32::from_be_bytes(take(input)?);
        let fragment = Fragment {
            id: u16::from_be_bytes(take(input)?),
            index: u16::from_be_bytes(take(input)?),
            count: u16::from_be_bytes(take(input)?),
        };
        let payload_length = u32::from_be_bytes(take(input)?) as usize;
        let [channel_length, _reserved] = take(input)?;
        let (channel, payload) = input.split_at_checked(channel_length.into())?;
        if FIXED_HEADER_BYTES.checked_add(channel_length) != Some(header_length) || payload.len() != payload_length {
            return None;
        }
        if fragment.index >= fragment.count.max(1) {
            return None;
        }
        let channel = str::from_utf8(channel).ok()?.to_owned();
        Some(Self { kind, flags, connection_id, sequence, ack, ack_mask, fragment, channel, payload: payload.to_vec() })
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*field)
}

/// Whether `datagram` starts a session.
#[must_use]
pub fn is_connect(datagram: &[u8]) -> bool {
    Packet::decode(datagram).is_some_and(|packet| packet.kind == Kind::Connect)
}

/// Returns a datagram that tells the sender of `datagram` that its session has ended, so that it connects again.
///
/// Only data and pings get a reply, and the reply is never longer than `datagram`.
#[must_use]
pub fn disconnect_reply(datagram: &[u8]) -> Option<Vec<u8>> {
    Some(Packet::decode(datagram)?.disconnect_reply()?.encode())
}
