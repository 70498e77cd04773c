//! Passes the requests of a network connection to the filter chain, and registers them in the server's drain.

use super::linger;
use crate::auth::authentication::Peer;
use crate::filters::{Caller, FilterChain};
use crate::http_util::long_running::{self, LongRunning};
use crate::http_util::respond;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderValue, Request, Response, StatusCode, Version, header};
use hyper::body::Incoming;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use transport::drain::{self, HeldBody, Hold};
use transport::tcp::ResetSwitch;

/// The state that the requests of one connection share.
pub(super) struct Requests {
    pub(super) filters: Arc<FilterChain>,
    pub(super) peer: Peer,
    pub(super) connection: drain::Connection,
    /// Set by a protocol upgrade. The socket keeps it alive.
    pub(super) upgrade: Arc<OnceLock<Hold>>,
    /// A handler that forwards an upgraded connection finds it in the request's extensions.
    pub(super) reset_switch: ResetSwitch,
}

impl Requests {
    /// Returns a boxed future, because hyper moves it several times before polling it.
    pub(super) fn serve(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<HeldBody<Body>>, std::convert::Infallible>> + Send {
        let (hold, version) = (self.filters.drain.request(), request.version());
        self.connection.begin_request(version);
        if request.headers().contains_key(header::UPGRADE) {
            request.extensions_mut().insert(self.reset_switch.clone());
        }
        Box::pin(async move {
            let options = &self.filters.options;
            let limits =
                linger::DrainLimits { max_bytes: options.max_unwanted_bytes, timeout: options.request_timeout };
            let serving = pin!(self.filters.serve(Caller::Network(&self.peer), linger::drain_on_drop(request, limits)));
            let response = self.filters.drain.unless_handed_over(serving).await.unwrap_or_else(restarting);
            let mut response = self.register(response, version, hold);
            // Exec sessions and tunnels end without a shutdown.
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                self.reset_switch.enable_for(version, &response);
            }
            self.connection.finish_response(&mut response);
            Ok(response)
        })
    }

    /// Registers the remaining work of a request whose response headers are ready.
    fn register(&self, mut response: Response<Body>, version: Version, request: Hold) -> Response<HeldBody<Body>> {
        let drain = &self.filters.drain;
        // The tunnel of a node never ends by itself.
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && response.headers().get(header::UPGRADE).is_none_or(|protocol| protocol != node_api::tunnel::PROTOCOL)
        {
            self.upgrade.get_or_init(|| drain.stream());
        }
        let hold = match response.extensions_mut().remove() {
            None => Some(request),
            Some(LongRunning::Stream) => Some(drain.stream()),
            Some(LongRunning::Watch { route_ended }) => {
                // Otherwise the client would resume the watch on this connection while the server closes it.
                if version != Version::HTTP_2 {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                response = long_running::end_watch(response, drain.clone(), route_ended);
                None
            }
        };
        response.map(|body| HeldBody::new(body, hold))
    }
}

/// The response to a request that has outlasted the drain. The status matches kube-apiserver's during a shutdown.
fn restarting() -> Response<Body> {
    respond::status_error(&ApiError::too_many_requests("the server is restarting; try again", 1))
}
