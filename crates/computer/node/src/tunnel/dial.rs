//! Connections to a port inside a Pod, and to an address that the node reaches.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

/// Longest wait for the Pod to accept.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to a port on the loopback of a network namespace; without one, of the node.
pub(super) async fn connect(namespace: Option<PathBuf>, port: u16) -> io::Result<tokio::net::TcpStream> {
    let at = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // A thread of its own, as it changes its namespace; the socket stays in the one it was made in.
    std::thread::Builder::new().name("portforward".into()).spawn(move || {
        let connected = (|| {
            if let Some(path) = namespace {
                let file = std::fs::File::open(path)?;
                rustix::thread::move_into_link_name_space(
                    std::os::fd::AsFd::as_fd(&file),
                    Some(rustix::thread::LinkNameSpaceType::Network),
                )?;
            }
            let stream = TcpStream::connect_timeout(&at, CONNECT_TIMEOUT)?;
            stream.set_nonblocking(true)?;
            io::Result::Ok(stream)
        })();
        let _ = sender.send(connected);
    })?;
    let stream = receiver.await.map_err(|_| io::Error::other("the connection was lost track of"))??;
    tokio::net::TcpStream::from_std(stream)
}

/// Connects to an address from the node's own network.
pub(super) async fn address(at: SocketAddr) -> io::Result<tokio::net::TcpStream> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(at)).await;
    let stream = connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Why there is no connection, in the words that Kubernetes' users know.
pub(super) fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ => error.to_string(),
    }
}
