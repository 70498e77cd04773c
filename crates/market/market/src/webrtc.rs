//! Carries a requester's calls to a bidder over WebRTC. [`market_protocol::webrtc`] has the signalling records.
//!
//! `dialer` is the requester's side, `listener` the bidder's, and `cleanup` deletes the records of both.

mod cleanup;
mod dialer;
mod listener;

pub use listener::WebRtcListener;

use crate::{Error, ErrorKind, Network, Result};
use data_channels::{Connection, Peer, Socket};
use market_protocol::webrtc::CHANNEL_LABEL;
use parking_lot::Mutex;
use runtime::BoxError;
use std::net::Ipv4Addr;
use std::sync::OnceLock;
use std::time::Duration;

/// The time for ICE and DTLS. For a bidder, it includes the requester's delay in reading the answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection ends after this much input, which is enough for hundreds of calls. This bounds all of its buffers.
const MAX_RECEIVED_BYTES: usize = 1 << 20;

/// The WebRTC state of a [`Network`].
#[derive(Default)]
pub(crate) struct WebRtc {
    stun_server: Mutex<Option<String>>,
    pub(crate) dialer: dialer::Dialer,
    /// Set if a bidder listens.
    pub(crate) offers: OnceLock<listener::OfferQueue>,
}

impl Network {
    /// Sets the `HOST:PORT` at which new WebRTC connections learn this host's public address. There is no default.
    pub fn set_stun_server(&self, server: Option<String>) {
        *self.webrtc.stun_server.lock() = server;
    }

    async fn bind_webrtc_socket(&self, address: Option<Ipv4Addr>) -> Result<Socket> {
        let stun_server = self.webrtc.stun_server.lock().clone();
        Socket::bind(address, stun_server.as_deref()).await.map_err(connection_error)
    }

    /// Runs a negotiated connection to an untrusted peer.
    fn start_webrtc_connection(&self, peer: Peer) -> Connection {
        let peer = peer.guarded(self.allowed_networks()).with_receive_limit(MAX_RECEIVED_BYTES);
        peer.into_streams(CHANNEL_LABEL, CONNECT_TIMEOUT)
    }
}

fn connection_error(error: BoxError) -> Error {
    ErrorKind::Unavailable.error(runtime::error_chain(&*error))
}
