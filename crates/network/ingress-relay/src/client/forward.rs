//! Forwards the streams, requests and subscriptions of one registration to the local server.

use super::connect::Socket;
use crate::frame::{self, Close, Frame, KEEPALIVE_PATH, MAX_FRAME_BYTES};
use crate::session::{Channel, Session, Side};
use crate::stream::{self, Progress};
use crate::{headers, websocket};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, Uri, header};
use http_body_util::Full;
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

/// Serves until the connection to the relay ends, and returns the reason. Calls in flight end with it.
pub(super) async fn serve(socket: Socket, target: SocketAddr) -> Close {
    let (session, outbox) = Session::new(Side::Subscriber);
    let mut calls = JoinSet::new();
    let handle = |frame| {
        while calls.try_join_next().is_some() {}
        let is_full = calls.len() >= MAX_CALLS;
        match frame {
            Frame::Request(request) if request.path == KEEPALIVE_PATH => {
                session.send_control(&json_response(request.request_id, StatusCode::OK, json!({"ok": true})));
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
            Frame::Request(request) => {
                calls.spawn(answer_request(session.clone(), request, target));
            }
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

async fn answer_request(session: Arc<Session>, request: frame::Request, target: SocketAddr) {
    let id = request.request_id.clone();
    let result = timeout(TARGET_TIMEOUT, call_target(request, target)).await;
    let text = match result.unwrap_or_else(|elapsed| Err(elapsed.into())).map(|frame| frame.encode()) {
        Ok(text) if text.len() <= MAX_FRAME_BYTES => text,
        Ok(_) => error_response(id, "the response is too large for this relay").encode(),
        Err(error) => error_response(id, &error.to_string()).encode(),
    };
    session.send_encoded(text).await;
}

async fn call_target(request: frame::Request, target: SocketAddr) -> Result<Frame, BoxError> {
    let body = match (request.raw_body, request.body) {
        (Some(text), _) => Bytes::from(text),
        (None, Value::Null) => Bytes::new(),
        (None, json) => json.to_string().into(),
    };
    let uri = request_target(&request.path, &request.params)?;
    let mut call = http::Request::builder().method(request.method.as_str()).uri(uri).body(Full::new(body))?;
    *call.headers_mut() = headers::from_frame(&request.headers);
    call.headers_mut().entry(header::HOST).or_insert(HeaderValue::try_from(target.to_string())?);
    // A compressed body would not be text.
    call.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));

    let connection = connect_target(target).await?;
    let (mut head, body) = http1::fetch(connection, call, MAX_FRAME_BYTES).await?.into_parts();
    let body = String::from_utf8(body.into()).map_err(|_| "this relay cannot carry a binary response")?;
    headers::remove_hop_by_hop(&mut head.headers);
    let content_type = head.headers.remove(header::CONTENT_TYPE);
    Ok(Frame::Response(frame::Response {
        request_id: request.request_id,
        status: head.status.as_u16(),
        body: body.into(),
        raw_body: None,
        content_type: content_type.and_then(|value| Some(value.to_str().ok()?.to_owned())).unwrap_or_default(),
        headers: headers::to_frame(&head.headers),
    }))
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
