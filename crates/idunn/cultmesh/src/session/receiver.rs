//! The receiving half of a session: ordering, reassembly and acknowledgements.

use crate::packet::{Fragment, Kind, Packet, SCHEMA_CHANNEL, SEQUENCED};
use crate::{Error, MAX_MESSAGE_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// The limits of the reorder buffer. A packet beyond them is not acknowledged, so the peer resends it.
const REORDER_PACKETS: u32 = 1024;
const REORDER_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Receiver {
    /// Every packet up to this sequence number has been processed.
    processed: u32,
    reorder_buffer: BTreeMap<u32, Packet>,
    buffered_bytes: usize,
    /// Since when the reorder buffer has waited for the next packet.
    waiting_since: Option<Instant>,
    pending_acks: BTreeSet<u32>,
    /// The fragments of a message have consecutive sequence numbers, so at most one message is incomplete.
    partial_message: Vec<u8>,
    next_fragment: Option<Fragment>,
}

impl Receiver {
    pub(super) fn new(processed: u32) -> Self {
        Self {
            processed,
            reorder_buffer: BTreeMap::new(),
            buffered_bytes: 0,
            waiting_since: None,
            pending_acks: BTreeSet::new(),
            partial_message: Vec::new(),
            next_fragment: None,
        }
    }

    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.waiting_since
    }

    pub(super) fn receive(&mut self, packet: Packet, now: Instant) -> Result<Vec<Vec<u8>>, Error> {
        // An unreliable, sequenced channel has its own sequence numbers.
        if !packet.is_reliable() && packet.flags & SEQUENCED != 0 {
            return Ok(Vec::new());
        }
        // Other unreliable packets have the number 0, except in early versions of CultLib, which number every packet.
        self.buffer(packet);
        let mut messages = Vec::new();
        while let Some(packet) = self.pop_next() {
            if packet.kind == Kind::Data && packet.is_reliable() && packet.channel == SCHEMA_CHANNEL {
                messages.extend(self.reassemble(&packet)?);
            }
        }
        if !self.reorder_buffer.is_empty() {
            self.waiting_since.get_or_insert(now);
        }
        Ok(messages)
    }

    fn has_received(&self, sequence: u32) -> bool {
        sequence <= self.processed || self.reorder_buffer.contains_key(&sequence)
    }

    fn buffer(&mut self, packet: Packet) {
        let sequence = packet.sequence;
        let is_reliable = packet.is_reliable();
        if !self.has_received(sequence) {
            let distance = sequence - self.processed;
            let fits = distance <= REORDER_PACKETS && self.buffered_bytes + packet.size() <= REORDER_BYTES;
            if distance > 1 && !fits {
                return;
            }
            self.buffered_bytes += packet.size();
            self.reorder_buffer.insert(sequence, packet);
        }
        if is_reliable && self.pending_acks.len() < REORDER_PACKETS as usize {
            self.pending_acks.insert(sequence);
        }
    }

    fn pop_next(&mut self) -> Option<Packet> {
        let packet = self.reorder_buffer.remove(&self.processed.checked_add(1)?)?;
        self.processed = packet.sequence;
        self.buffered_bytes -= packet.size();
        self.waiting_since = None;
        Some(packet)
    }

    fn reassemble(&mut self, packet: &Packet) -> Result<Option<Vec<u8>>, Error> {
        let fragment = packet.fragment;
        let expected = self.next_fragment.take().unwrap_or(Fragment { index: 0, ..fragment });
        if fragment != expected {
            return Err(Error::Invalid("its fragments are not consecutive".to_owned()));
        }
        if self.partial_message.len() + packet.payload.len() > MAX_MESSAGE_BYTES {
            return Err(Error::TooLong);
        }
        self.partial_message.extend_from_slice(&packet.payload);
        if fragment.index + 1 < fragment.count {
            self.next_fragment = Some(Fragment { index: fragment.index + 1, ..fragment });
            return Ok(None);
        }
        Ok(Some(std::mem::take(&mut self.partial_message)))
    }

    /// Acknowledges the newest packets in the header of an outgoing packet.
    pub(super) fn add_ack(&self, packet: &mut Packet) {
        packet.ack = self.reorder_buffer.last_key_value().map_or(self.processed, |(sequence, _)| *sequence);
        packet.ack_mask = self.ack_mask(packet.ack);
    }

    /// Returns acknowledgements of the reliable packets that arrived since the last call.
    pub(super) fn take_acks(&mut self, connection_id: u32) -> Vec<Packet> {
        let mut packets = Vec::new();
        while let Some(ack) = self.pending_acks.pop_last() {
            let packet = Packet { ack, ack_mask: self.ack_mask(ack), ..Packet::new(Kind::Ack, connection_id) };
            self.pending_acks.retain(|sequence| !packet.acknowledges(*sequence));
            packets.push(packet);
        }
        packets
    }

    fn ack_mask(&self, ack: u32) -> u32 {
        (0..ack.min(u32::BITS)).filter(|bit| self.has_received(ack - bit - 1)).map(|bit| 1 << bit).sum()
    }
}
