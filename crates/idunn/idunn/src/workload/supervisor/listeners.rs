//! Finds and closes the TCP ports on which a supervised program can be reached from other hosts, around its route.

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use tokio::net::TcpSocket;

/// The value of the column `st` for a listening socket.
const LISTEN_STATE: &str = "0A";

const LOOPBACK_DEVICE: &[u8] = b"lo";

/// A descriptor of a socket that listens on an address other than loopback.
struct Listener {
    address: SocketAddr,
    process: Pid,
    descriptor: RawFd,
}

impl Listener {
    /// Duplicates the descriptor into this process. That fails if the host forbids `ptrace`.
    fn open(&self) -> io::Result<TcpSocket> {
        let process = pidfd_open(self.process, PidfdFlags::empty())?;
        let descriptor = pidfd_getfd(process, self.descriptor, PidfdGetfdFlags::empty())?;
        let socket = TcpSocket::from_std_stream(TcpStream::from(descriptor));
        if socket.local_addr()? != self.address {
            return Err(io::Error::other("the process has reused the descriptor"));
        }
        Ok(socket)
    }

    fn is_restricted(&self) -> bool {
        let device = self.open().and_then(|socket| socket.device());
        device.is_ok_and(|device| device.as_deref() == Some(LOOPBACK_DEVICE))
    }
}

/// Makes the program's sockets on `port` accept only connections over the loopback interface. Many programs ignore `HOST`
/// and listen on all addresses.
pub(super) fn restrict_to_loopback(port: u16) {
    for listener in find(|address| address.port() == port) {
        // `exposed` reports a socket for which this fails.
        let _ = listener.open().and_then(|socket| socket.bind_device(Some(LOOPBACK_DEVICE)));
    }
}

/// Returns the addresses on which other hosts can reach the sandbox's processes.
pub(super) fn exposed() -> BTreeSet<SocketAddr> {
    let listeners = find(|_| true).into_iter();
    listeners.filter(|listener| !listener.is_restricted()).map(|listener| listener.address).collect()
}

fn find(is_selected: impl Fn(&SocketAddr) -> bool) -> Vec<Listener> {
    // The address of each socket, by the target of its links in `/proc/PID/fd`.
    let mut addresses = BTreeMap::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open) {
        for line in BufReader::new(table).lines().map_while(Result::ok).skip(1) {
            // The listening sockets precede all connections.
            let Some((address, inode)) = parse_listener(&line) else { break };
            if !address.ip().to_canonical().is_loopback() && is_selected(&address) {
                addresses.insert(PathBuf::from(format!("socket:[{inode}]")), address);
            }
        }
    }
    let mut listeners = Vec::new();
    if addresses.is_empty() {
        return listeners;
    }
    // The sandbox's `/proc` shows only the service's own processes.
    for (pid, directory) in numbered_entries(Path::new("/proc")) {
        let Some(process) = Pid::from_raw(pid) else { continue };
        for (descriptor, link) in numbered_entries(&directory.join("fd")) {
            if let Some(&address) = fs::read_link(link).ok().and_then(|target| addresses.get(&target)) {
                listeners.push(Listener { address, process, descriptor });
            }
        }
    }
    listeners
}

/// Lists the entries of a directory whose name is a number.
fn numbered_entries(directory: &Path) -> Vec<(i32, PathBuf)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect()
}

/// Parses a line of `/proc/net/tcp` or `tcp6` into the address and inode of a listening socket.
fn parse_listener(line: &str) -> Option<(SocketAddr, &str)> {
    let [_, local, _, LISTEN_STATE, _, _, _, _, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let (address, port) = local.split_once(':')?;
    // The address consists of 32-bit words in the host's byte order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ipv4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = ipv4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), inode))
}
