//! The messages that a server has received and not yet handled. Hosts take turns, and so do the sessions of a host.

use crate::listener::{Event, MAX_SESSIONS, Peer};
use std::collections::VecDeque;
use std::net::IpAddr;

/// The limits of one session's queue. The packet that reaches one may also complete the messages in the reorder buffer.
pub(crate) const MAX_QUEUED_MESSAGES: usize = 64;
const MAX_QUEUED_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The hosts that have messages, in the order of their turns.
    hosts: VecDeque<Host>,
    /// The ended sessions that have no more messages.
    closed: VecDeque<Peer>,
}

#[derive(Debug)]
struct Host {
    address: IpAddr,
    /// The sessions that have messages, in the order of their turns.
    queues: VecDeque<Queue>,
}

#[derive(Debug)]
struct Queue {
    peer: Peer,
    messages: VecDeque<Vec<u8>>,
    bytes: usize,
    /// A full queue stays full until it is empty, because only then are its messages acknowledged.
    is_full: bool,
    is_closed: bool,
}

impl Inbox {
    pub(crate) fn has_messages(&self) -> bool {
        !self.hosts.is_empty()
    }

    pub(crate) fn has_messages_from(&self, peer: Peer) -> bool {
        self.queues().any(|queue| queue.peer == peer)
    }

    pub(crate) fn is_full(&self, peer: Peer) -> bool {
        self.queues().any(|queue| queue.peer == peer && queue.is_full)
    }

    fn queues(&self) -> impl Iterator<Item = &Queue> {
        self.hosts.iter().flat_map(|host| &host.queues)
    }

    pub(crate) fn push(&mut self, peer: Peer, message: Vec<u8>) {
        let address = peer.address().ip();
        let index = self.hosts.iter().position(|host| host.address == address).unwrap_or(self.hosts.len());
        if index == self.hosts.len() {
            self.hosts.push_back(Host { address, queues: VecDeque::new() });
        }
        let queues = &mut self.hosts[index].queues;
        let index = queues.iter().position(|queue| queue.peer == peer).unwrap_or(queues.len());
        if index == queues.len() {
            queues.push_back(Queue { peer, messages: VecDeque::new(), bytes: 0, is_full: false, is_closed: false });
        }
        let queue = &mut queues[index];
        queue.bytes += message.len();
        queue.messages.push_back(message);
        queue.is_full |= queue.messages.len() >= MAX_QUEUED_MESSAGES || queue.bytes >= MAX_QUEUED_BYTES;
    }

    /// Drops the messages of a session.
    pub(crate) fn discard(&mut self, peer: Peer) {
        if self.queues().any(|queue| queue.peer == peer && queue.is_closed) {
            self.closed.push_back(peer);
        }
        for host in &mut self.hosts {
            host.queues.retain(|queue| queue.peer != peer);
        }
        self.hosts.retain(|host| !host.queues.is_empty());
    }

    /// Reports the end of a session after its messages. It drops them if too many ended sessions have messages.
    pub(crate) fn close(&mut self, peer: Peer) {
        if self.queues().filter(|queue| queue.is_closed).count() >= MAX_SESSIONS {
            self.discard(peer);
        }
        match self.hosts.iter_mut().flat_map(|host| &mut host.queues).find(|queue| queue.peer == peer) {
            Some(queue) => queue.is_closed = true,
            None => self.closed.push_back(peer),
        }
    }

    pub(crate) fn next_closed(&mut self) -> Option<Event> {
        self.closed.pop_front().map(Event::Closed)
    }

    pub(crate) fn next_message(&mut self) -> Option<Event> {
        let mut host = self.hosts.pop_front()?;
        let mut queue = host.queues.pop_front()?;
        let peer = queue.peer;
        let message = queue.messages.pop_front()?;
        queue.bytes -= message.len();
        if !queue.messages.is_empty() {
            host.queues.push_back(queue);
        } else if queue.is_closed {
            self.closed.push_back(peer);
        }
        if !host.queues.is_empty() {
            self.hosts.push_back(host);
        }
        Some(Event::Message(peer, message))
    }
}
