//! Opens TCP connections for port forwarding and proxying.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to a loopback port in a network namespace, or on the node if `namespace` is `None`.
pub(super) async fn connect_loopback(namespace: Option<PathBuf>, port: u16) -> io::Result<tokio::net::TcpStream> {
    let target = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // setns(2) affects the whole thread, so use a dedicated one. The socket stays in the Pod's namespace.
    std::thread::Builder::new().name("portforward".into()).spawn(move || {
        let connected = (|| {
            if let Some(path) = namespace {
                let file = std::fs::File::open(path)?;
                rustix::thread::move_into_link_name_space(
                    std::os::fd::AsFd::as_fd(&file),
                    Some(rustix::thread::LinkNameSpaceType::Network),
                )?;
            }
            let stream = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
            stream.set_nonblocking(true)?;
            io::Result::Ok(stream)
        })();
        let _ = sender.send(connected);
    })?;
    let stream = receiver.await.map_err(|_| io::Error::other("the connecting thread panicked"))??;
    tokio::net::TcpStream::from_std(stream)
}

/// Connects to an address from the node's own network.
pub(super) async fn connect_address(target: SocketAddr) -> io::Result<tokio::net::TcpStream> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, crate::net::outbound::connect(target)).await;
    let stream = connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Formats a connection error as Kubernetes does.
pub(super) fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ => error.to_string(),
    }
}
