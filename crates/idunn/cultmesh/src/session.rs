//! The state machine of an established session. It does no I/O and reads no clock.

mod receiver;
mod sender;

use crate::Error;
use crate::packet::{Kind, Packet};
use receiver::Receiver;
use sender::Sender;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

pub(crate) const RESEND_INTERVAL: Duration = Duration::from_millis(250);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A session ends if the peer is silent, or a packet in either direction is missing, for this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns an unpredictable first sequence number. Sequence numbers do not wrap, so it is in the lower half of `u32`.
pub(crate) fn random_sequence() -> u32 {
    // `RandomState` is a keyed hash function, and the operating system supplies the key.
    (RandomState::new().hash_one(0) as u32 >> 1).max(1)
}

/// One end of a session. The owner must drop it after an error from `receive` or `transmit`.
#[derive(Debug)]
pub(crate) struct Session {
    connection_id: u32,
    sender: Sender,
    receiver: Receiver,
    last_received: Instant,
    last_ping: Instant,
    /// The payload of the last unanswered ping.
    pong: Option<Vec<u8>>,
}

impl Session {
    /// Creates a session from the sequence numbers of the two handshake packets.
    pub(crate) fn new(connection_id: u32, local_sequence: u32, remote_sequence: u32, now: Instant) -> Self {
        Self {
            connection_id,
            sender: Sender::new(connection_id, local_sequence),
            receiver: Receiver::new(remote_sequence),
            last_received: now,
            last_ping: now,
            pong: None,
        }
    }

    pub(crate) fn last_received(&self) -> Instant {
        self.last_received
    }

    /// Whether the peer has acknowledged every message.
    pub(crate) fn is_flushed(&self) -> bool {
        self.sender.is_empty()
    }

    /// Queues a message for reliable, ordered delivery.
    pub(crate) fn send(&mut self, message: &[u8]) -> Result<(), Error> {
        self.sender.push(message)
    }

    /// Processes a packet, and returns the messages that it completes.
    pub(crate) fn receive(&mut self, packet: Packet, now: Instant) -> Result<Vec<Vec<u8>>, Error> {
        match packet.kind {
            Kind::Disconnect => return Err(Error::Closed),
            Kind::Ping => self.pong = Some(packet.payload.clone()),
            _ => {}
        }
        self.last_received = now;
        self.sender.acknowledge(&packet);
        self.receiver.receive(packet, now)
    }

    /// Returns the packets that are due.
    pub(crate) fn transmit(&mut self, now: Instant) -> Result<Vec<Packet>, Error> {
        let mut packets = self.transmit_without_acks(now)?;
        for packet in &mut packets {
            self.receiver.add_ack(packet);
        }
        packets.extend(self.receiver.take_acks(self.connection_id));
        Ok(packets)
    }

    /// Like [`Self::transmit`], but leaves the acknowledgements for a later call.
    pub(crate) fn transmit_without_acks(&mut self, now: Instant) -> Result<Vec<Packet>, Error> {
        let waits = [Some(self.last_received), self.sender.waiting_since(), self.receiver.waiting_since()];
        if waits.into_iter().flatten().any(|since| now - since >= TIMEOUT) {
            return Err(Error::TimedOut);
        }
        let mut packets = self.sender.transmit(now);
        if let Some(payload) = self.pong.take() {
            packets.push(Packet { payload, ..Packet::new(Kind::Pong, self.connection_id) });
        }
        if now - self.last_received.max(self.last_ping) >= PING_INTERVAL {
            self.last_ping = now;
            packets.push(Packet::new(Kind::Ping, self.connection_id));
        }
        Ok(packets)
    }
}
