//! Forwards requests and WebSockets to a subscriber that does not support streams.

use super::respond::{self, Failure, Request, Response};
use super::subscribers::Call;
use crate::frame::{self, Close, Frame, MAX_FRAME_BYTES};
use crate::session::Incoming;
use crate::{headers, websocket};
use http::{HeaderValue, Method, StatusCode, header};
use serde_json::Value;
use std::time::Duration;

/// A frame carries a JSON body twice, parsed and as text, and escaping enlarges the text.
const MAX_BODY_BYTES: usize = 2 << 20;

/// Sends a request in one frame, and waits for the response frame.
pub(super) async fn call(call: Call, request: Request, timeout: Duration) -> Result<Response, Failure> {
    let params = respond::query_parameters(&request);
    let (head, body) = request.into_parts();
    let text = String::from_utf8(respond::read_body(body, MAX_BODY_BYTES).await?.into()).map_err(|_| {
        let message = "this subscriber accepts only UTF-8 request bodies";
        Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType", message)
    })?;
    let channel = call.open_channel(0)?;
    let frame = Frame::Request(frame::Request {
        request_id: channel.id(),
        method: head.method.to_string(),
        path: head.uri.path().to_owned(),
        params,
        body: serde_json::from_str(&text).unwrap_or_default(),
        raw_body: (!matches!(head.method, Method::GET | Method::HEAD)).then_some(text),
        headers: headers::to_frame(&head.headers),
        frame_bytes: 0,
    })
    .encode();
    if frame.len() > MAX_FRAME_BYTES {
        return Err(Failure::too_large(format!("the request is larger than {MAX_FRAME_BYTES} bytes as JSON")));
    }
    let exchange = async {
        call.session.send_encoded(frame).await;
        channel.receive().await
    };
    match tokio::time::timeout(timeout, exchange).await {
        Ok(Incoming::Response(response)) => to_response(*response),
        Ok(_) => Err(Failure::relay("the subscriber has disconnected")),
        Err(_) => Err(Failure::timeout(timeout)),
    }
}

fn to_response(frame: frame::Response) -> Result<Response, Failure> {
    let status = StatusCode::from_u16(if frame.status == 0 { 200 } else { frame.status }).ok();
    let status = status.filter(|status| !status.is_informational());
    let body = match frame.body {
        Value::Null => frame.raw_body.unwrap_or_default(),
        Value::String(text) => text,
        json => json.to_string(),
    };
    let mut response = respond::bytes(status.ok_or_else(|| Failure::relay("the response's status is invalid"))?, body);
    let headers = response.headers_mut();
    *headers = headers::from_frame(&frame.headers);
    if let Some(content_type) = HeaderValue::try_from(frame.content_type).ok().filter(|value| !value.is_empty()) {
        headers.insert(header::CONTENT_TYPE, content_type);
    }
    headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
    Ok(response)
}

/// Accepts a visitor's WebSocket, and passes its messages over a subscription.
pub(super) fn subscribe(call: Call, request: Request, websocket_key: &HeaderValue) -> Result<Response, Failure> {
    let nsid = request.uri().path().strip_prefix("/xrpc/");
    let nsid = nsid.ok_or_else(|| Failure::not_found("this subscriber accepts WebSockets only under /xrpc/"))?;
    let channel = call.open_channel(websocket::QUEUE_BYTES)?;
    let frame = Frame::Subscribe(frame::Subscribe {
        subscription_id: channel.id(),
        nsid: nsid.to_owned(),
        params: respond::query_parameters(&request),
        headers: headers::to_frame(request.headers()),
    });
    Ok(respond::accept_websocket(request, websocket_key, websocket::socket_config(), move |socket| async move {
        channel.send(&frame).await;
        websocket::pump(channel, socket).await;
        drop(call);
    }))
}

/// Answers a request for a subdomain without a subscriber. An XRPC subscription gets a close code instead of a status.
pub(super) fn no_subscriber(request: Request, websocket_key: Option<HeaderValue>) -> Result<Response, Failure> {
    const MESSAGE: &str = "no subscriber is connected for this address";
    let key = websocket_key.filter(|_| request.uri().path().starts_with("/xrpc/"));
    let key = key.ok_or_else(|| Failure::not_found(MESSAGE))?;
    Ok(respond::accept_websocket(request, &key, websocket::socket_config(), |socket| async {
        websocket::close(socket, &Close::new(Close::PEER_GONE, MESSAGE)).await;
    }))
}
