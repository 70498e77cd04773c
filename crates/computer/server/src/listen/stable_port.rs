//! Binds the port of the gateway, the Ingress proxy or the SSH gateway, which clients remember.
//!
//! A port that the kernel has chosen is remembered in the state directory. If another program has it at a later start,
//! the service uses another port for that run, and `doctor` fails. A refusal could stop a running server, because the
//! services bind their ports again whenever the controllers restart.
//!
//! Browsers resolve the names below `localhost` to `::1` first. A port of 127.0.0.1 that serves such names is therefore
//! reserved on `::1` too, where any other user of the host could otherwise receive its requests.

use anyhow::{Context, Result};
use durable_files::AtomicFile;
use parking_lot::Mutex;
use runtime::Shutdown;
use server_base::findings::Finding;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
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

/// The port that a service asks for.
pub(crate) struct PortRequest {
    /// The flag that sets `address`.
    pub(crate) flag: &'static str,
    /// Port 0 is the remembered port. Any other port is not remembered.
    pub(crate) address: SocketAddr,
    /// The file that remembers the port.
    pub(crate) file: PathBuf,
    /// The port to try if none is remembered, or if that one is in use.
    pub(crate) second_choice: Option<u16>,
    pub(crate) reserves_ipv6: bool,
}

/// Tracks the services that are not on their remembered ports. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct StablePorts {
    /// The key is the flag and its value.
    moved: Arc<Mutex<BTreeMap<(&'static str, SocketAddr), Finding>>>,
}

impl StablePorts {
    pub(crate) fn bind(&self, request: &PortRequest) -> Result<(TcpListener, Ipv6Reservation)> {
        let &PortRequest { flag, address, reserves_ipv6, .. } = request;
        let context = || format!("cannot listen on {address}; free the port, or change {flag}");
        if address.port() != 0 {
            return bind_once(address, reserves_ipv6).with_context(context);
        }
        let bind_port = |port: u16| bind_once((address.ip(), port).into(), reserves_ipv6);
        let remembered = read_port(&request.file);
        let mut result = bind_port(remembered.or(request.second_choice).unwrap_or(0));
        let first_error = result.as_ref().err().map(ToString::to_string);
        for port in request.second_choice.into_iter().chain([0; MAX_ATTEMPTS]) {
            result = result.or_else(|_| bind_port(port));
        }
        let (listener, reservation) = result.with_context(context)?;
        let bound = listener.local_addr()?;
        if let Some(remembered) = remembered
            && let Some(error) = first_error
            && bound.port() != remembered
        {
            let message = format!(
                "port {remembered} of {flag} was not available ({error}), so this run uses port {}. Clients that \
                 use port {remembered} do not reach this server",
                bound.port()
            );
            let fix = format!("free port {remembered} and restart the server, or pass {flag} {bound} from now on");
            tracing::warn!("{message}; {fix}");
            self.moved.lock().insert((flag, address), Finding::error("ports", message, fix));
        } else {
            self.moved.lock().remove(&(flag, address));
            if let Err(error) = AtomicFile::new(&request.file).write_if_changed(format!("{}\n", bound.port())) {
                tracing::warn!(error = format!("{error:#}"), "the port of {flag} may change at the next start");
            }
        }
        Ok((listener, reservation))
    }

    /// Returns an error for each service that is not on its remembered port.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.moved.lock().values().cloned().collect()
    }
}

fn read_port(file: &Path) -> Option<u16> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test]
    async fn a_taken_port_is_reported_and_used_again_once_it_is_free() {
        let directory = tempfile::tempdir().unwrap();
        // Other tests do not use this address, so they cannot take its ports.
        let ip = Ipv4Addr::new(127, 83, 80, 1);
        let request = PortRequest {
            flag: "--ingress-listen",
            address: (ip, 0).into(),
            file: directory.path().join("port"),
            second_choice: None,
            reserves_ipv6: false,
        };
        let ports = StablePorts::default();
        let (first, _) = ports.bind(&request).unwrap();
        let address = first.local_addr().unwrap();
        assert!(ports.findings().is_empty());

        let (moved, _) = ports.bind(&request).unwrap();
        let [finding] = ports.findings().try_into().unwrap();
        assert!(finding.message.starts_with(&format!("port {} of --ingress-listen", address.port())), "{finding:?}");
        assert!(finding.fix.unwrap().contains(&format!("--ingress-listen {}", moved.local_addr().unwrap())));
        assert_eq!(read_port(&request.file), Some(address.port()));

        // A child process of another test can hold a copy of the descriptor, so closing it is not enough.
        rustix::net::shutdown(&first, rustix::net::Shutdown::Read).unwrap();
        drop(first);
        assert_eq!(ports.bind(&request).unwrap().0.local_addr().unwrap(), address);
        assert!(ports.findings().is_empty());
    }
}
