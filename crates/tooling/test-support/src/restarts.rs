//! Reserves the ports of a stopped server for its restart.
//!
//! A restarted server listens on its previous ports. While it is down, the kernel could assign them to another test, whose
//! server would then receive this test's requests.

use parking_lot::Mutex;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// `TCP_LISTEN` in `/proc/net/tcp`.
const LISTEN_STATE: &str = "0A";

/// These sockets are bound, but do not listen. The kernel refuses connections to their ports, and does not assign the ports
/// to other sockets. A server that sets `SO_REUSEADDR` can still listen on them.
static RESERVATIONS: Mutex<BTreeMap<SocketAddrV4, OwnedFd>> = Mutex::new(BTreeMap::new());

/// Runs `stop`, and reserves each IPv4 TCP port on which process `pid` stops listening meanwhile. The reservations last until
/// this process exits.
pub fn stop_and_reserve_ports<T>(pid: u32, stop: impl FnOnce() -> T) -> T {
    // The process may have exited already.
    let mut addresses = listening_addresses(pid).unwrap_or_default();
    std::thread::scope(|scope| {
        let (_stopping, stopped) = mpsc::channel::<()>();
        // A port cannot be bound while the server listens on it, and a server can close it long before it exits.
        scope.spawn(move || {
            loop {
                let wait_result = stopped.recv_timeout(RETRY_INTERVAL);
                addresses.retain(|address| reserve(*address).is_err());
                if addresses.is_empty() || wait_result == Err(RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        });
        stop()
    })
}

fn reserve(address: SocketAddrV4) -> io::Result<()> {
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &address)?;
    RESERVATIONS.lock().insert(address, socket);
    Ok(())
}

/// Returns the addresses on which a process listens in this network namespace.
fn listening_addresses(pid: u32) -> io::Result<Vec<SocketAddrV4>> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let open_files: HashSet<PathBuf> = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
    let mut addresses = Vec::new();
    for line in BufReader::new(File::open("/proc/thread-self/net/tcp")?).lines().skip(1) {
        // The table lists all listening sockets first.
        let Some((address, link_target)) = parse_listener(&line?) else { break };
        if open_files.contains(&link_target) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// Parses a line of `/proc/net/tcp` into a listening socket's address and the target of its link in `/proc/PID/fd`.
fn parse_listener(line: &str) -> Option<(SocketAddrV4, PathBuf)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local_address, _, LISTEN_STATE, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    let (ip, port) = local_address.split_once(':')?;
    let ip = Ipv4Addr::from(u32::from_str_radix(ip, 16).ok()?.to_ne_bytes());
    let port = u16::from_str_radix(port, 16).ok()?;
    Some((SocketAddrV4::new(ip, port), format!("socket:[{inode}]").into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_stopped_server_keeps_its_port_and_can_listen_again() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        stop_and_reserve_ports(std::process::id(), || drop(listener));

        // Like the kernel's choice of a port, a bind without `SO_REUSEADDR` conflicts with every bound socket.
        let other_socket = net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        assert_eq!(net::bind(&other_socket, &address), Err(rustix::io::Errno::ADDRINUSE));
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);

        let _restarted = TcpListener::bind(address).unwrap();
        TcpStream::connect(address).unwrap();
    }
}
