//! Sends the nodes to the server process that replaces this one.

use super::{TunnelHub, empty};
use crate::concurrency::socket::CloseHandle;
use controller_runtime::Body;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use http::Request;
use node_api::tunnel::{HANDOVER_HEADER, HANDOVER_PATH, LINK_HANDOVER_HEADER};
use std::time::Duration;
use tokio::time::Instant;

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
    /// The same, unless the migration of the node's link stream has failed.
    SecondTunnelOverLink,
    /// The node reconnects only after this tunnel has closed.
    Close(Option<CloseHandle>),
}

impl Method {
    pub(super) fn of(request: &Request<Body>) -> Self {
        match request.extensions().get::<TunnelSocket>() {
            Some(tunnel) if tunnel.is_direct && request.headers().contains_key(HANDOVER_HEADER) => Self::SecondTunnel,
            Some(tunnel) if tunnel.is_direct && request.headers().contains_key(LINK_HANDOVER_HEADER) => {
                Self::SecondTunnelOverLink
            }
            tunnel => Self::Close(tunnel.map(|tunnel| tunnel.socket.clone())),
        }
    }
}

impl TunnelHub {
    /// Whether every open stream is certain to continue after [`Self::begin_handover`].
    pub fn can_keep_all_streams(&self) -> bool {
        self.tunnels().values().all(|tunnel| matches!(tunnel.handover, Method::SecondTunnel))
    }

    /// Makes requests wait until `period` from now for a node that has no tunnel, also those that are waiting already. After
    /// a restart, a remote node needs longer to reconnect than [`tunnel_wait`](super::StreamOptions::tunnel_wait).
    pub fn expect_reconnects(&self, period: Duration) {
        *self.reconnect_deadline.lock() = Instant::now() + period;
    }

    /// Makes every node open a new tunnel. Call it after this process has stopped accepting connections. The returned
    /// future completes when each remote node has responded or lost its tunnel.
    pub fn begin_handover(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut responses = Vec::new();
        for tunnel in self.tunnels().values() {
            match &tunnel.handover {
                Method::Close(socket) => socket.iter().for_each(CloseHandle::close),
                Method::SecondTunnel | Method::SecondTunnelOverLink => {
                    let request = Request::post(format!("http://node{HANDOVER_PATH}")).body(empty());
                    let (mut sender, request) = (tunnel.sender.clone(), request.expect("the URL is valid"));
                    // After an error the tunnel is closed, so the node reconnects anyway.
                    let response = runtime::spawn(async move { drop(sender.send_request(request).await) });
                    if matches!(tunnel.handover, Method::SecondTunnelOverLink) {
                        responses.push(response);
                    }
                }
            }
        }
        join_all(responses).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::super::StreamOptions;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_waiting_gets_the_reconnect_period() {
        let hub = TunnelHub::new(StreamOptions::default());
        let key = ("cluster".to_owned(), "node".to_owned());
        let started = Instant::now();
        let expect_later = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            hub.expect_reconnects(Duration::from_secs(10));
        };
        let (sender, ()) = tokio::join!(hub.wait_for_sender(&key), expect_later);
        assert!(sender.is_none());
        assert_eq!(started.elapsed().as_secs(), 11);

        let started = Instant::now();
        assert!(hub.wait_for_sender(&key).await.is_none());
        assert_eq!(started.elapsed().as_secs(), hub.options.tunnel_wait.as_secs());
    }
}
