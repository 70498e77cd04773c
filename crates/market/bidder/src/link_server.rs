//! Serves the requesters' calls over the link, and registers them in the bidder's drain.

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use links::{Handler, Stream};
use transport::drain::Drain;

/// Returns a handler that serves `router`. Once `drain` has closed, it closes each new stream, and the requester retries.
///
/// Closing a link discards its undelivered data, so a stream stays registered until the requester has closed it.
pub(crate) fn handler(router: Router, drain: Drain) -> impl Handler {
    let server = links::http::server(router.layer(middleware::from_fn_with_state(drain.clone(), register_request)));
    move |stream: Stream| {
        let serving = server.handle(stream);
        let drain = drain.clone();
        async move {
            if !drain.is_closed() {
                drain.connection().run(serving).await;
            }
        }
    }
}

async fn register_request(State(drain): State<Drain>, request: Request, next: Next) -> Response {
    let _hold = drain.request();
    next.run(request).await
}
