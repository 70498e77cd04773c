//! Serves the requesters' calls over WebRTC, if the bidder has an address that they can reach.

use crate::{Options, http_server};
use axum::Router;
use market::{Bids, WebRtcListener};
use market_protocol::Result;
use market_protocol::records::Endpoint;
use parking_lot::Mutex;
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(crate) struct WebRtc {
    listener: Arc<WebRtcListener>,
    /// The last logged reason why the endpoint is not offered.
    warning: Mutex<Option<String>>,
}

impl WebRtc {
    /// Serves `router` on each data channel. Returns `None` if the bidder has no usable address.
    pub(crate) fn start(bids: &Bids, options: &Options, router: Router) -> Result<Option<Self>> {
        let allowed = bids.network().allowed_networks();
        // The address guard would drop the packets to the requesters in any other private network.
        let is_usable =
            |ip: Ipv4Addr| address_guard::is_public(ip.into()) || address_guard::is_listed(ip.into(), &allowed);
        let address = options.webrtc_address.filter(|ip| is_usable(*ip));
        if address.is_none() && options.stun_server.is_none() {
            return Ok(None);
        }
        bids.network().set_stun_server(options.stun_server.clone());
        let drain = options.drain.clone();
        let listener = WebRtcListener::start(bids, address, move |stream| {
            if drain.is_closed() {
                return Box::pin(std::future::ready(()));
            }
            Box::pin(http_server::serve_connection(stream, router.clone(), drain.clone()))
        })?;
        Ok(Some(Self { listener, warning: Mutex::default() }))
    }

    /// Returns the entry for the offering, or logs why the bidder cannot serve it now.
    pub(crate) async fn endpoint(&self) -> Option<Endpoint> {
        let result = self.listener.endpoint().await;
        let reason = result.as_ref().err().map(ToString::to_string);
        let mut warning = self.warning.lock();
        if let Some(message) = &reason
            && reason != *warning
        {
            tracing::warn!("the bidder offers no WebRTC endpoint: {message}");
        }
        *warning = reason;
        result.ok()
    }
}
