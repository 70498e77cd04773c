//! Reserves ports for the servers that cannot listen on port 0.

use parking_lot::Mutex;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Ports below the ephemeral range, which the kernel never assigns.
const PORTS: Range<u16> = 10_000..32_000;

/// Each reservation is an abstract socket. Like a port, it belongs to the network namespace and ends with the process.
static RESERVATIONS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// Returns the first of `count` consecutive free loopback ports. No other test gets them until this process exits.
///
/// # Panics
/// If no such range is free.
pub fn reserve_ports(count: u16) -> u16 {
    // A server can outlive its test for a moment, so each process starts its search elsewhere.
    let offset = u16::try_from(std::process::id() % 1000).expect("the remainder is small") * 20;
    for first_port in PORTS.start + offset..PORTS.end - count {
        if let Some(reservations) = (first_port..first_port + count).map(reserve).collect::<Option<Vec<_>>>() {
            RESERVATIONS.lock().extend(reservations);
            return first_port;
        }
    }
    panic!("no {count} consecutive ports are free")
}

fn reserve(port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("socialweb-test-port-{port}")).ok()?;
    let reservation = UnixDatagram::bind_addr(&name).ok()?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
    Some(reservation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_ports_are_not_given_out_again() {
        let first = reserve_ports(4);
        assert!((first..first + 4).all(|port| reserve(port).is_none()));
        assert!(reserve_ports(4).abs_diff(first) >= 4);
    }
}
