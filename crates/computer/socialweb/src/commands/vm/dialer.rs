//! Opens byte streams to the SSH server of a VM, over the transport that the user has chosen.

use super::backend::Backend;
use super::webrtc::Tunnel;
use crate::arguments::vm::{Transport, TransportFlags};
use anyhow::Result;
use links::Endpoint;
use rental_client::Rental;

const RELAY_HINT: &str = ". If you trust that relay, pass it with --link-relay";

pub(super) type Stream = Box<dyn transport::tcp::Stream>;

pub(super) enum Dialer {
    Link(Endpoint),
    WebRtc(Tunnel),
}

impl Dialer {
    /// Prepares to dial a VM that is ready.
    pub(super) async fn new(backend: &dyn Backend, flags: &TransportFlags, rental: &Rental) -> Result<Self> {
        Ok(match flags.transport {
            Transport::Iroh => Self::Link(backend.link_settings(rental)?.bind().await?),
            Transport::Webrtc => Self::WebRtc(Tunnel::for_ssh(backend, flags, rental).await?),
        })
    }

    pub(super) async fn open(&self, rental: &Rental) -> rental_client::Result<Stream> {
        Ok(match self {
            Self::Link(endpoint) => Box::new(rental_client::ssh::open_stream(endpoint, rental, RELAY_HINT).await?),
            Self::WebRtc(tunnel) => Box::new(tunnel.open().await?),
        })
    }

    pub(super) async fn close(self) {
        match self {
            Self::Link(endpoint) => endpoint.close().await,
            Self::WebRtc(tunnel) => tunnel.close().await,
        }
    }
}
