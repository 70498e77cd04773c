//! Reads packets from a blocking UDP socket.

use crate::packet::Packet;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

/// The longest wait for a packet, and therefore the resolution of the session timers.
const TICK: Duration = Duration::from_millis(50);

/// The most datagrams that [`receive_waiting`] reads, so that a flood cannot keep it from returning.
const MAX_BATCH_DATAGRAMS: usize = 256;
const MAX_DATAGRAM_BYTES: usize = 1 << 16;

/// Waits for one datagram, for at most one tick. Returns `None` if none arrives or it is malformed.
pub(crate) fn receive(socket: &UdpSocket, deadline: Instant) -> io::Result<Option<(SocketAddr, Packet)>> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    socket.set_read_timeout(Some(remaining.clamp(Duration::from_millis(1), TICK)))?;
    let mut buffer = [0; MAX_DATAGRAM_BYTES];
    match socket.recv_from(&mut buffer) {
        Ok((length, address)) => Ok(Packet::decode(&buffer[..length]).map(|packet| (address, packet))),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Passes the well-formed datagrams that have already arrived to `handle`.
pub(crate) fn receive_waiting(socket: &UdpSocket, mut handle: impl FnMut(SocketAddr, Packet)) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    let mut buffer = [0; MAX_DATAGRAM_BYTES];
    for _ in 0..MAX_BATCH_DATAGRAMS {
        // The next `receive` reports a lasting error.
        let Ok((length, address)) = socket.recv_from(&mut buffer) else { break };
        if let Some(packet) = Packet::decode(&buffer[..length]) {
            handle(address, packet);
        }
    }
    socket.set_nonblocking(false)
}
