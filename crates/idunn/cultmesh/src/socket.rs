//! Reads packets from a blocking UDP socket.

use crate::packet::Packet;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

/// The longest wait for a packet, and therefore the resolution of the session timers.
const TICK: Duration = Duration::from_millis(50);

/// Waits for one datagram, for at most one tick. Returns `None` if none arrives or it is malformed.
pub(crate) fn receive(socket: &UdpSocket, deadline: Instant) -> io::Result<Option<(SocketAddr, Packet)>> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    socket.set_read_timeout(Some(remaining.clamp(Duration::from_millis(1), TICK)))?;
    let mut buffer = [0; 1 << 16];
    match socket.recv_from(&mut buffer) {
        Ok((length, address)) => Ok(Packet::decode(&buffer[..length]).map(|packet| (address, packet))),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
