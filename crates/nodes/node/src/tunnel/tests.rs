//! Tests of the tunnel's routes, frames and CONNECT handler.
//!
//! The tunnel is a connection that the node opens, over which the API server sends log, exec and proxy requests.

use super::frames::{exit_status, parse_terminal_size};
use super::route::{Route, Target, parse_options, parse_route, query_parameter};
use super::service::handle_connect;
use crate::kubelet::Endpoint;
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http2 as client;
use hyper::server::conn::http2 as server;
use hyper_util::rt::{TokioExecutor, TokioIo};
use node_api::tunnel::{ExecOptions, FRAMES_HEADER, LogOptions};
use std::io::ErrorKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use transport::tcp::{Acceptor, FramedStream};

#[test]
fn paths_are_parsed_into_routes() {
    let target = |container: &str| Target {
        namespace: "d".into(),
        pod: "p".into(),
        uid: "u".into(),
        container: container.into(),
    };
    for (path, expected) in [
        ("/healthz", Some(Route::Health)),
        ("/kubelet/healthz", Some(Route::Health)),
        ("/kubelet/metrics/cadvisor", Some(Route::Kubelet(Endpoint::Cadvisor))),
        ("/kubelet/stats/summary/", Some(Route::Kubelet(Endpoint::Summary))),
        ("/kubelet/logs/d/p/u/c", None),
        (node_api::tunnel::HANDOVER_PATH, Some(Route::Handover)),
        ("/kubelet/handover", None),
        ("/logs/d/p/u/c%20d", Some(Route::Logs(target("c d")))),
        ("/exec/d/p/u/c", Some(Route::Exec(target("c")))),
        ("/attach/d/p/u/c", Some(Route::Attach(target("c")))),
        ("/portforward/d/p/u", Some(Route::PortForward(target("")))),
        ("/logs/d/p/u", None),
        ("/logs/d/p/u/c/x", None),
        ("/logs/d/p/u/%zz", None),
        ("/", None),
    ] {
        assert_eq!(parse_route(path), expected, "{path}");
    }
}

#[test]
fn options_are_parsed_from_json_in_the_query() {
    let query = "options=%7B%22follow%22%3Atrue%2C%22tailLines%22%3A3%7D&port=80";
    let parsed: LogOptions = parse_options(Some(query)).unwrap();
    assert!(parsed.follow && parsed.tail_lines == Some(3));
    assert_eq!(query_parameter(Some(query), "port").as_deref(), Some("80"));
    assert_eq!(parse_options::<ExecOptions>(None).unwrap(), ExecOptions::default());
    assert!(parse_options::<ExecOptions>(Some("options=%7B")).unwrap_err().starts_with("bad options"));
}

#[test]
fn exit_codes_convert_to_statuses() {
    assert_eq!(exit_status(0)["status"], "Success");
    assert_eq!(exit_status(3)["reason"], "NonZeroExitCode");
    assert_eq!(exit_status(3)["details"]["causes"][0]["message"], "3");
}

#[test]
fn resize_messages_are_parsed() {
    assert_eq!(parse_terminal_size(br#"{"Width":80,"Height":24}"#), Some((80, 24)));
    assert_eq!(parse_terminal_size(br#"{"Width":80}"#), None);
    assert_eq!(parse_terminal_size(br#"{"Width":800000,"Height":24}"#), None);
}

/// Returns the server's end of a tunnel that handles `CONNECT`.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn open_tunnel() -> client::SendRequest<Empty<Bytes>> {
    let (client_io, server_io) = tokio::io::duplex(1 << 16);
    let service = hyper::service::service_fn(|request| async {
        Ok::<_, std::convert::Infallible>(handle_connect(request).await.unwrap_or_else(|error| error))
    });
    tokio::spawn(server::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(server_io), service));
    let (sender, connection) = client::handshake(TokioExecutor::new(), TokioIo::new(client_io)).await.unwrap();
    tokio::spawn(connection);
    sender
}

#[tokio::test]
async fn connect_with_frames_tells_a_reset_from_a_normal_end() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut sender = open_tunnel().await;
    let mut connect = async || {
        let request = Request::connect(listener.local_addr().unwrap().to_string()).header(FRAMES_HEADER, "1");
        let response = sender.send_request(request.body(Empty::new()).unwrap()).await.unwrap();
        assert!(response.headers().contains_key(FRAMES_HEADER));
        let tunnel = FramedStream::new(TokioIo::new(hyper::upgrade::on(response).await.unwrap()));
        (tunnel, Acceptor::new(&listener, "the test server").accept().await.0)
    };

    let (mut tunnel, mut backend) = connect().await;
    backend.write_u8(1).await.unwrap();
    drop(backend);
    assert_eq!(tunnel.read_to_end(&mut Vec::new()).await.unwrap(), 1);

    let (mut tunnel, mut backend) = connect().await;
    tunnel.write_u8(1).await.unwrap();
    tunnel.shutdown().await.unwrap();
    assert_eq!(backend.read_to_end(&mut Vec::new()).await.unwrap(), 1);
    backend.set_zero_linger().unwrap();
    drop(backend);
    assert_eq!(tunnel.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);

    let (tunnel, mut backend) = connect().await;
    drop(tunnel);
    assert_eq!(backend.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn connect_proxies_both_directions_until_eof() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut sender = open_tunnel().await;
    let connect_request = |address: &str| Request::connect(address).body(Empty::<Bytes>::new()).unwrap();
    let response = sender.send_request(connect_request(&address.to_string())).await.unwrap();
    assert_eq!(response.status(), 200);
    let mut tunnel = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    let (mut backend, _) = Acceptor::new(&listener, "the test server").accept().await;
    tunnel.write_all(b"question").await.unwrap();
    tunnel.shutdown().await.unwrap();
    let mut received = String::new();
    backend.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "question");
    backend.write_all(b"answer").await.unwrap();
    drop(backend);
    received.clear();
    tunnel.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "answer");

    drop(listener);
    for (address, status, message) in [
        (address.to_string(), 503, format!("dial tcp {address}: connect: connection refused")),
        ("example.com:80".to_owned(), 400, "the target is not an address with a port".to_owned()),
    ] {
        let refused = sender.send_request(connect_request(&address)).await.unwrap();
        assert_eq!(refused.status(), status);
        let body = refused.into_body().collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&body).contains(&message), "{body:?}");
    }
}
