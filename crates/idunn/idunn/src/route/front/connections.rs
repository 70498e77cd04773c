//! Who is connected to an instance, as the kernel tells.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;

/// How the kernel calls a connection that is over and only waits for late packets.
const OVER: &str = "06";

/// Whether a connection from this host leads to this address.
pub(super) fn is_reached(address: SocketAddr) -> io::Result<bool> {
    let SocketAddr::V4(address) = address else { return Err(io::ErrorKind::Unsupported.into()) };
    let wanted = format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    for line in BufReader::new(File::open("/proc/net/tcp")?).lines() {
        let line = line?;
        // Its number, its own address, the other one, and its state.
        let mut fields = line.split_ascii_whitespace().skip(2);
        if fields.next() == Some(&wanted) && fields.next() != Some(OVER) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    //! A connection of this process.
    #![allow(clippy::unwrap_used)]

    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn an_address_is_reached_as_long_as_somebody_is_connected() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert!(!is_reached(address).unwrap());
        let client = TcpStream::connect(address).unwrap();
        assert!(is_reached(address).unwrap());
        drop((client, listener));
        test_support::eventually_blocking("the end", || if is_reached(address).unwrap() { Err(()) } else { Ok(()) });
    }
}
