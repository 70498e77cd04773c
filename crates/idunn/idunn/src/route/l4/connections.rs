//! Finds open connections to a backend in `/proc/net/tcp`.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;

/// The state of a closed connection that only waits for late packets.
const TIME_WAIT: &str = "06";

/// Whether this host has an open TCP connection to `address`.
pub(super) fn has_connections(address: SocketAddr) -> io::Result<bool> {
    let SocketAddr::V4(address) = address else { return Err(io::ErrorKind::Unsupported.into()) };
    let remote_address = format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    for line in BufReader::new(File::open("/proc/net/tcp")?).lines() {
        let line = line?;
        // The columns are: index, local address, remote address, state.
        let mut fields = line.split_ascii_whitespace().skip(2);
        if fields.next() == Some(&remote_address) && fields.next() != Some(TIME_WAIT) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn detects_open_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert!(!has_connections(address).unwrap());
        let client = TcpStream::connect(address).unwrap();
        assert!(has_connections(address).unwrap());
        drop((client, listener));
        test_support::eventually_blocking("the connection to close", || {
            if has_connections(address).unwrap() { Err(()) } else { Ok(()) }
        });
    }
}
