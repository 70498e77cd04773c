//! Binds the port of the gateway or of the Ingress proxy, which appears in URLs.
//!
//! Browsers resolve the names below `localhost` to `::1` first. A port of 127.0.0.1 that serves such names is therefore
//! reserved on `::1` too, where any other user of the host could otherwise receive its requests.

use runtime::Shutdown;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use tokio::net::{TcpListener, TcpSocket};

/// A port that the kernel has chosen can be in use on `::1`.
const MAX_ATTEMPTS: usize = 8;

/// A socket that is bound and does not listen, so that clients fall back to IPv4. It is `None` if no port is reserved.
#[derive(Default)]
pub(crate) struct Ipv6Reservation(Option<TcpSocket>);

impl Ipv6Reservation {
    fn new(port: u16) -> io::Result<Self> {
        let reserved = TcpSocket::new_v6().and_then(|socket| {
            // Only the same user can share the port, as the next process does during an upgrade.
            socket.set_reuseport(true)?;
            socket.bind((Ipv6Addr::LOCALHOST, port).into())?;
            Ok(socket)
        });
        match reserved {
            Ok(socket) => Ok(Self(Some(socket))),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                Err(io::Error::new(error.kind(), format!("browsers would reach the program that uses [::1]:{port}")))
            }
            // The host has no IPv6, or the port is privileged.
            Err(_) => Ok(Self(None)),
        }
    }

    pub(crate) fn keep_until(self, shutdown: Shutdown) {
        let Some(socket) = self.0 else { return };
        runtime::spawn(async move {
            shutdown.triggered().await;
            drop(socket);
        });
    }
}

/// Binds `address`. For port 0, it prefers `last_port`, so that URLs and saved logins survive a restart.
pub(crate) fn bind(
    address: SocketAddr,
    last_port: Option<u16>,
    reserves_ipv6: bool,
) -> io::Result<(TcpListener, Ipv6Reservation)> {
    if address.port() != 0 {
        return bind_once(address, reserves_ipv6);
    }
    let mut result = bind_once((address.ip(), last_port.unwrap_or(0)).into(), reserves_ipv6);
    for _ in 1..MAX_ATTEMPTS {
        result = result.or_else(|_| bind_once(address, reserves_ipv6));
    }
    result
}

fn bind_once(address: SocketAddr, reserves_ipv6: bool) -> io::Result<(TcpListener, Ipv6Reservation)> {
    let listener = socket_handover::bind(address)?;
    if !reserves_ipv6 {
        return Ok((listener, Ipv6Reservation::default()));
    }
    let reservation = Ipv6Reservation::new(listener.local_addr()?.port());
    let reservation = reservation.inspect_err(|_| socket_handover::release(&listener))?;
    Ok((listener, reservation))
}
