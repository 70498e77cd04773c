//! Forwards the streams, requests and subscriptions of one registration to the local server.

use super::budget::{Budget, Exhausted, Reservation};
use super::connect::Socket;
use crate::frame::{self, Close, Frame, KEEPALIVE_PATH, MAX_FRAME_BYTES, MAX_REQUEST_FRAME_BYTES};
use crate::session::{Channel, Session, Side};
use crate::stream::{self, Progress};
use crate::{headers, websocket};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use runtime::BoxError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use transport::tcp::ResettingSocket;
use transport::{http1, proxy};

/// The limit on concurrent calls to the local server. It applies if the relay's own limit is higher.
const MAX_CALLS: usize = 1024;
/// The time limit for connecting to the local server, and for a whole request of the base protocol.
const TARGET_TIMEOUT: Duration = Duration::from_secs(30);
/// The relay sends a keepalive request every 5 seconds, so a longer silence means that the connection is lost.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_TOO_LARGE: &str = "the response is too large for this relay";

/// Serves until the connection to the relay ends, and returns the reason. Calls in flight end with it.
pub(super) async fn serve(socket: Socket, target: SocketAddr) -> Close {
    let (session, outbox) = Session::new(Side::Subscriber);
    let mut calls = JoinSet::new();
    let budget = Budget::new();
    let handle = |frame| {
        while calls.try_join_next().is_some() {}
        let is_full = calls.len() >= MAX_CALLS;
        match frame {
            Frame::Request(request) if request.path == KEEPALIVE_PATH => {
                session.send_control(&json_response(request.request_id, StatusCode::OK, json!({"ok": true})));
            }
            Frame::Request(request) if request.frame_bytes > MAX_REQUEST_FRAME_BYTES => {
                let message = format!("the request is larger than {MAX_REQUEST_FRAME_BYTES} bytes as JSON");
                let body = json!({"error": "PayloadTooLarge", "message": message});
                session.send_control(&json_response(request.request_id, StatusCode::PAYLOAD_TOO_LARGE, body));
            }
            Frame::Request(request) if is_full => {
                session.send_control(&error_response(request.request_id, "too many requests are in flight"));
            }
            Frame::StreamOpen { subscription_id } | Frame::Subscribe(frame::Subscribe { subscription_id, .. })
                if is_full =>
            {
                let close = Close::new(Close::TRY_AGAIN_LATER, "too many requests are in flight");
                session.send_control(&Frame::SubscriptionClose { subscription_id, close });
            }
            Frame::Request(request) => match budget.reserve(request.frame_bytes) {
                Ok(reservation) => {
                    calls.spawn(answer_request(session.clone(), request, target, reservation));
                }
                Err(Exhausted) => session.send_control(&overloaded_response(request.request_id)),
            },
            Frame::StreamOpen { subscription_id } => {
                if let Some(channel) = session.open(subscription_id, stream::WINDOW_BYTES) {
                    calls.spawn(forward_stream(channel, target));
                }
            }
            Frame::Subscribe(subscribe) => {
                if let Some(channel) = session.open(subscribe.subscription_id.clone(), websocket::QUEUE_BYTES) {
                    calls.spawn(forward_subscription(channel, subscribe, target));
                }
            }
            _ => {}
        }
    };
    session.run(socket, outbox, SILENCE_TIMEOUT, std::future::pending(), handle).await
}

async fn connect_target(target: SocketAddr) -> Result<TcpStream, String> {
    let stream = timeout(TARGET_TIMEOUT, TcpStream::connect(target)).await;
    let stream = stream.unwrap_or_else(|elapsed| Err(elapsed.into())).and_then(|stream| {
        stream.set_nodelay(true)?;
        Ok(stream)
    });
    // Visitors see this message, so it omits the address.
    stream.map_err(|error| format!("cannot connect to the published port: {error}"))
}

async fn forward_stream(channel: Channel, target: SocketAddr) {
    match connect_target(target).await {
        Ok(connection) => stream::pump(channel, Box::new(ResettingSocket::new(connection)), &Progress::new()).await,
        Err(reason) => channel.close(Close::new(Close::INTERNAL_ERROR, &reason)).await,
    }
}

async fn forward_subscription(channel: Channel, subscribe: frame::Subscribe, target: SocketAddr) {
    let opened = timeout(TARGET_TIMEOUT, open_websocket(subscribe, target)).await;
    match opened.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(socket) => {
            channel.send(&Frame::SubscriptionOpen { subscription_id: channel.id() }).await;
            websocket::pump(channel, socket).await;
        }
        Err(error) => channel.close(Close::new(Close::INTERNAL_ERROR, &error.to_string())).await,
    }
}

async fn open_websocket(
    subscribe: frame::Subscribe,
    target: SocketAddr,
) -> Result<WebSocketStream<TcpStream>, BoxError> {
    let path = request_target(&format!("/xrpc/{}", subscribe.nsid), &subscribe.params)?;
    let mut request = format!("ws://{target}{path}").into_client_request()?;
    let mut forwarded = headers::from_frame(&subscribe.headers);
    // The relay has completed its own handshake with the visitor, so the target cannot negotiate anything.
    proxy::remove_if(&mut forwarded, |name| name.starts_with("sec-websocket-"));
    request.headers_mut().extend(forwarded);
    let connection = connect_target(target).await?;
    Ok(tokio_tungstenite::client_async_with_config(request, connection, Some(websocket::socket_config())).await?.0)
}

async fn answer_request(
    session: Arc<Session>,
    request: frame::Request,
    target: SocketAddr,
    mut reservation: Reservation,
) {
    let id = request.request_id.clone();
    let result = timeout(TARGET_TIMEOUT, call_target(request, target, &mut reservation)).await;
    let response = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let text = match response.and_then(|response| encode_response(response, &mut reservation)) {
        Ok(text) => text,
        Err(error) if error.is::<Exhausted>() => overloaded_response(id).encode(),
        Err(error) => error_response(id, &error.to_string()).encode(),
    };
    session.send_encoded(text).await;
}

async fn call_target(
    request: frame::Request,
    target: SocketAddr,
    reservation: &mut Reservation,
) -> Result<frame::Response, BoxError> {
    let body = Bytes::from(request.raw_body.unwrap_or_default());
    let uri = request_target(&request.path, &request.params)?;
    let mut call = http::Request::builder().method(request.method.as_str()).uri(uri).body(Full::new(body))?;
    *call.headers_mut() = headers::from_frame(&request.headers);
    call.headers_mut().entry(header::HOST).or_insert(HeaderValue::try_from(target.to_string())?);
    // A compressed body would not be text.
    call.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));

    let connection = connect_target(target).await?;
    let response = http1::exchange(connection, call, move |response| read_response(response, reservation)).await?;
    let (mut head, body) = response?.into_parts();
    let body = String::from_utf8(body).map_err(|_| "this relay cannot carry a binary response")?;
    headers::remove_hop_by_hop(&mut head.headers);
    let content_type = head.headers.remove(header::CONTENT_TYPE);
    Ok(frame::Response {
        request_id: request.request_id,
        status: head.status.as_u16(),
        body: body.into(),
        raw_body: None,
        content_type: content_type.and_then(|value| Some(value.to_str().ok()?.to_owned())).unwrap_or_default(),
        headers: headers::to_frame(&head.headers),
    })
}

async fn read_response(
    response: http::Response<Incoming>,
    reservation: &mut Reservation,
) -> Result<http::Response<Vec<u8>>, BoxError> {
    let (head, mut incoming) = response.into_parts();
    let mut body = Vec::new();
    while let Some(part) = incoming.frame().await {
        let Ok(data) = part?.into_data() else { continue };
        if body.len() + data.len() > MAX_FRAME_BYTES {
            return Err(RESPONSE_TOO_LARGE.into());
        }
        reservation.grow(data.len())?;
        body.extend_from_slice(&data);
    }
    Ok(http::Response::from_parts(head, body))
}

/// Encodes a response whose body is already reserved, and reserves the bytes that the encoding adds.
fn encode_response(response: frame::Response, reservation: &mut Reservation) -> Result<String, BoxError> {
    let body_bytes = response.body.as_str().map_or(0, str::len);
    let text = Frame::Response(response).encode();
    if text.len() > MAX_FRAME_BYTES {
        return Err(RESPONSE_TOO_LARGE.into());
    }
    reservation.grow(text.len() - body_bytes)?;
    Ok(text)
}

/// Returns the path and query of a request to the local server.
fn request_target(path: &str, params: &BTreeMap<String, String>) -> Result<Uri, BoxError> {
    if !path.starts_with('/') {
        return Err("the path must start with a slash".into());
    }
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(params).finish();
    Ok(if query.is_empty() { path.parse()? } else { format!("{path}?{query}").parse()? })
}

fn json_response(request_id: String, status: StatusCode, body: Value) -> Frame {
    let content_type = "application/json".to_owned();
    Frame::Response(frame::Response { request_id, status: status.as_u16(), body, content_type, ..Default::default() })
}

fn error_response(request_id: String, message: &str) -> Frame {
    json_response(request_id, StatusCode::BAD_GATEWAY, json!({"error": "RelayError", "message": message}))
}

fn overloaded_response(request_id: String) -> Frame {
    let body = json!({"error": "Overloaded", "message": Exhausted.to_string()});
    json_response(request_id, StatusCode::SERVICE_UNAVAILABLE, body)
}
