//! Finds the user of this host who has opened a connection over loopback.
//!
//! Browsers send a cookie to every port of its host name, and without TLS any user of the host can listen on one. A
//! visitor's cookie is therefore valid only on the connections of the user who has received it.

use os_linux::netlink::{Connection, Message, flag};
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::sync::OnceCell;

// The constants and the layouts are those of sock_diag(7).
const NETLINK_SOCK_DIAG: isize = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const ALL_STATES: u32 = u32::MAX;
const SOCKET_ID_BYTES: usize = 48;
const ADDRESS_BYTES: usize = 16;
const ID_OFFSET: usize = 4;
const UID_OFFSET: usize = 64;
const INODE_OFFSET: usize = 68;

/// The client's end of a connection over loopback.
pub(crate) struct LocalClient {
    client: SocketAddr,
    server: SocketAddr,
    uid: OnceCell<Option<u32>>,
}

impl LocalClient {
    /// Returns `None` for a client on another address.
    pub(crate) fn new(client: SocketAddr, server: SocketAddr) -> Option<Self> {
        let [client, server] =
            [client, server].map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        client.ip().is_loopback().then(|| Self { client, server, uid: OnceCell::new() })
    }

    /// Returns `None` if the client has closed its socket, or if the kernel does not tell.
    #[expect(clippy::disallowed_methods, reason = "one short lookup for each connection, which the limits count")]
    pub(crate) async fn uid(&self) -> Option<u32> {
        let Self { client, server, .. } = *self;
        let look_up = || async move {
            let found = runtime::spawn_blocking(move || find_owner(client, server)).await.ok()?;
            found.inspect_err(|error| tracing::debug!(%error, "cannot find the user of a connection")).ok()?
        };
        *self.uid.get_or_init(look_up).await
    }
}

fn find_owner(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let mut endpoints = [client.port().to_be_bytes(), server.port().to_be_bytes()].concat();
    for address in [client, server] {
        let mut octets = match address.ip() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        octets.resize(ADDRESS_BYTES, 0);
        endpoints.extend(octets);
    }
    let mut id = endpoints.clone();
    id.resize(SOCKET_ID_BYTES, 0);
    let family = if client.is_ipv4() { AF_INET } else { AF_INET6 };
    let mut request = Message::new(SOCK_DIAG_BY_FAMILY, flag::DUMP);
    request.raw(&[family, IPPROTO_TCP, 0, 0]).raw(&ALL_STATES.to_ne_bytes()).raw(&id);
    // The kernel compares only the ports.
    let owner = |socket: &[u8]| {
        let number = |offset: usize| Some(u32::from_ne_bytes(*socket.get(offset..)?.first_chunk()?));
        // A closed socket has no inode, and can report the UID of root.
        let is_open = number(INODE_OFFSET)? != 0;
        if is_open && socket[ID_OFFSET..].starts_with(&endpoints) { number(UID_OFFSET) } else { None }
    };
    Ok(Connection::open(NETLINK_SOCK_DIAG)?.dump(request, owner)?.pop())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn only_an_open_socket_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let client = stream.local_addr().unwrap();
        let own_uid = std::fs::metadata("/proc/self").unwrap().uid();
        assert_eq!(find_owner(client, server).unwrap(), Some(own_uid));
        assert_eq!(find_owner(([127, 0, 0, 2], client.port()).into(), server).unwrap(), None);
        drop(stream);
        assert_eq!(find_owner(client, server).unwrap(), None);
    }
}
