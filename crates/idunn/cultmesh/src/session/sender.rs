//! The sending half of a session: fragmentation, the flow window and resends.

use super::RESEND_INTERVAL;
use crate::packet::{FRAGMENTED, Fragment, Kind, Packet};
use crate::{Error, MAX_MESSAGE_BYTES};
use std::collections::VecDeque;
use std::time::Instant;

/// With its headers, a fragment fits in the minimum MTU of IPv6.
const FRAGMENT_BYTES: usize = 1184;
/// The range of sequence numbers in flight. One acknowledgement can cover all of them.
const WINDOW_PACKETS: usize = 32;
const MAX_QUEUED_PACKETS: usize = 2048;

#[derive(Debug)]
struct Entry {
    packet: Packet,
    first_sent: Option<Instant>,
    last_sent: Option<Instant>,
    acknowledged: bool,
}

#[derive(Debug)]
pub(super) struct Sender {
    connection_id: u32,
    last_sequence: u32,
    last_fragment_id: u16,
    /// Consecutive packets, starting at the oldest unacknowledged one.
    queue: VecDeque<Entry>,
}

impl Sender {
    pub(super) fn new(connection_id: u32, last_sequence: u32) -> Self {
        Self { connection_id, last_sequence, last_fragment_id: 0, queue: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.queue.front()?.first_sent
    }

    pub(super) fn push(&mut self, message: &[u8]) -> Result<(), Error> {
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(Error::TooLong);
        }
        let count = message.len().div_ceil(FRAGMENT_BYTES).max(1) as u16;
        if self.queue.len() + usize::from(count) > MAX_QUEUED_PACKETS {
            return Err(Error::QueueFull);
        }
        if self.last_sequence >= u32::MAX - u32::from(count) {
            return Err(Error::Closed);
        }
        self.last_fragment_id = self.last_fragment_id.checked_add(1).unwrap_or(1);
        let mut chunks = message.chunks(FRAGMENT_BYTES);
        for index in 0..count {
            self.last_sequence += 1;
            let mut packet = Packet::reliable(Kind::Data, self.connection_id, self.last_sequence);
            packet.payload = chunks.next().unwrap_or_default().to_vec();
            if count > 1 {
                packet.flags |= FRAGMENTED;
                packet.fragment = Fragment { id: self.last_fragment_id, index, count };
            }
            self.queue.push_back(Entry { packet, first_sent: None, last_sent: None, acknowledged: false });
        }
        Ok(())
    }

    pub(super) fn acknowledge(&mut self, received: &Packet) {
        for entry in self.queue.iter_mut().take_while(|entry| entry.first_sent.is_some()) {
            entry.acknowledged |= received.acknowledges(entry.packet.sequence);
        }
        while self.queue.front().is_some_and(|entry| entry.acknowledged) {
            self.queue.pop_front();
        }
    }

    pub(super) fn transmit(&mut self, now: Instant) -> Vec<Packet> {
        let mut packets = Vec::new();
        for entry in self.queue.iter_mut().take(WINDOW_PACKETS) {
            let is_due = entry.last_sent.is_none_or(|last_sent| now - last_sent >= RESEND_INTERVAL);
            if is_due && !entry.acknowledged {
                entry.first_sent.get_or_insert(now);
                entry.last_sent = Some(now);
                packets.push(entry.packet.clone());
            }
        }
        packets
    }
}
