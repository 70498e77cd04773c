//! The routes of a relay other than its WebSocket.

use bytes::Bytes;
use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE};
use http::response::Builder;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use iroh_relay::server::Handlers;
use iroh_relay::server::http_server::{BytesBody, HyperResult};

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const INDEX: &str = "This is a link relay of socialweb-computer.\n";
/// The path, content type and body of each constant page.
const PAGES: [(&str, &str, &str); 4] = [
    ("/", PLAIN_TEXT, INDEX),
    ("/index.html", PLAIN_TEXT, INDEX),
    ("/robots.txt", PLAIN_TEXT, "User-agent: *\nDisallow: /\n"),
    (
        "/healthz",
        "application/json",
        concat!(r#"{"status":"ok","version":""#, env!("CARGO_PKG_VERSION"), r#"","git_hash":"unknown"}"#),
    ),
];

/// Returns the route at which endpoints measure their latency to each relay before they connect to one.
pub(super) fn hosted() -> Handlers {
    let mut handlers = Handlers::default();
    handlers.insert((Method::GET, "/ping"), Box::new(respond_to_probe));
    handlers
}

/// Returns the routes of a relay that has a port of its own. They are those of iroh's relay program.
pub(super) fn standalone() -> Handlers {
    let mut handlers = hosted();
    for (path, content_type, text) in PAGES {
        let respond =
            move |_: Request<Incoming>, response: Builder| finish(response.header(CONTENT_TYPE, content_type), text);
        handlers.insert((Method::GET, path), Box::new(respond));
    }
    handlers.insert((Method::GET, "/generate_204"), Box::new(respond_to_portal_check));
    handlers
}

fn respond_to_probe(_: Request<Incoming>, response: Builder) -> HyperResult<Response<BytesBody>> {
    finish(response.header(ACCESS_CONTROL_ALLOW_ORIGIN, "*"), "")
}

/// An endpoint assumes that it is behind a captive portal unless the response repeats its challenge.
fn respond_to_portal_check(request: Request<Incoming>, mut response: Builder) -> HyperResult<Response<BytesBody>> {
    if let Some(challenge) = request.headers().get("x-iroh-challenge").and_then(|value| value.to_str().ok()) {
        response = response.header("x-iroh-response", format!("response {challenge}"));
    }
    finish(response.status(StatusCode::NO_CONTENT), "")
}

pub(super) fn respond_to_announcement(status: StatusCode) -> HyperResult<Response<BytesBody>> {
    finish(Response::builder().status(status).header(super::announcement::HEADER, ""), "")
}

fn finish(response: Builder, text: &'static str) -> HyperResult<Response<BytesBody>> {
    let body: BytesBody = Box::new(Full::new(Bytes::from_static(text.as_bytes())));
    Ok(response.body(body)?)
}
