//! A stand-in for Jetstream, the service that converts an AT Protocol relay's event stream to JSON and filters it by
//! record type (collection).
//!
//! A real Jetstream cursor is a time. This one adds the relay's sequence number to its own start time, and starts at
//! the newest event when it is given any other time.

use anyhow::{Context, Result};
use atproto::Url;
use atproto::event_stream::{Frame, Subscription};
use atproto::xrpc::{self, Call};
use axum::Router;
use axum::extract::Query;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::routing::get;
use serde_json::json;

type Parameters = Vec<(String, String)>;

/// Starts the server on loopback, and returns its URL.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
pub(crate) async fn start(relay_url: &Url) -> Result<Url> {
    let relay = xrpc::Client::new(e2e::gateway::http_client(), relay_url.clone());
    let epoch = jiff::Timestamp::now().as_microsecond();
    let subscribe = move |Query(parameters): Query<Parameters>, upgrade: WebSocketUpgrade| async move {
        // Forwarding ends with an error when the subscriber disconnects.
        upgrade.on_upgrade(move |socket| async move { drop(forward(relay, epoch, parameters, socket).await) })
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("ws://{}", listener.local_addr()?).parse()?;
    tokio::spawn(axum::serve(listener, Router::new().route("/subscribe", get(subscribe))).into_future());
    Ok(url)
}

async fn forward(relay: xrpc::Client, epoch: i64, parameters: Parameters, mut socket: WebSocket) -> Result<()> {
    let mut call = Call::query("com.atproto.sync.subscribeRepos");
    let cursor = parameters.iter().find(|(name, _)| name == "cursor").and_then(|(_, time)| time.parse::<i64>().ok());
    if let Some(sequence) = cursor.map(|time| time - epoch).filter(|sequence| (0..1000).contains(sequence)) {
        call = call.param("cursor", sequence);
    }
    let mut subscription = Subscription::open(&relay, &call).await?;
    socket.send(Message::text("a malformed event, which the subscriber must skip")).await?;
    while let Some(Frame::Message { body, .. }) = subscription.next().await? {
        let commit = atproto::data::to_json(&body);
        let time = epoch + commit["seq"].as_i64().unwrap_or(0);
        for operation in commit["ops"].as_array().into_iter().flatten() {
            let (collection, key) =
                operation["path"].as_str().and_then(|path| path.split_once('/')).context("invalid path")?;
            // Other changes become identity events, which Jetstream sends regardless of the filter.
            let mut event = json!({"did": commit["repo"], "time_us": time, "kind": "identity"});
            if parameters.contains(&("wantedCollections".into(), collection.into())) {
                event["kind"] = json!("commit");
                event["commit"] = json!({
                    "operation": operation["action"],
                    "collection": collection,
                    "rkey": key,
                    "cid": operation["cid"]["$link"],
                });
            }
            socket.send(Message::text(event.to_string())).await?;
        }
    }
    Ok(())
}
