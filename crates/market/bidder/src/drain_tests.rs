//! Tests that the bidder's TCP and link servers finish their requests during a drain.

use crate::{http_server, link_server};
use axum::Router;
use axum::body::Bytes;
use axum::http::Request;
use axum::routing::get;
use links::dumbpipe::ALPN;
use links::{Endpoint, SecretKey};
use runtime::{Shutdown, TaskSet};
use std::sync::Arc;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;
use transport::drain::Drain;

#[derive(Clone, Default)]
struct Fixture {
    drain: Drain,
    request_arrived: Arc<Notify>,
}

impl Fixture {
    /// Returns a route that responds only after the drain has closed.
    fn router(&self) -> Router {
        let Self { drain, request_arrived } = self.clone();
        let respond = move || async move {
            request_arrived.notify_one();
            drain.closed().await;
            "finished"
        };
        Router::new().route("/", get(respond))
    }

    async fn drain_during_request(&self) {
        timeout(WAIT_TIMEOUT, self.request_arrived.notified()).await.unwrap();
        timeout(Duration::ZERO, self.drain.begin()).await.expect_err("the drain must wait for the request");
        timeout(WAIT_TIMEOUT, self.drain.close()).await.unwrap();
        timeout(WAIT_TIMEOUT, self.drain.finish()).await.unwrap();
    }
}

#[tokio::test]
async fn a_tcp_request_finishes_and_an_idle_connection_closes() {
    let fixture = Fixture::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut tasks = TaskSet::new(Shutdown::new());
    http_server::spawn(&mut tasks, &fixture.drain, "test", listener, fixture.router());
    let _idle = TcpStream::connect(address).await.unwrap();
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();

    fixture.drain_during_request().await;
    tasks.shutdown().trigger();
    tasks.join(WAIT_TIMEOUT).await.unwrap();

    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("connection: close") && response.ends_with("finished"), "{response}");
}

#[tokio::test]
async fn a_link_call_finishes_and_a_later_one_is_refused() {
    let fixture = Fixture::default();
    let bind = async || Endpoint::bind(SecretKey::generate(), links::testing::options()).await.unwrap();
    let bidder = bind().await;
    let requester = bind().await;
    bidder.serve(ALPN, link_server::handler(fixture.router(), fixture.drain.clone()));
    let client = requester.client(bidder.ticket());
    let call = || links::http::send(&client, ALPN, Request::new(Bytes::new()), 1024);

    let (response, ()) = tokio::join!(call(), fixture.drain_during_request());
    assert_eq!(response.unwrap().body(), "finished");
    let error = call().await.unwrap_err();
    assert!(matches!(error, links::Error::Http(_)), "{error}");
}
