//! Tests of the work that each stage of a drain waits for.

use super::http::{FIRST_REQUEST_TIMEOUT, GOAWAY_DELAY};
use super::*;
use crate::tcp::Listener;
use hyper::header::CONNECTION;
use hyper::{Response, Version};
use std::future::pending;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

async fn completes(future: impl Future) -> bool {
    timeout(Duration::from_secs(60), future).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn each_stage_waits_only_for_its_own_work() {
    let drain = Drain::default();
    let early_stream = drain.stream();
    assert!(!completes(drain.begin()).await);
    let (request, exchange, late_stream) = (drain.request(), drain.exchange(), drain.stream());
    drop(early_stream);
    assert!(completes(drain.begin()).await, "work that starts during the drain must not prolong it");
    assert!(!completes(drain.close()).await);
    drop(request);
    assert!(completes(drain.close()).await);
    assert!(!completes(drain.finish_exchanges()).await);
    drop(exchange);
    assert!(completes(drain.finish_exchanges()).await);
    assert!(!completes(drain.finish()).await);
    drop(late_stream);
    assert!(completes(drain.finish()).await);
}

#[tokio::test(start_paused = true)]
async fn keep_alive_ends_with_the_next_response() {
    let drain = Drain::default();
    let connection = drain.connection();
    let respond = || {
        let mut response = Response::new(());
        connection.begin_request(Version::HTTP_11);
        connection.finish_response(&mut response);
        response.headers().get(CONNECTION).cloned()
    };
    assert_eq!(respond(), None);
    assert!(!completes(drain.disable_keep_alive()).await);
    assert_eq!(respond().unwrap(), "close");
    assert!(completes(drain.disable_keep_alive()).await);
}

#[tokio::test(start_paused = true)]
async fn a_connection_delays_the_close_only_while_a_request_may_arrive() {
    for (version, expected) in [
        (None, FIRST_REQUEST_TIMEOUT),
        (Some(Version::HTTP_11), REGISTRATION_DELAY),
        (Some(Version::HTTP_2), GOAWAY_DELAY),
    ] {
        let (drain, started) = (Drain::default(), Instant::now());
        let connection = drain.connection();
        if let Some(version) = version {
            connection.begin_request(version);
        }
        tokio::select! {
            () = connection.run(pending()) => {}
            () = drain.close() => {}
        }
        assert_eq!(started.elapsed(), expected, "{version:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_handover_cancels_requests_and_keeps_streams() {
    let (drain, shutdown) = (Drain::default(), Shutdown::new());
    shutdown.trigger();
    assert_eq!(drain.unless_stopped(&shutdown, pending::<()>()).await, None);
    let (request, ()) = tokio::join!(drain.unless_handed_over(pending::<()>()), async { drain.hand_over() });
    assert_eq!(request, None);
    assert_eq!(drain.unless_handed_over(async {}).await, None);
    assert!(!completes(drain.unless_stopped(&shutdown, pending::<()>())).await);
}

#[tokio::test]
async fn a_closed_listener_leaves_connections_to_the_next_process() {
    let (drain, socket) = (Drain::default(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let next = Listener::from(socket);
    let old = next.clone().with_drain(drain.clone());
    drain.close().await;
    let client = TcpStream::connect(old.local_addr().unwrap()).await.unwrap();
    tokio::select! {
        biased;
        _ = old.acceptor("the old process").accept() => panic!("a closed listener has accepted a connection"),
        (_, peer) = next.acceptor("the next process").accept() => assert_eq!(peer, client.local_addr().unwrap()),
    }
}
