//! Forwards ports of a VM's loopback interface to the same ports of its host's, as a development setup needs.
//!
//! Peers identify a link relay by its URL, so a guest must use `http://127.0.0.1:PORT` if its host does.

use atproto::Url;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Running forwarders. Dropping the value closes their ports.
pub struct Forwarders {
    _tasks: JoinSet<()>,
}

/// Returns the ports of the URLs that name the loopback interface.
pub(crate) fn ports<'a>(urls: impl IntoIterator<Item = &'a Url>) -> BTreeSet<u16> {
    let is_loopback = |host: &str| matches!(host, "127.0.0.1" | "localhost") || host.ends_with(".localhost");
    urls.into_iter()
        .filter(|url| url.host_str().is_some_and(is_loopback))
        .filter_map(Url::port_or_known_default)
        .collect()
}

impl Forwarders {
    /// Forwards `ports` to `host`. If another forwarder holds a port, this one takes over when the port is free.
    pub(crate) fn start(host: IpAddr, ports: BTreeSet<u16>) -> Self {
        let mut tasks = JoinSet::new();
        // If the host is this computer, a forwarder would connect to itself.
        if host.is_loopback() {
            return Self { _tasks: tasks };
        }
        for port in ports {
            // The first attempt is synchronous, so that the caller can connect at once.
            tasks.spawn(accept_connections(listen(port).ok(), (host, port).into()));
        }
        Self { _tasks: tasks }
    }
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn accept_connections(mut listener: Option<TcpListener>, target: SocketAddr) {
    let listener = loop {
        match listener {
            Some(listener) => break listener,
            None => tokio::time::sleep(BIND_RETRY_DELAY).await,
        }
        listener = listen(target.port()).ok();
    };
    transport::tcp::forward(listener, target).await;
}
