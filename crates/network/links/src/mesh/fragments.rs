//! Fits IPv4 packets of up to 1500 bytes into QUIC datagrams, which may hold as few as 1100.
//!
//! A packet that fits is sent unchanged. A larger one is sent as two halves, each prefixed with a marker byte and a
//! 16-bit big-endian sequence number. No IPv4 packet starts with a marker byte.

use std::collections::VecDeque;

use bytes::Bytes;

const FIRST_HALF: u8 = 1;
const SECOND_HALF: u8 = 2;
const PREFIX_BYTES: usize = 3;
/// A half is discarded if its counterpart does not arrive within this many halves. This bounds memory, and keeps halves
/// of different packets apart when the sequence number wraps.
const REORDER_WINDOW: usize = 64;

/// Returns the one or two datagrams for a packet.
pub(super) fn split(packet: Bytes, sequence: u16, max_datagram_size: usize) -> impl Iterator<Item = Bytes> {
    let datagrams = if packet.len() <= max_datagram_size {
        [Some(packet), None]
    } else {
        let (first, second) = packet.split_at(packet.len() / 2);
        let [high, low] = sequence.to_be_bytes();
        [(FIRST_HALF, first), (SECOND_HALF, second)]
            .map(|(marker, half)| Some([&[marker, high, low], half].concat().into()))
    };
    datagrams.into_iter().flatten()
}

/// Joins halves, which may arrive out of order or not at all.
#[derive(Default)]
pub(super) struct Reassembler {
    /// The most recent halves with their prefixes, newest first. QUIC never delivers a datagram twice.
    recent: VecDeque<Bytes>,
}

impl Reassembler {
    /// Returns the packet that `datagram` contains or completes.
    pub(super) fn push(&mut self, datagram: Bytes) -> Option<Bytes> {
        let [marker @ (FIRST_HALF | SECOND_HALF), high, low, ..] = datagram[..] else { return Some(datagram) };
        let counterpart = self.recent.iter().find(|other| other[0] != marker && other[1..PREFIX_BYTES] == [high, low]);
        let packet = counterpart.map(|other| {
            let halves = if marker == FIRST_HALF { [&datagram, other] } else { [other, &datagram] };
            halves.map(|half| &half[PREFIX_BYTES..]).concat().into()
        });
        self.recent.truncate(REORDER_WINDOW - 1);
        self.recent.push_front(datagram);
        packet
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(sequence: u16) -> Bytes {
        (sequence..sequence + 1499).map(|value| (value % 251) as u8).collect()
    }

    fn half(sequence: u16, index: usize) -> Bytes {
        split(packet(sequence), sequence, 1100).nth(index).unwrap()
    }

    #[test]
    fn interleaved_and_reordered_halves_are_joined() {
        let mut reassembler = Reassembler::default();
        let results = [half(1, 1), half(2, 0), half(1, 0), half(2, 1)].map(|datagram| reassembler.push(datagram));
        assert_eq!(results, [None, None, Some(packet(1)), Some(packet(2))]);
    }

    #[test]
    fn unmatched_halves_expire() {
        let mut reassembler = Reassembler::default();
        for sequence in 0..100 {
            assert_eq!(reassembler.push(half(sequence, 0)), None);
        }
        assert_eq!(reassembler.push(half(0, 1)), None);
        assert_eq!(reassembler.push(half(99, 1)), Some(packet(99)));
    }
}
