//! Forwarding between replicas that respond, freeze and hand over their cluster. The clock is paused.

use super::stream::FORMER_OWNER_TIMEOUT;
use super::testing::Replicas;
use super::*;
use crate::http_server::Config;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response};
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Starts the replica `live`, which describes each request, and the replica `frozen`, which never reads.
fn start() -> (Replicas, TaskSet) {
    let (replicas, tasks) = (Replicas::default(), TaskSet::new(Shutdown::new()));
    let live: Handler = Box::new(|stream, client| {
        let describe = move |mut request: Request<Incoming>| async move {
            Forwarded::receive(&mut request);
            let (head, body) = request.into_parts();
            let (note, body) = (head.extensions.get::<Forwarded>().unwrap().note(), body.collect().await?.to_bytes());
            let text = format!("{client} {note} {} {}", head.uri, body.escape_ascii());
            hyper::Result::Ok(Response::new(Full::<Bytes>::from(text)))
        };
        let connection = Config::new().serve_http2(stream, hyper::service::service_fn(describe));
        Box::pin(async move { drop(connection.await) })
    });
    let frozen: Handler = Box::new(|stream, _| {
        Box::pin(async move {
            let _open = stream;
            std::future::pending().await
        })
    });
    replicas.replica("live").serve("http", &tasks, live);
    replicas.replica("frozen").serve("http", &tasks, frozen);
    (replicas, tasks)
}

async fn send(replicas: &Replicas, method: &str, body: &'static str) -> Result<String, Error> {
    let request = Request::builder().method(method).uri("/path?query").header("host", "a.test");
    let request = request.header("socialweb-forwarded", "1 forged").body(Full::<Bytes>::from(body)).unwrap();
    let upstreams = Upstreams::new(replicas.replica("front"), "http", CLIENT);
    let body = match upstreams.forward("cluster", "note", request).await? {
        Outcome::Local(request) => [&b"local "[..], &request.collect().await.unwrap().to_bytes()].concat(),
        Outcome::Response(response) => response.collect().await.unwrap().to_bytes().into(),
    };
    Ok(String::from_utf8(body).unwrap())
}

/// Sends a request, and moves the cluster a second later.
async fn send_during_move(from: &str, to: &str, method: &str, body: &'static str) -> Result<String, Error> {
    let (replicas, _tasks) = start();
    replicas.assign("cluster", from);
    let move_later = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        replicas.assign("cluster", to);
    };
    tokio::join!(send(&replicas, method, body), move_later).0
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_the_next_owner() {
    let expected = "192.0.2.1 note http://a.test/path?query data";
    assert_eq!(send_during_move("crashed", "live", "POST", "data").await.unwrap(), expected);
    assert_eq!(send_during_move("crashed", "front", "POST", "data").await.unwrap(), "local data");
    assert!(matches!(send_during_move("crashed", "crashed", "GET", "").await, Err(Error::Unreachable)));
}

#[tokio::test(start_paused = true)]
async fn only_a_safe_request_is_repeated_after_its_owner_has_frozen() {
    assert!(send_during_move("frozen", "live", "GET", "").await.unwrap().contains("/path"));
    assert!(matches!(send_during_move("frozen", "live", "POST", "").await, Err(Error::Interrupted)));
}

#[tokio::test(start_paused = true)]
async fn a_stream_to_a_former_owner_fails_when_it_is_silent() {
    let (replicas, tasks) = start();
    let owner = replicas.replica("live");
    let greet: Handler = Box::new(move |mut stream, _| {
        let owner = owner.clone();
        Box::pin(async move {
            let (cluster, note) = accept(&*owner, &mut stream).await.unwrap();
            stream.write_all(format!("{cluster} {note}").as_bytes()).await.unwrap();
            std::future::pending().await
        })
    });
    replicas.replica("live").serve("bytes", &tasks, greet);
    replicas.assign("cluster", "live");
    let front = replicas.replica("front");
    let mut stream = open(&*front, "bytes", "cluster", "note", CLIENT).await.unwrap().unwrap();
    let mut received = Vec::new();
    assert!(tokio::time::timeout(FORMER_OWNER_TIMEOUT * 10, stream.read_to_end(&mut received)).await.is_err());
    assert_eq!(received, b"cluster note");

    replicas.assign("cluster", "front");
    assert_eq!(stream.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert!(open(&*front, "bytes", "cluster", "note", CLIENT).await.unwrap().is_none());
}
