//! Connects to the WebRTC tunnels of a VM. The backend carries the offer and the answer, but none of the data.

use super::backend::{Backend, refused};
use super::stdio::note;
use super::tracker::Tracker;
use crate::arguments::vm::TransportFlags;
use crate::output::Format;
use anyhow::{Context, Result, anyhow, ensure};
use data_channels::{Connection, Offer, Socket, Stream};
use rental_client::{ErrorKind, Rental};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use transport::tcp::Acceptor;

pub(super) const SSH_PORT: u16 = 22;
/// The time for ICE and DTLS, after the answer has arrived.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for the requester to get the VM's key and then its answer.
pub const SIGNALLING_TIMEOUT: Duration = Duration::from_secs(130);

/// An offer for one tunnel.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TunnelOffer {
    /// The ID of the rental.
    pub id: String,
    pub tag: String,
    pub sdp: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stun_server: Option<String>,
}

/// A connection to one tunnel.
pub(super) struct Tunnel {
    connection: Connection,
    /// The stream of the offer's own data channel, until it is used.
    first: Cell<Option<Stream>>,
}

impl Tunnel {
    /// Connects to the tunnel that leads to the VM's SSH server.
    pub(super) async fn for_ssh(backend: &dyn Backend, flags: &TransportFlags, rental: &Rental) -> Result<Self> {
        Self::connect(backend, flags, rental, ssh_tag(rental)?).await
    }

    async fn connect(backend: &dyn Backend, flags: &TransportFlags, rental: &Rental, tag: &str) -> Result<Self> {
        let stun_server = match &flags.stun_server {
            Some(server) => Some(server.clone()),
            None => backend.stun_server().await?,
        };
        let socket = Socket::bind(None, stun_server.as_deref()).await.map_err(anyhow::Error::from_boxed)?;
        let (offer, sdp) = Offer::new(socket, tag).map_err(anyhow::Error::from_boxed)?;
        let has_address = |description: &str| description.contains("a=candidate:");
        let has_own_address = has_address(&sdp);
        let signal = TunnelOffer { id: rental.id.clone(), tag: tag.into(), sdp, stun_server };
        let context = || format!("cannot connect to the tunnel {tag} of VM {}", rental.name);
        let answer = backend.connect_tunnel(rental, signal).await.with_context(context)?;
        ensure!(
            has_own_address || has_address(&answer),
            "{}: neither end knows its public address; pass a working --stun-server, or rent from a bidder that has \
             --webrtc-address",
            context()
        );
        let allowed = backend.link_settings(rental)?.networks()?;
        let peer = offer.guarded(allowed).accept(&answer).map_err(anyhow::Error::from_boxed).with_context(context)?;
        let connection = peer.into_streams(tag, CONNECT_TIMEOUT);
        connection.connected().await.map_err(|error| {
            anyhow!(
                "{}: {error}. WebRTC needs UDP between this computer and the VM; --atproto-allow-network allows a \
                 private network",
                context()
            )
        })?;
        Ok(Self { first: Cell::new(connection.accept().await), connection })
    }

    /// Opens a TCP connection to the tunnel's port. The stream ends at once if that port is closed.
    pub(super) async fn open(&self) -> rental_client::Result<Stream> {
        match self.first.take() {
            Some(stream) => Ok(stream),
            None => self.connection.open().await.map_err(|error| {
                // The connection does not recover, so the error must not be retryable.
                ErrorKind::InvalidRequest.error(format!("the WebRTC connection was lost: {error}"))
            }),
        }
    }

    pub(super) async fn close(self) {
        self.connection.close().await;
    }
}

/// Returns the tag of the WebRTC tunnel to the VM's SSH server.
pub(super) fn ssh_tag(rental: &Rental) -> Result<&str> {
    let tunnel = rental.webrtc_tunnels.iter().find(|tunnel| tunnel.port == SSH_PORT);
    tunnel.map(|tunnel| tunnel.tag.as_str()).ok_or_else(|| {
        refused(anyhow!(
            "VM {} has no WebRTC tunnel to port {SSH_PORT}; omit --transport, or rent a VM with --transport webrtc",
            rental.name
        ))
    })
}

/// Forwards the connections to a local port through the tunnel `tag`, until the VM or the WebRTC connection ends.
pub(super) async fn port_forward(
    backend: &dyn Backend,
    flags: &TransportFlags,
    rental: Rental,
    tag: &str,
    listen: SocketAddr,
    output: Format,
) -> Result<()> {
    rental.check_webrtc_tunnel(tag).map_err(|error| refused(error.into()))?;
    let listener = TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
    let address = listener.local_addr()?;
    if !address.ip().is_loopback() {
        note(&format!("warning: every host that can reach {address} can use the tunnel"));
    }
    let tracker = Tracker::new(backend, rental, None);
    let work = async {
        let rental = tracker.ready().await?;
        // A server may close an idle connection, so the offer's own channel is not kept for the first client.
        let Tunnel { connection, first } = Tunnel::connect(backend, flags, &rental, tag).await?;
        drop(first);
        let fields = json!({"name": rental.name, "tag": tag, "address": address});
        output.print(&fields, || format!("Tunnel {tag} of VM {} is at {address}", rental.name))?;
        let lost = |reason| anyhow!("the connection to VM {} was lost: {reason}", rental.name);
        loop {
            tokio::select! {
                (socket, _) = Acceptor::new(&listener, "port-forward").accept() => {
                    let stream = connection.open().await.map_err(|error| lost(error.to_string()))?;
                    runtime::spawn(data_channels::bridge(stream, socket));
                }
                reason = connection.closed() => return Err(lost(reason)),
                error = tracker.end() => return Err(error),
            }
        }
    };
    tracker.during(Box::pin(work)).await
}
