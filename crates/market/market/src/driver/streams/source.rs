//! The two wire formats of the AT Protocol's event streams.
//!
//! Only the URI and CID of each record are decoded. A stream is not trusted, so the recipient fetches the record from
//! its author's PDS.

use crate::network::traffic::Meter;
use crate::{ErrorKind, Network, Result, unavailable};
use atproto::Url;
use atproto::data::Ipld;
use atproto::event_stream::{Frame, Subscription};
use atproto::xrpc::Call;
use jiff::Timestamp;
use market_protocol::{RecordUri, StrongRef};
use memchr::memmem::{self, Finder};
use serde_json::{Value, json};
use std::fmt;
use std::time::{Duration, Instant};

/// Commits that mention no wanted collection are decoded only this often, for their cursor and time.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// A frame's type is within this many bytes of its start.
const MAX_HEADER_BYTES: usize = 16;
/// A larger frame of a tenant's stream is skipped, because decoding can take a hundred times its size.
const MAX_TENANT_FRAME_BYTES: usize = 256 << 10;
/// The minimum charge for a frame of a tenant's stream, so that the allowance also limits their number.
const MIN_TENANT_FRAME_CHARGE_BYTES: usize = 256;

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
        /// The time of the event, according to the stream.
        time: Option<Timestamp>,
        created: Vec<StrongRef>,
        /// The records that were created, updated or deleted.
        changed: Vec<RecordUri>,
    },
    /// The requested cursor is ahead of the stream, for example because the server was reset.
    UnknownCursor,
    /// The server has dropped the connection, because its events were not read fast enough.
    ConsumerTooSlow,
}

/// An open stream.
pub(super) struct Connection {
    pub(super) meter: Meter,
    is_firehose: bool,
    max_frame_bytes: usize,
    min_charge_bytes: usize,
    subscription: Subscription,
    collections: Vec<Finder<'static>>,
    next_sample: Instant,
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
        network: &Network,
        collections: &[&str],
        cursor: Option<u64>,
    ) -> Result<Connection> {
        self.connect_with_meter(network, network.traffic.meter(self), collections, cursor).await
    }

    /// Like [`Self::connect`], but charges the traffic to `meter` instead of the stream's own.
    pub(super) async fn connect_with_meter(
        &self,
        network: &Network,
        meter: Meter,
        collections: &[&str],
        cursor: Option<u64>,
    ) -> Result<Connection> {
        let http = network.resolver().http();
        let result = match self {
            Self::Firehose(url) => {
                let mut call = Call::query("com.atproto.sync.subscribeRepos");
                if let Some(cursor) = cursor {
                    call = call.param("cursor", cursor);
                }
                Subscription::open(&network.relay_client(&http_url(url)), &call).await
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
        Ok(Connection {
            meter,
            max_frame_bytes: usize::MAX,
            min_charge_bytes: 0,
            is_firehose: matches!(self, Self::Firehose(_)),
            subscription: result.map_err(unavailable)?,
            collections: collections.iter().map(|collection| Finder::new(collection).into_owned()).collect(),
            next_sample: Instant::now(),
        })
    }
}

impl Connection {
    /// Applies the limits for a server that a tenant has chosen.
    pub(super) fn for_tenant(self) -> Self {
        Self { max_frame_bytes: MAX_TENANT_FRAME_BYTES, min_charge_bytes: MIN_TENANT_FRAME_CHARGE_BYTES, ..self }
    }

    /// Returns the next event. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Event> {
        let closed = || ErrorKind::Unavailable.error("the server closed the stream");
        loop {
            // Buffered messages are returned without yielding, which would delay the pause of the stream.
            tokio::task::coop::consume_budget().await;
            let bytes = self.subscription.next_message().await.map_err(unavailable)?.ok_or_else(closed)?;
            self.meter.record(bytes.len().max(self.min_charge_bytes));
            if bytes.len() > self.max_frame_bytes {
                continue;
            }
            // A malformed event is skipped, because reconnecting would only receive it again.
            let event = if !self.is_firehose {
                serde_json::from_slice(&bytes).ok().and_then(|event| jetstream_event(&event))
            } else if self.should_decode(&bytes) {
                firehose_frame(&bytes)?
            } else {
                None
            };
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    /// Searches the undecoded frame. A commit lists the path of each changed record as a plain string.
    fn should_decode(&mut self, frame: &[u8]) -> bool {
        let is_commit = memmem::find(frame.get(..MAX_HEADER_BYTES).unwrap_or(frame), b"#commit").is_some();
        if !is_commit || self.collections.iter().any(|collection| collection.find(frame).is_some()) {
            return true;
        }
        let now = Instant::now();
        let is_sample = now >= self.next_sample;
        if is_sample {
            self.next_sample = now + SAMPLE_INTERVAL;
        }
        is_sample
    }
}

fn firehose_frame(bytes: &[u8]) -> Result<Option<Event>> {
    match Frame::decode(bytes) {
        Ok(Frame::Message { body, .. }) => Ok(firehose_event(body)),
        Ok(Frame::Error { error, .. }) if error == "FutureCursor" => Ok(Some(Event::UnknownCursor)),
        Ok(Frame::Error { error, .. }) if error == "ConsumerTooSlow" => Ok(Some(Event::ConsumerTooSlow)),
        Ok(Frame::Error { error, message }) => Err(ErrorKind::Unavailable.error(format!("{error}: {message}"))),
        Err(_) => Ok(None),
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
    let time = body["time"].as_str().and_then(|time| time.parse().ok());
    Some(Event::Records { cursor: body["seq"].as_u64()?, time, created: created.collect(), changed: changed.collect() })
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
    let time = event["time_us"].as_i64().and_then(|time| Timestamp::from_microsecond(time).ok());
    Some(Event::Records { cursor: event["time_us"].as_u64()?, time, created, changed })
}

fn record_uri(author: &Value, path: &str) -> Option<RecordUri> {
    format!("at://{}/{path}", author.as_str()?).try_into().ok()
}

fn reference(author: &Value, path: &str, cid: &Value) -> Option<StrongRef> {
    serde_json::from_value(json!({"uri": format!("at://{}/{path}", author.as_str()?), "cid": cid})).ok()
}
