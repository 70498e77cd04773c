//! Tests that the HTTP client refuses private addresses that are not allowed (its *guard*), and enforces its limits.

use crate::*;
use atproto::http::{ErrorKind, Request};
use axum::Router;
use axum::response::Redirect;
use axum::routing::get;
use std::time::Duration;

#[tokio::test]
async fn the_guard_checks_literals_names_and_redirects() {
    // Only 127.0.0.1 is allowed, so this listener must never receive a connection.
    let private = std::net::TcpListener::bind("127.0.0.2:0").unwrap();
    private.set_nonblocking(true).unwrap();
    let address = private.local_addr().unwrap();
    let redirector = mocks::http(Router::new().route("/", get(Redirect::to(&format!("http://{address}"))))).await;
    let http = HttpClient::new(HttpOptions {
        allowed_networks: vec!["127.0.0.1/32".parse().unwrap()],
        host_overrides: [("private.test".into(), address)].into(),
        ..HttpOptions::default()
    });
    assert_eq!(http.send(Request::get(redirector.clone())).await.unwrap().status, 303);
    let mapped = format!("https://[::ffff:127.0.0.2]:{}", address.port());
    for url in
        [&format!("https://{address}"), &mapped, "http://private.test", "https://private.test", redirector.as_str()]
    {
        let error = http.send(Request::get(url.parse().unwrap()).follow_redirects()).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Forbidden, "{url}");
    }
    assert_eq!(private.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn size_redirects_and_time_are_limited() {
    let router = Router::new()
        .route("/large", get("12345"))
        .route("/loop", get(Redirect::to("/loop")))
        .route("/slow", get(std::future::pending::<()>));
    let url = mocks::http(router).await;
    let request = |path| Request::get(url.join(path).unwrap()).follow_redirects().max_response_bytes(4);
    assert_error(http_client().send(request("large")).await, "larger than 4 bytes");
    assert_error(http_client().send(request("loop")).await, "too many redirects");
    let http = HttpClient::new(HttpOptions { timeout: Duration::from_millis(50), ..HttpOptions::loopback() });
    assert_error(http.send(request("slow")).await, "timed out");
}
