//! Proxies HTTP/1 request by request, so that a client's connection survives a change of the backend.
//!
//! This runs in the supervisor, the wrapper process in front of a deployed program. It answers the daemon's health
//! probes itself and forwards all other requests.

use super::proxy::Proxy;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE};
use hyper::{Method, Request, StatusCode, Version, client, upgrade};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use transport::http_server::Config;
use transport::proxy::copy_upgraded_with_resets;
use transport::tcp::{ResetSwitch, ResettingSocket};

/// Closes a connection that sends no request header for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long an idle connection stays open after SIGTERM, in case a request is on its way.
const SHUTDOWN_LINGER: Duration = Duration::from_millis(250);

type Response = hyper::Response<BoxBody<Bytes, hyper::Error>>;

pub(super) async fn serve(proxy: Arc<Proxy>, client: TcpStream, mut stopping: watch::Receiver<bool>) {
    let (client, client_reset) = ResettingSocket::with_switch(client);
    let service = hyper::service::service_fn(|request| respond(proxy.clone(), request, client_reset.clone()));
    let config = Config::new().header_timeout(IDLE_TIMEOUT).large_buffers().preserve_header_case().half_close();
    let stop = async {
        let _ = stopping.wait_for(|stopping| *stopping).await;
        tokio::time::sleep(SHUTDOWN_LINGER).await;
    };
    let _ = config.serve_http1(client, service).with_graceful_shutdown(stop).await;
}

async fn respond(
    proxy: Arc<Proxy>,
    request: Request<Incoming>,
    client_reset: ResetSwitch,
) -> Result<Response, Infallible> {
    if request.method() == Method::POST && request.uri().path() == idunn_runtime::PROBE_PATH {
        return Ok(respond_to_probe(&proxy, request.into_body()).await);
    }
    let version = request.version();
    let mut response = forward(&proxy, request).await.unwrap_or_else(|error| {
        eprintln!("idunn: cannot proxy a request: {}", runtime::error_chain(&error));
        build_response(StatusCode::BAD_GATEWAY, "text/plain", "the service sent no valid response\n")
    });
    client_reset.enable_for(version, &response);
    if !proxy.keeps_alive() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

async fn respond_to_probe(proxy: &Proxy, body: Incoming) -> Response {
    let request = Limited::new(body, idunn_runtime::MAX_REQUEST_BYTES).collect().await;
    match request.and_then(|request| Ok(proxy.service.answer(&request.to_bytes())?)) {
        Ok(response) => build_response(StatusCode::OK, idunn_runtime::CONTENT_TYPE, response),
        Err(error) => build_response(StatusCode::BAD_REQUEST, "text/plain", format!("{error}\n")),
    }
}

async fn forward(proxy: &Proxy, mut request: Request<Incoming>) -> hyper::Result<Response> {
    // Open a new connection for each request. The program could close a reused one just as a request is sent on it.
    let Some((stream, backend)) = proxy.connect().await else {
        return Ok(build_response(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "the service is not ready\n"));
    };
    let (stream, backend_reset) = ResettingSocket::with_switch(stream);
    let mut sender =
        transport::http1::handshake_with(client::conn::http1::Builder::new().preserve_header_case(true), stream)
            .await?;
    if !request.headers().contains_key(UPGRADE) {
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let client = upgrade::on(&mut request);
    let method = request.method().clone();
    let mut response = sender.send_request(request).await.inspect_err(|error| {
        // A client that aborts its upload says nothing about the program.
        if !error.is_user() {
            proxy.recorder.record_response(&method, true);
        }
    })?;
    let is_server_error = super::health::is_server_error(response.status().as_u16());
    proxy.is_failing.store(is_server_error, Ordering::Relaxed);
    proxy.recorder.record_response(&method, is_server_error);
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        backend_reset.enable();
        runtime::spawn(copy_upgraded_with_resets(client, upgrade::on(&mut response), Duration::MAX));
    } else {
        response.headers_mut().remove(CONNECTION);
        response.headers_mut().remove("keep-alive");
    }
    // The request is in flight until its body is dropped. Event streams and tunnels never end, so a drain ignores them.
    let is_event_stream =
        response.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"));
    let in_flight = (!is_event_stream).then_some(backend);
    // The body owns this closure, so `in_flight` lives as long as the body does.
    let keep_in_flight = move |error| {
        let _in_flight = &in_flight;
        error
    };
    Ok(response.map(|body| body.map_err(keep_in_flight).boxed()))
}

fn build_response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()).map_err(|never| match never {}).boxed());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
