//! Runs the client's end of a session on a UDP socket.

use crate::message::Message;
use crate::packet::{Kind, Packet};
use crate::session::{RESEND_INTERVAL, Session, random_sequence};
use crate::{Error, socket};
use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Instant;

#[derive(Debug)]
pub(super) struct Connection {
    socket: UdpSocket,
    connection_id: u32,
    /// `None` after an error.
    session: Option<Session>,
    messages: VecDeque<Vec<u8>>,
}

impl Connection {
    pub(super) fn open(address: SocketAddr, connection_id: u32, deadline: Instant) -> Result<Self, Error> {
        let unspecified: IpAddr =
            if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((unspecified, 0))?;
        socket.connect(address)?;
        let connect = Packet::reliable(Kind::Connect, connection_id, random_sequence());
        let mut next_send = Instant::now();
        while Instant::now() < deadline {
            if Instant::now() >= next_send {
                send_packet(&socket, &connect)?;
                next_send = Instant::now() + RESEND_INTERVAL;
            }
            let Some((_, packet)) = socket::receive(&socket, deadline)? else { continue };
            if packet.kind == Kind::Accept
                && packet.connection_id == connection_id
                && packet.acknowledges(connect.sequence)
            {
                let mut session = Session::new(connection_id, connect.sequence, packet.sequence, Instant::now());
                session.receive(packet, Instant::now())?;
                transmit(&socket, &mut session)?;
                return Ok(Self { socket, connection_id, session: Some(session), messages: VecDeque::new() });
            }
        }
        Err(Error::TimedOut)
    }

    /// Whether the server has acknowledged every message, and the caller has read every message.
    pub(super) fn is_idle(&self) -> bool {
        self.messages.is_empty() && self.session.as_ref().is_some_and(Session::is_flushed)
    }

    pub(super) fn send(&mut self, message: &[u8]) -> Result<(), Error> {
        self.session.as_mut().ok_or(Error::Closed)?.send(message)
    }

    /// Returns the next message, after processing at most one packet.
    pub(super) fn poll(&mut self, deadline: Instant) -> Result<Option<Vec<u8>>, Error> {
        if self.messages.is_empty() {
            let mut session = self.session.take().ok_or(Error::Closed)?;
            transmit(&self.socket, &mut session)?;
            let received = socket::receive(&self.socket, deadline)?;
            if let Some((_, packet)) = received
                && packet.connection_id == self.connection_id
            {
                check_rejection(&packet)?;
                self.messages.extend(session.receive(packet, Instant::now())?);
                transmit(&self.socket, &mut session)?;
            }
            self.session = Some(session);
        }
        Ok(self.messages.pop_front())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // If the packet is lost, the server's session times out.
        let _ = send_packet(&self.socket, &Packet::new(Kind::Disconnect, self.connection_id));
    }
}

/// Detects the unreliable error message with which a server ends a session.
fn check_rejection(packet: &Packet) -> Result<(), Error> {
    if packet.kind == Kind::Data
        && !packet.is_reliable()
        && let Ok(Message::Error(reason)) = Message::decode(&packet.payload)
    {
        return Err(Error::Rejected(reason));
    }
    Ok(())
}

fn transmit(socket: &UdpSocket, session: &mut Session) -> Result<(), Error> {
    for packet in session.transmit(Instant::now())? {
        send_packet(socket, &packet)?;
    }
    Ok(())
}

fn send_packet(socket: &UdpSocket, packet: &Packet) -> io::Result<()> {
    match socket.send(&packet.encode()) {
        // Linux returns `EPERM` if the local firewall drops the packet. Treat that as packet loss.
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Interrupted) => Ok(()),
        result => result.map(drop),
    }
}
