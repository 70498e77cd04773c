//! A blocking RUDP server.

use crate::listener::{Event, Listener, Peer};
use crate::message::Message;
use crate::{Error, socket};
use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

/// Keeps a rejection within one packet.
const MAX_REASON_BYTES: usize = 512;

/// Exchanges encoded messages with many clients, under any connection ID. Dropping it disconnects them.
#[derive(Debug)]
pub struct Server {
    socket: UdpSocket,
    listener: Listener,
}

impl Server {
    /// Creates a server on a bound, blocking socket.
    #[must_use]
    pub fn new(socket: UdpSocket) -> Self {
        Self { socket, listener: Listener::default() }
    }

    /// Sends and receives packets until an event occurs. Returns `None` after `timeout`.
    ///
    /// Clients take turns, first by IP address and then by session. A later call acknowledges the returned message, unless
    /// you [`reject`](Self::reject) it first.
    ///
    /// # Errors
    /// If the socket cannot be read. A client cannot cause an error.
    pub fn poll(&mut self, timeout: Duration) -> io::Result<Option<Event>> {
        let deadline = Instant::now() + timeout;
        if let Some(event) = self.listener.next_closed() {
            return Ok(Some(event));
        }
        loop {
            self.transmit();
            if !self.listener.has_messages()
                && let Some((address, packet)) = socket::receive(&self.socket, deadline)?
            {
                self.listener.receive(address, packet, Instant::now());
            }
            // The caller may take long over a message, so other clients must not wait behind a burst in the socket.
            if self.listener.has_messages() {
                let listener = &mut self.listener;
                socket::receive_waiting(&self.socket, |address, packet| {
                    listener.receive(address, packet, Instant::now());
                })?;
                self.transmit();
            }
            let event = self.listener.next_event();
            if event.is_some() || Instant::now() >= deadline {
                return Ok(event);
            }
        }
    }

    /// Queues an encoded message, which [`poll`](Self::poll) then delivers.
    ///
    /// # Errors
    /// If the session has ended, its queue is full, or the message is too long.
    pub fn send(&mut self, peer: Peer, message: &[u8]) -> Result<(), Error> {
        self.listener.send(peer, message)
    }

    /// Sends `reason` as an error message and ends the session, without acknowledging the peer's last message.
    pub fn reject(&mut self, peer: Peer, reason: &str) {
        let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
        self.listener.close(peer, Some(Message::Error(reason.to_owned()).encode()));
    }

    fn transmit(&mut self) {
        for (address, packet) in self.listener.transmit(Instant::now()) {
            // Treat a failure as packet loss, so that one unreachable client does not affect the others.
            let _ = self.socket.send_to(&packet.encode(), address);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let peers: Vec<Peer> = self.listener.peers().collect();
        for peer in peers {
            self.listener.close(peer, None);
        }
        self.transmit();
    }
}
