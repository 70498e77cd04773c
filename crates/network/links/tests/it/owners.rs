//! A client follows the owner of its key among the endpoints of a server.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use http::{HeaderMap, StatusCode};
use links::admission::Admission;
use links::owner::{Assignment, Follower, KNOWN_OWNER_HEADER, PATH};
use links::relay::Relay;
use links::{Client, Endpoint, Limits, Options, SecretKey, Stream};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;

use crate::support::{bind, bind_with_key, echo, open_echo, ping, relay_only, start_relay, with_timeout};

/// Replaces `links::owner::MAX_WAIT`.
const SHORT_WAIT: Duration = Duration::from_secs(2);

/// A server with two replicas, of which the first owns the client's key.
struct Fixture {
    relay: Relay,
    server: Endpoint,
    replicas: [Endpoint; 2],
    first_key: SecretKey,
    /// Makes it answer requests for the owner with an error.
    is_first_replica_failing: Arc<AtomicBool>,
    assignment: watch::Sender<Assignment>,
    client: Client,
}

impl Fixture {
    async fn start() -> Self {
        Self::with_owner_limits(Limits::default()).await
    }

    async fn with_owner_limits(limits: Limits) -> Self {
        let relay = start_relay().await;
        let options = || relay_only(relay.url());
        let first_key = SecretKey::generate();
        let server = bind(options()).await;
        let replicas = [bind_with_key(first_key.clone(), Options { limits, ..options() }).await, bind(options()).await];
        replicas[0].set_admission(Admission::new(NonZeroUsize::MIN, || Duration::ZERO));
        let assignment = Assignment::new(replicas[0].id(), replicas.iter().map(Endpoint::id).collect());
        let assignment = watch::Sender::new(assignment);
        let is_first_replica_failing = Arc::new(AtomicBool::new(false));
        serve_assignments_unless(&replicas[0], assignment.subscribe(), Arc::clone(&is_first_replica_failing));
        for endpoint in [&replicas[1], &server] {
            serve_assignments(endpoint, assignment.subscribe());
        }
        let client = bind(options()).await.client(server.ticket());
        tokio::spawn(Follower::start(client.clone(), "cluster".to_owned(), None).await.run());
        Self { relay, server, replicas, first_key, is_first_replica_failing, assignment, client }
    }

    fn move_to_second_replica(&self) {
        self.assignment.send_modify(|assignment| assignment.owner = self.replicas[1].id());
    }

    async fn wait_for_stream_to(&self, endpoint: &Endpoint) -> Stream {
        with_timeout(async {
            loop {
                match open_echo(&self.client).await {
                    Ok(stream) if stream.peer() == endpoint.id() => return stream,
                    _ => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        })
        .await
    }

    /// Binds the key of the first replica again. The relay then delivers nothing more to the earlier endpoint.
    async fn replace_first_replica(&self) -> Endpoint {
        bind_with_key(self.first_key.clone(), relay_only(self.relay.url())).await
    }
}

fn serve_assignments(endpoint: &Endpoint, assignment: watch::Receiver<Assignment>) {
    serve_assignments_unless(endpoint, assignment, Arc::default());
}

fn serve_assignments_unless(
    endpoint: &Endpoint,
    mut assignment: watch::Receiver<Assignment>,
    is_failing: Arc<AtomicBool>,
) {
    let respond = move |headers: HeaderMap| async move {
        if is_failing.load(Ordering::Relaxed) {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        if let Some(known) = headers.get(KNOWN_OWNER_HEADER) {
            let changed = assignment.wait_for(|assignment| *known != assignment.owner.to_string());
            let _ = tokio::time::timeout(SHORT_WAIT, changed).await;
        }
        Ok(assignment.borrow().to_string())
    };
    endpoint.serve(links::http::ALPN, links::http::server(Router::new().route(PATH, get(respond))));
}

#[tokio::test]
async fn a_handover_moves_new_streams_and_later_closes_the_old_ones() {
    let fixture = Fixture::start().await;
    let mut old_stream = fixture.wait_for_stream_to(&fixture.replicas[0]).await;
    fixture.server.close().await;
    fixture.move_to_second_replica();
    let mut new_stream = fixture.wait_for_stream_to(&fixture.replicas[1]).await;
    ping(&mut old_stream).await.unwrap();
    with_timeout(old_stream.read_u8()).await.unwrap_err();
    ping(&mut new_stream).await.unwrap();
}

#[tokio::test]
async fn another_replica_names_the_successor_of_a_silent_owner() {
    let fixture = Fixture::start().await;
    let mut old_stream = fixture.wait_for_stream_to(&fixture.replicas[0]).await;
    fixture.server.close().await;
    let _replacement = fixture.replace_first_replica().await;
    // Only the second replica knows of the failover.
    let successor = &fixture.replicas[1];
    let assignment = watch::Sender::new(Assignment::new(successor.id(), vec![successor.id()]));
    serve_assignments(successor, assignment.subscribe());
    with_timeout(old_stream.read_u8()).await.unwrap_err();
    fixture.wait_for_stream_to(&fixture.replicas[1]).await;
}

#[tokio::test]
async fn the_servers_ticket_stands_in_for_an_unreachable_owner() {
    let fixture = Fixture::start().await;
    fixture.wait_for_stream_to(&fixture.replicas[0]).await;
    fixture.replicas[0].close().await;
    fixture.wait_for_stream_to(&fixture.server).await;
    let restarted = fixture.replace_first_replica().await;
    serve_assignments(&restarted, fixture.assignment.subscribe());
    fixture.wait_for_stream_to(&restarted).await;
}

#[tokio::test]
async fn open_streams_outlast_the_doubt_about_their_owner() {
    let fixture = Fixture::start().await;
    let mut stream = fixture.wait_for_stream_to(&fixture.replicas[0]).await;
    fixture.is_first_replica_failing.store(true, Ordering::Relaxed);
    fixture.wait_for_stream_to(&fixture.server).await;
    ping(&mut stream).await.unwrap();

    fixture.is_first_replica_failing.store(false, Ordering::Relaxed);
    fixture.wait_for_stream_to(&fixture.replicas[0]).await;
    ping(&mut stream).await.unwrap();
}

#[tokio::test]
async fn a_client_stays_with_a_server_that_has_no_replicas() {
    let server = bind(links::testing::options()).await;
    server.serve(links::http::ALPN, links::http::server(Router::new()));
    let client = links::testing::endpoint().await.client(server.ticket());
    Follower::start(client.clone(), "cluster".to_owned(), None).await;
    assert_eq!(open_echo(&client).await.unwrap().peer(), server.id());
}

mod long {
    use super::*;

    #[tokio::test]
    async fn the_servers_ticket_stands_in_for_an_owner_that_admits_only_the_follower() {
        let fixture = Fixture::with_owner_limits(Limits { connections: 1, ..Limits::default() }).await;
        with_timeout(async {
            while fixture.replicas[0].usage().streams == 0 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await;
        fixture.wait_for_stream_to(&fixture.server).await;
    }
}

#[tokio::test]
async fn a_request_for_the_owner_uses_the_connection_of_the_pipes() {
    let Fixture { relay, replicas, assignment, .. } = &Fixture::start().await;
    let server = bind(relay_only(relay.url())).await;
    serve_assignments(&server, assignment.subscribe());
    server.serve(links::dumbpipe::ALPN, echo);
    let client = bind(relay_only(relay.url())).await.client(server.ticket());
    let mut pipe = client.open(links::dumbpipe::ALPN).await.unwrap();

    Follower::start(client.clone(), "cluster".to_owned(), None).await;
    assert_eq!(server.usage().connections, 1);
    assert_eq!(open_echo(&client).await.unwrap().peer(), replicas[0].id());
    ping(&mut pipe).await.unwrap();
}
