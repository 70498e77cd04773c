//! Calls `Check` of the gRPC health checking protocol, over HTTP/2 without TLS.
//!
//! The request and the response each have one protobuf field, so no gRPC library is needed.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::{TokioExecutor, TokioIo};
use runtime::BoxError;
use tokio::net::TcpStream;

const MAX_RESPONSE_BYTES: usize = 4096;
/// A gRPC message starts with a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;
/// The protobuf tag of the string `HealthCheckRequest.service`.
const SERVICE_TAG: u8 = 0x0a;
/// The protobuf tag of the enum `HealthCheckResponse.status`.
const STATUS_TAG: u8 = 0x08;

/// Succeeds if the server at `address` reports `service` as `SERVING`. An empty name stands for the whole server.
pub(super) async fn check(address: &str, service: &str) -> Result<(), BoxError> {
    let stream =
        TcpStream::connect(address).await.map_err(|error| format!("failed to connect service {address:?}: {error}"))?;
    stream.set_nodelay(true)?;
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    // The task ends when `sender` and the response are dropped.
    runtime::spawn(connection);
    let request = http::Request::post(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", super::USER_AGENT)
        .body(Full::new(encode_request(service)?))?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?;
    // A response without a message carries its status in the headers.
    let trailers = body.trailers().unwrap_or(&head.headers);
    let trailer = |name| trailers.get(name).and_then(|value| value.to_str().ok());
    let code = trailer("grpc-status").ok_or_else(|| format!("the response is not gRPC (HTTP {})", head.status))?;
    if code != "0" {
        let description = trailer("grpc-message").unwrap_or_default();
        return Err(format!("health rpc probe failed: code = {code} desc = {description}").into());
    }
    let status = match body.to_bytes().get(PREFIX_BYTES..) {
        Some([STATUS_TAG, 1, ..]) => return Ok(()),
        Some([STATUS_TAG, 2, ..]) => "NOT_SERVING",
        Some([STATUS_TAG, 3, ..]) => "SERVICE_UNKNOWN",
        _ => "UNKNOWN",
    };
    Err(format!("service unhealthy (responded with {status:?})").into())
}

fn encode_request(service: &str) -> Result<Bytes, BoxError> {
    let mut message = vec![SERVICE_TAG];
    // The string's length is a varint: seven bits per byte, with the high bit set on all but the last.
    let mut length = service.len();
    while length >= 0x80 {
        message.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    message.push(length.to_le_bytes()[0]);
    message.extend_from_slice(service.as_bytes());
    Ok([&[0][..], &u32::try_from(message.len())?.to_be_bytes(), &message].concat().into())
}

#[cfg(test)]
mod tests {
    use super::super::{Target, probe_network};
    use super::*;
    use http::{HeaderMap, Request, Response};
    use http_body_util::combinators::BoxBody;
    use hyper::body::Incoming;
    use std::convert::Infallible;

    /// A health server that is serving as a whole, and whose service `db` is not.
    async fn respond(request: Request<Incoming>) -> http::Result<Response<BoxBody<Bytes, Infallible>>> {
        assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
        let message = match &request.collect().await.unwrap().to_bytes()[..] {
            b"\0\0\0\0\x02\x0a\0" => b"\0\0\0\0\x02\x08\x01",
            b"\0\0\0\0\x04\x0a\x02db" => b"\0\0\0\0\x02\x08\x02",
            _ => return Response::builder().header("grpc-status", 5).body(BoxBody::default()),
        };
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
        Ok(Response::new(Full::from(&message[..]).with_trailers(async { Some(Ok(trailers)) }).boxed()))
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    async fn grpc_probes_report_the_serving_status() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            loop {
                let (stream, _) = transport::tcp::Acceptor::new(&listener, "the test server").accept().await;
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), hyper::service::service_fn(respond)));
            }
        });
        let probe = async |service: Option<&str>| {
            let probe = test_support::from_value(serde_json::json!({"grpc": {"port": port, "service": service}}));
            let target = Target { container_id: "", pod_ip: "127.0.0.1", ports: None };
            tokio::time::timeout(test_support::WAIT_TIMEOUT, probe_network(&probe.unwrap(), &target)).await.unwrap()
        };
        assert_eq!(probe(None).await, Ok(()));
        assert_eq!(probe(Some("db")).await.unwrap_err(), "service unhealthy (responded with \"NOT_SERVING\")");
        assert!(probe(Some("other")).await.unwrap_err().contains("code = 5"));
    }
}
