//! The identity of the requests on the gateway's Unix socket. Each is a command-line sign-in of the operator account.
//!
//! A user who can open the socket can also read the server's keys, so it needs no credential and has no rate limits.
//! The identity is an extension of the request, which no header can set.

use crate::limits::address_key;
use crate::service::Gateway;
use crate::{ErrorKind, Result};
use http::Extensions;
use http::request::Parts;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Instant;
use tokio::net::UnixStream;

/// Stands for the socket's clients in logs.
pub(crate) const CLIENT_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The note with which a replica forwards a request from its socket.
pub(crate) const FORWARDING_NOTE: &str = "socket";

#[derive(Clone, Copy)]
struct FromSocket;

/// Makes a request the operator's.
pub(crate) fn mark(extensions: &mut Extensions) {
    extensions.insert(FromSocket);
}

/// Whether a request has arrived on the socket of this replica or of another one.
pub(crate) fn is_from_socket(extensions: &Extensions) -> bool {
    extensions.get::<FromSocket>().is_some()
}

/// Whether the client runs as the server's user or as root. Unlike the file's mode, this outlasts a `chmod -R`.
pub(crate) fn is_operator(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == 0 || peer.uid() == rustix::process::geteuid().as_raw())
}

impl Gateway {
    /// Counts a request from the network against the rate limit of its address.
    pub(crate) fn check_rate(&self, address: IpAddr, parts: &Parts) -> Result<()> {
        if is_from_socket(&parts.extensions) {
            return Ok(());
        }
        self.address_rates.check(address_key(address), 1, Instant::now())
    }

    /// Rejects a request from the network that names another host.
    pub(crate) fn check_host(&self, parts: &Parts) -> Result<()> {
        if is_from_socket(&parts.extensions) {
            return Ok(());
        }
        if self.is_earlier_operator_host(&parts.headers) {
            let message = "the server has restarted, and its console has a new address. Reload this page";
            return Err(ErrorKind::InvalidHost.with(message));
        }
        self.site_of(&parts.headers).check_host(&parts.headers)
    }
}
