//! The handshakes and sessions of a server. It does no I/O and reads no clock.
//!
//! A source address is unverified until it acknowledges the random sequence number of an `Accept`. Until then it has
//! no session, and each of its packets gets at most one reply, which is no longer than that packet.

use crate::Error;
use crate::inbox::Inbox;
use crate::packet::{Kind, Packet};
use crate::session::{Session, TIMEOUT, random_sequence};
use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

pub(crate) const MAX_SESSIONS: usize = 128;
pub(crate) const MAX_HANDSHAKES: usize = 1024;
pub(crate) const MAX_HANDSHAKES_PER_HOST: usize = 256;

/// Identifies one session of a server. A client that connects again is another peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    address: SocketAddr,
    connection_id: u32,
    connect_sequence: u32,
    accept_sequence: u32,
}

impl Peer {
    /// Returns the client's address, or that of a proxy in between.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    fn key(&self) -> Key {
        (self.address, self.connection_id)
    }
}

/// The source address and the connection ID of a packet.
type Key = (SocketAddr, u32);

/// The result of [`Server::poll`](crate::Server::poll).
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The peer sent this encoded message.
    Message(Peer, Vec<u8>),
    /// The peer's session has ended.
    Closed(Peer),
}

#[derive(Debug, Default)]
pub(crate) struct Listener {
    /// Unverified peers and the time of their `Connect`, oldest first.
    handshakes: VecDeque<(Peer, Instant)>,
    sessions: HashMap<Key, (Peer, Session)>,
    inbox: Inbox,
    outgoing: Vec<(SocketAddr, Packet)>,
}

impl Listener {
    pub(crate) fn next_event(&mut self) -> Option<Event> {
        self.inbox.next_closed().or_else(|| self.inbox.next_message())
    }

    pub(crate) fn next_closed(&mut self) -> Option<Event> {
        self.inbox.next_closed()
    }

    pub(crate) fn has_messages(&self) -> bool {
        self.inbox.has_messages()
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = Peer> {
        self.sessions.values().map(|(peer, _)| *peer)
    }

    pub(crate) fn receive(&mut self, address: SocketAddr, packet: Packet, now: Instant) {
        if packet.kind == Kind::Connect {
            self.accept(address, &packet, now);
            return;
        }
        let key = (address, packet.connection_id);
        let verified =
            self.handshakes.iter().position(|(peer, _)| peer.accept_sequence == packet.ack && peer.key() == key);
        let handshake = verified.and_then(|index| self.handshakes.remove(index));
        if let Some((peer, _)) = handshake {
            self.establish(peer, now);
        }
        let Some((peer, session)) = self.sessions.get_mut(&key) else {
            self.outgoing.extend(packet.disconnect_reply().map(|reply| (address, reply)));
            return;
        };
        let peer = *peer;
        if packet.kind == Kind::Data && self.inbox.is_full(peer) {
            // The peer resends the packet.
            return;
        }
        match session.receive(packet, now) {
            Ok(messages) => messages.into_iter().for_each(|message| self.inbox.push(peer, message)),
            Err(Error::Closed) => self.remove(peer),
            Err(_) => self.close(peer, None),
        }
    }

    fn accept(&mut self, address: SocketAddr, connect: &Packet, now: Instant) {
        let connection_id = connect.connection_id;
        let is_repeated =
            |peer: &Peer| peer.connect_sequence == connect.sequence && peer.key() == (address, connection_id);
        let mut accept = Packet::reliable(Kind::Accept, connection_id, random_sequence());
        accept.ack = connect.sequence;
        if accept.size() > connect.size() || self.peers().any(|peer| is_repeated(&peer)) {
            return;
        }
        if let Some((peer, _)) = self.handshakes.iter().find(|(peer, _)| is_repeated(peer)) {
            accept.sequence = peer.accept_sequence;
        } else {
            self.limit_handshakes(address.ip());
            let peer =
                Peer { address, connection_id, connect_sequence: connect.sequence, accept_sequence: accept.sequence };
            self.handshakes.push_back((peer, now));
        }
        self.outgoing.push((address, accept));
    }

    /// Makes room for a handshake. A host at its limit displaces only its own.
    fn limit_handshakes(&mut self, host: IpAddr) {
        let is_from_host = |(peer, _): &(Peer, Instant)| peer.address.ip() == host;
        let host_count = self.handshakes.iter().filter(|handshake| is_from_host(handshake)).count();
        if host_count >= MAX_HANDSHAKES_PER_HOST
            && let Some(oldest) = self.handshakes.iter().position(is_from_host)
        {
            self.handshakes.remove(oldest);
        } else if self.handshakes.len() == MAX_HANDSHAKES {
            self.handshakes.pop_front();
        }
    }

    fn establish(&mut self, peer: Peer, now: Instant) {
        if let Some((replaced, _)) = self.sessions.get(&peer.key()) {
            // A `Disconnect` would end the client's new session.
            self.remove(*replaced);
        }
        if self.sessions.len() == MAX_SESSIONS {
            self.evict();
        }
        let session = Session::new(peer.connection_id, peer.accept_sequence, peer.connect_sequence, now);
        self.sessions.insert(peer.key(), (peer, session));
    }

    /// Closes the least recently active session of the host with the most sessions, so one host cannot exclude others.
    fn evict(&mut self) {
        let mut counts = HashMap::<IpAddr, usize>::new();
        for peer in self.peers() {
            *counts.entry(peer.address.ip()).or_default() += 1;
        }
        let evicted = self
            .sessions
            .values()
            .max_by_key(|(peer, session)| (counts[&peer.address.ip()], Reverse(session.last_received())));
        if let Some((peer, _)) = evicted {
            self.close(*peer, None);
        }
    }

    pub(crate) fn send(&mut self, peer: Peer, message: &[u8]) -> Result<(), Error> {
        match self.sessions.get_mut(&peer.key()) {
            Some((current, session)) if *current == peer => session.send(message),
            _ => Err(Error::Closed),
        }
    }

    /// Ends a session without acknowledging anything more. `last_message` is sent once, in one packet.
    pub(crate) fn close(&mut self, peer: Peer, last_message: Option<Vec<u8>>) {
        self.inbox.discard(peer);
        if !self.peers().any(|current| current == peer) {
            return;
        }
        if let Some(payload) = last_message {
            self.outgoing.push((peer.address, Packet { payload, ..Packet::new(Kind::Data, peer.connection_id) }));
        }
        self.outgoing.push((peer.address, Packet::new(Kind::Disconnect, peer.connection_id)));
        self.remove(peer);
    }

    fn remove(&mut self, peer: Peer) {
        self.sessions.remove(&peer.key());
        self.inbox.close(peer);
    }

    /// Expires handshakes and sessions, and returns the packets that are due.
    pub(crate) fn transmit(&mut self, now: Instant) -> Vec<(SocketAddr, Packet)> {
        while self.handshakes.front().is_some_and(|(_, started)| now - *started >= TIMEOUT) {
            self.handshakes.pop_front();
        }
        let mut expired = Vec::new();
        for (peer, session) in self.sessions.values_mut() {
            // An acknowledgement tells the peer that its message was handled and not rejected.
            let result = if self.inbox.has_messages_from(*peer) {
                session.transmit_without_acks(now)
            } else {
                session.transmit(now)
            };
            match result {
                Ok(packets) => self.outgoing.extend(packets.into_iter().map(|packet| (peer.address, packet))),
                Err(_) => expired.push(*peer),
            }
        }
        for peer in expired {
            self.close(peer, None);
        }
        std::mem::take(&mut self.outgoing)
    }
}
