//! Resets the TCP connections that leave the cluster, because their state in the host's NAT ends with a suspension.
//!
//! Conntrack shows where a connection leads, also through a ClusterIP or the NAT of a nested container runtime. The
//! agent duplicates the sockets with pidfd_getfd(2) and disconnects them. Their owners then get `ECONNRESET`, on which
//! clients reconnect at once. The `SOCK_DESTROY` of sock_diag(7) would report `ECONNABORTED`, and needs a kernel option.

use super::cgroups::unless_gone;
use crate::boot::modules::Modules;
use crate::net::conntrack::{self, Flow, Tuple};
use crate::net::link::UplinkConfig;
use ipnet::Ipv4Net;
use runtime::{BoxError, IoContext};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::net::{SocketAddrAny, ipproto, sockopt};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags};
use rustix::thread::LinkNameSpaceType;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The connections of the frozen processes that leave the cluster. Dropping this value leaves them open.
#[derive(Default)]
pub(super) struct ExternalConnections {
    tuples: HashSet<Tuple>,
    /// The sockets that have the source of one of the `tuples`. Some may still be connecting, and have no peer yet.
    sockets: Vec<OwnedFd>,
}

impl ExternalConnections {
    /// Searches all processes, which must be frozen. This is slow, so it is not left to the resume. Blocks.
    pub(super) fn find(cluster_cidr: Ipv4Net) -> Result<Self, BoxError> {
        Modules::system().load("conntrack")?;
        let pids = other_processes()?;
        let uplink = UplinkConfig::default().address;
        let tuples = external_tuples(&conntrack::tcp_flows()?, &nested_flows(&pids)?, uplink, cluster_cidr);
        let sources: HashSet<_> = tuples.iter().map(|tuple| tuple.source).collect();
        let mut seen_sockets = HashSet::new();
        let mut sockets = Vec::new();
        for pid in pids {
            let found = unless_gone(find_sockets(pid, &sources, &mut seen_sockets));
            sockets.extend(found.path_context("read the sockets of", format!("process {pid}"))?.unwrap_or_default());
        }
        Ok(Self { tuples, sockets })
    }

    pub(super) fn reset(self) {
        for socket in &self.sockets {
            // A socket that is still connecting sends its SYN again, and the new NAT accepts that.
            let is_external = connected_tuple(socket).is_some_and(|tuple| self.tuples.contains(&tuple));
            if is_external
                && !has_peer_closed(socket)
                && let Err(error) = rustix::net::connect_unspec(socket)
            {
                tracing::warn!(%error, "cannot reset a connection");
            }
        }
    }
}

/// Returns the connections that leave the cluster, with their addresses before each translation. `nested_flows` are those
/// of all network namespaces except the node's.
fn external_tuples(
    node_flows: &[Flow],
    nested_flows: &[Flow],
    uplink: Ipv4Addr,
    cluster_cidr: Ipv4Net,
) -> HashSet<Tuple> {
    let uses_uplink = |flow: &&Flow| {
        let destination = *flow.translated.destination.ip();
        let is_internal = destination == uplink || destination.is_loopback() || cluster_cidr.contains(&destination);
        *flow.translated.source.ip() == uplink && !is_internal
    };
    let mut tuples: HashSet<_> = node_flows.iter().filter(uses_uplink).map(|flow| flow.original).collect();
    // Each round follows the connections through one more level of nesting.
    loop {
        let previous_count = tuples.len();
        for flow in nested_flows {
            if tuples.contains(&flow.translated) {
                tuples.insert(flow.original);
            }
        }
        if tuples.len() == previous_count {
            return tuples;
        }
    }
}

fn other_processes() -> io::Result<Vec<Pid>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc")? {
        pids.extend(entry?.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?)));
    }
    let agent = rustix::process::getpid();
    pids.retain(|pid| *pid != agent);
    Ok(pids)
}

/// Returns the flows in the network namespaces of the processes, except in the node's.
fn nested_flows(pids: &[Pid]) -> io::Result<Vec<Flow>> {
    let mut seen_namespaces = HashSet::from([fs::read_link("/proc/thread-self/ns/net")?]);
    let read_flows = || {
        let mut flows = Vec::new();
        for pid in pids {
            let path = format!("/proc/{pid}/ns/net");
            // The link of a process that has exited is unreadable.
            let Ok(name) = fs::read_link(&path) else { continue };
            if !seen_namespaces.contains(&name)
                && let Ok(namespace) = File::open(&path)
            {
                seen_namespaces.insert(name);
                rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
                flows.extend(conntrack::tcp_flows()?);
            }
        }
        Ok(flows)
    };
    // setns(2) affects the whole thread, so use a dedicated one.
    let joined = std::thread::scope(|scope| scope.spawn(read_flows).join());
    joined.unwrap_or_else(|_| Err(io::Error::other("the thread that reads conntrack panicked")))
}

/// Duplicates the TCP sockets of a process that are bound to one of `sources`. Skips those that it shares with an earlier
/// process.
fn find_sockets(pid: Pid, sources: &HashSet<SocketAddrV4>, seen: &mut HashSet<PathBuf>) -> io::Result<Vec<OwnedFd>> {
    let mut sockets = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        let entry = entry?;
        let Some(number) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // The link of a socket is always readable, but the path of a file can be too long.
        let Ok(target) = fs::read_link(entry.path()) else { continue };
        // Duplicate no other files: closing one on a FUSE file system waits for its frozen daemon.
        if !target.as_os_str().as_bytes().starts_with(b"socket:[") || !seen.insert(target) {
            continue;
        }
        let process = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
        let socket = match rustix::process::pidfd_getfd(process, number, PidfdGetfdFlags::empty()) {
            // Shims are not frozen, and can close a socket.
            Err(Errno::BADF) => continue,
            result => result?,
        };
        let source = rustix::net::getsockname(&socket).ok().and_then(to_ipv4);
        if source.is_some_and(|source| sources.contains(&source))
            && sockopt::socket_protocol(&socket)? == Some(ipproto::TCP)
        {
            sockets.push(socket);
        }
    }
    Ok(sockets)
}

fn connected_tuple(socket: &OwnedFd) -> Option<Tuple> {
    let source = to_ipv4(rustix::net::getsockname(socket).ok()?)?;
    let destination = to_ipv4(rustix::net::getpeername(socket).ok()??)?;
    Some(Tuple { source, destination })
}

/// Also converts the IPv4-mapped address of an IPv6 socket.
fn to_ipv4(address: SocketAddrAny) -> Option<SocketAddrV4> {
    let address = SocketAddr::try_from(address).ok()?;
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => Some(SocketAddrV4::new(ip, address.port())),
        IpAddr::V6(_) => None,
    }
}

/// Whether the socket has received a FIN. Reads then do not block, and a reset would discard a complete response.
fn has_peer_closed(socket: &OwnedFd) -> bool {
    let mut poll_fds = [PollFd::new(socket, PollFlags::RDHUP)];
    rustix::event::poll(&mut poll_fds, Some(&Timespec::default())).is_ok()
        && poll_fds[0].revents().contains(PollFlags::RDHUP)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    /// Parses `SOURCE DESTINATION`.
    fn tuple(text: &str) -> Tuple {
        let (source, destination) = text.split_once(' ').unwrap();
        Tuple { source: source.parse().unwrap(), destination: destination.parse().unwrap() }
    }

    #[test]
    fn only_connections_over_the_uplink_are_external() {
        // The addresses at the socket, and after each namespace on the path. The last namespace is the node's.
        let external: &[(&str, &[&str])] = &[
            ("the internet", &["10.244.0.2:1 192.0.2.1:443", "10.0.2.15:1 192.0.2.1:443"]),
            ("the API server", &["10.244.0.2:2 10.96.0.1:443", "10.0.2.15:9002 10.0.2.2:6443"]),
            ("an outside endpoint of a Service", &["10.244.0.2:3 10.96.0.7:80", "10.0.2.15:3 192.0.2.1:80"]),
            ("hostNetwork to the API server", &["10.0.2.15:4 10.96.0.1:443", "10.0.2.15:4 10.0.2.2:6443"]),
            (
                "two levels of nesting",
                &[
                    "172.18.0.2:5 10.97.0.1:80",
                    "172.17.0.2:5 192.0.2.1:80",
                    "10.244.0.2:9005 192.0.2.1:80",
                    "10.0.2.15:9005 192.0.2.1:80",
                ],
            ),
        ];
        let internal: &[(&str, &[&str])] = &[
            ("a Pod on another node", &["10.244.0.2:11 10.244.1.2:80", "10.244.0.2:11 10.244.1.2:80"]),
            ("a Pod behind the same Service", &["10.244.0.2:12 10.96.0.7:80", "10.244.0.2:12 10.244.1.2:80"]),
            ("cluster DNS", &["10.244.0.2:13 10.96.0.10:53", "10.244.0.2:13 10.96.0.10:53"]),
            ("hostNetwork to a Service", &["10.0.2.15:14 10.96.0.7:80", "10.244.0.1:14 10.244.1.2:80"]),
            ("hostNetwork to itself", &["10.0.2.15:15 10.0.2.15:80", "10.0.2.15:15 10.0.2.15:80"]),
            ("loopback", &["10.0.2.15:16 127.0.0.1:80", "10.0.2.15:16 127.0.0.1:80"]),
            ("a bridge on the node", &["172.17.0.2:17 172.17.0.3:80", "172.17.0.2:17 172.17.0.3:80"]),
            (
                "a nested container to a Service",
                &["172.17.0.2:18 10.96.0.7:80", "10.244.0.2:18 10.96.0.7:80", "10.244.0.2:18 10.244.1.2:80"],
            ),
        ];
        let mut node_flows = Vec::new();
        let mut nested_flows = Vec::new();
        for (_, path) in external.iter().chain(internal) {
            nested_flows.extend(path.windows(2).map(|hop| Flow { original: tuple(hop[0]), translated: tuple(hop[1]) }));
            node_flows.extend(nested_flows.pop());
        }
        let uplink = Ipv4Addr::new(10, 0, 2, 15);
        let tuples = external_tuples(&node_flows, &nested_flows, uplink, "10.244.0.0/16".parse().unwrap());
        for (cases, is_external) in [(external, true), (internal, false)] {
            for (name, path) in cases {
                assert_eq!(tuples.contains(&tuple(path[0])), is_external, "{name}");
            }
        }
    }

    #[test]
    fn a_reset_fails_reads_but_keeps_a_complete_response() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let [(mut silent, _silent_peer), (mut answered, mut answering_peer)] = [(); 2].map(|()| {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            client.set_read_timeout(Some(test_support::WAIT_TIMEOUT)).unwrap();
            (client, listener.accept().unwrap().0)
        });
        answering_peer.write_all(b"response").unwrap();
        drop(answering_peer);
        rustix::event::poll(&mut [PollFd::new(&answered, PollFlags::RDHUP)], None).unwrap();

        let sockets = vec![silent.try_clone().unwrap().into(), answered.try_clone().unwrap().into()];
        ExternalConnections { tuples: sockets.iter().filter_map(connected_tuple).collect(), sockets }.reset();
        assert_eq!(silent.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(io::read_to_string(&mut answered).unwrap(), "response");
    }
}
