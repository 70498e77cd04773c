//! The two wire formats of the AT Protocol's event streams.
//!
//! Only the URI and CID of each record are decoded. A stream is not trusted, so the recipient fetches the record from
//! its author's PDS.

use crate::{ErrorKind, Result, unavailable};
use atproto::data::Ipld;
use atproto::event_stream::{Frame, Subscription};
use atproto::xrpc::{self, Call};
use atproto::{HttpClient, Url};
use market_protocol::{RecordUri, StrongRef};
use serde_json::{Value, json};
use std::fmt;

/// An event stream. Its URL may use `http`, `https`, `ws` or `wss`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// `com.atproto.sync.subscribeRepos` of an AT Protocol relay or a PDS: all changes, in CBOR.
    Firehose(Url),
    /// A Jetstream server: the changes to selected record types, in JSON.
    Jetstream(Url),
}

pub(super) enum Event {
    Records {
        cursor: u64,
        created: Vec<StrongRef>,
        /// The records that were created, updated or deleted.
        changed: Vec<RecordUri>,
    },
    /// The requested cursor is ahead of the stream, for example because the server was reset.
    UnknownCursor,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Firehose(url) => write!(f, "{url}"),
            Self::Jetstream(url) => write!(f, "{url} (Jetstream)"),
        }
    }
}

impl Source {
    /// Subscribes to the events after `cursor`, or to new events if there is none.
    pub(super) async fn connect(
        &self,
        http: &HttpClient,
        collections: &[&str],
        cursor: Option<u64>,
    ) -> Result<Subscription> {
        let result = match self {
            Self::Firehose(url) => {
                let mut call = Call::query("com.atproto.sync.subscribeRepos");
                if let Some(cursor) = cursor {
                    call = call.param("cursor", cursor);
                }
                Subscription::open(&xrpc::Client::new(http.clone(), http_url(url)), &call).await
            }
            Self::Jetstream(url) => {
                let mut url = http_url(url);
                if url.path() == "/" {
                    url.set_path("/subscribe");
                }
                url.query_pairs_mut()
                    .extend_pairs(collections.iter().map(|collection| ("wantedCollections", collection)))
                    .extend_pairs(cursor.map(|cursor| ("cursor", cursor.to_string())));
                Subscription::open_url(http, url).await
            }
        };
        result.map_err(unavailable)
    }

    /// Returns the next event. Cancel safe.
    pub(super) async fn next(&self, subscription: &mut Subscription) -> Result<Event> {
        let closed = || ErrorKind::Unavailable.error("the server closed the stream");
        loop {
            let bytes = subscription.next_message().await.map_err(unavailable)?.ok_or_else(closed)?;
            // A malformed event is skipped, because reconnecting would only receive it again.
            let event = match self {
                Self::Jetstream(_) => serde_json::from_slice(&bytes).ok().and_then(|event| jetstream_event(&event)),
                Self::Firehose(_) => match Frame::decode(&bytes) {
                    Ok(Frame::Message { body, .. }) => firehose_event(body),
                    Ok(Frame::Error { error, .. }) if error == "FutureCursor" => Some(Event::UnknownCursor),
                    Ok(Frame::Error { error, message }) => {
                        return Err(ErrorKind::Unavailable.error(format!("{error}: {message}")));
                    }
                    Err(_) => None,
                },
            };
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }
}

/// Converts `ws` to `http`, and `wss` to `https`.
fn http_url(url: &Url) -> Url {
    let converted = url.as_str().strip_prefix("ws").and_then(|rest| format!("http{rest}").parse().ok());
    converted.unwrap_or_else(|| url.clone())
}

fn firehose_event(mut body: Ipld) -> Option<Event> {
    if let Ipld::Map(fields) = &mut body {
        // The records' contents are large and unused.
        fields.remove("blocks");
    }
    let body = atproto::data::to_json(&body);
    let operations = body["ops"].as_array().into_iter().flatten();
    let changed = operations.clone().filter_map(|operation| record_uri(&body["repo"], operation["path"].as_str()?));
    let creates = operations.filter(|operation| operation["action"] == "create");
    let created =
        creates.filter_map(|create| reference(&body["repo"], create["path"].as_str()?, &create["cid"]["$link"]));
    Some(Event::Records { cursor: body["seq"].as_u64()?, created: created.collect(), changed: changed.collect() })
}

fn jetstream_event(event: &Value) -> Option<Event> {
    let commit = &event["commit"];
    let mut created = Vec::new();
    let mut changed = Vec::new();
    if let (Some(collection), Some(rkey)) = (commit["collection"].as_str(), commit["rkey"].as_str()) {
        let path = format!("{collection}/{rkey}");
        changed.extend(record_uri(&event["did"], &path));
        if commit["operation"] == "create" {
            created.extend(reference(&event["did"], &path, &commit["cid"]));
        }
    }
    Some(Event::Records { cursor: event["time_us"].as_u64()?, created, changed })
}

fn record_uri(author: &Value, path: &str) -> Option<RecordUri> {
    format!("at://{}/{path}", author.as_str()?).try_into().ok()
}

fn reference(author: &Value, path: &str, cid: &Value) -> Option<StrongRef> {
    serde_json::from_value(json!({"uri": format!("at://{}/{path}", author.as_str()?), "cid": cid})).ok()
}
