//! Sends the nodes to the server process that replaces this one.

use super::{TunnelHub, empty};
use crate::concurrency::socket::CloseHandle;
use controller_runtime::Body;
use http::Request;
use node_api::tunnel::{HANDOVER_HEADER, HANDOVER_PATH};

/// An extension of the request that opens a tunnel.
#[derive(Clone)]
pub(crate) struct TunnelSocket {
    pub(crate) socket: CloseHandle,
    /// False if another replica forwards the tunnel. That replica closes it when this process is replaced.
    pub(crate) is_direct: bool,
}

/// How to make a node connect to the next process.
pub(super) enum Method {
    /// The node opens a second tunnel on request, so the streams of this one continue.
    SecondTunnel,
    /// The node reconnects only after this tunnel has closed.
    Close(Option<CloseHandle>),
}

impl Method {
    pub(super) fn of(request: &Request<Body>) -> Self {
        match request.extensions().get::<TunnelSocket>() {
            Some(tunnel) if tunnel.is_direct && request.headers().contains_key(HANDOVER_HEADER) => Self::SecondTunnel,
            tunnel => Self::Close(tunnel.map(|tunnel| tunnel.socket.clone())),
        }
    }
}

impl TunnelHub {
    /// Whether every open stream would continue after [`Self::hand_over`].
    #[must_use]
    pub fn can_keep_all_streams(&self) -> bool {
        self.tunnels().values().all(|tunnel| matches!(tunnel.handover, Method::SecondTunnel))
    }

    /// Makes every node open a new tunnel. Call it after this process has stopped accepting connections. It does not
    /// wait for the nodes.
    pub fn hand_over(&self) {
        for tunnel in self.tunnels().values() {
            match &tunnel.handover {
                Method::Close(socket) => socket.iter().for_each(CloseHandle::close),
                Method::SecondTunnel => {
                    let request = Request::post(format!("http://node{HANDOVER_PATH}")).body(empty());
                    let (mut sender, request) = (tunnel.sender.clone(), request.expect("the URL is valid"));
                    // After an error the tunnel is closed, so the node reconnects anyway.
                    runtime::spawn(async move { drop(sender.send_request(request).await) });
                }
            }
        }
    }
}
