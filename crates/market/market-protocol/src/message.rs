//! Notifications of new records, and the XRPC procedures that carry them.

use crate::error::{ensure, invalid};
use crate::records::{Accept, Bid, Event, Receipt, Rfp};
use crate::{Error, ErrorKind, Facts, Record, RecordType, RecordUri, Result, StrongRef, rkey};
use atproto::Did;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The maximum size of a procedure's input.
pub const MAX_BODY_BYTES: usize = 32 << 10;

/// The type of the record that a [`Message`] announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageKind {
    /// An RFP, for bidders.
    Rfp,
    /// A bid, for the requester.
    Bid,
    /// An accept, for the winning bidder.
    Accept,
    /// A receipt, for the requester.
    Receipt,
    /// An event, for the other party to the contract.
    Event,
}

impl MessageKind {
    /// Returns the NSID of the procedure that delivers this kind. Receipts have no procedure.
    pub fn method(self) -> Option<&'static str> {
        match self {
            Self::Rfp => Some("com.publicdomainrelay.temp.market.submitRfp"),
            Self::Bid => Some("com.publicdomainrelay.temp.market.submitBid"),
            Self::Accept => Some("com.publicdomainrelay.temp.market.submitAccept"),
            Self::Event => Some("com.publicdomainrelay.temp.market.submitEvent"),
            Self::Receipt => None,
        }
    }

    /// Returns the NSID of the announced record.
    pub fn collection(self) -> &'static str {
        match self {
            Self::Rfp => Rfp::NSID,
            Self::Bid => Bid::NSID,
            Self::Accept => Accept::NSID,
            Self::Receipt => Receipt::NSID,
            Self::Event => Event::NSID,
        }
    }

    fn of(uri: &RecordUri) -> Option<Self> {
        [Self::Rfp, Self::Bid, Self::Accept, Self::Receipt, Self::Event]
            .into_iter()
            .find(|kind| kind.collection() == uri.collection)
    }

    /// Returns the names of the URI and CID fields in the procedure's input.
    fn reference_fields(self) -> (&'static str, &'static str) {
        match self {
            Self::Rfp => ("rfpUri", "rfpCid"),
            Self::Accept => ("acceptUri", "acceptCid"),
            _ => ("uri", "cid"),
        }
    }

    fn includes_record(self) -> bool {
        matches!(self, Self::Bid | Self::Event)
    }
}

/// A notification of a new record. Messages may be lost, duplicated and reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The record's type.
    pub kind: MessageKind,
    /// The record.
    pub reference: StrongRef,
    /// The author's copy of the record. It is JSON text, because messages are stored in Kubernetes objects, where a
    /// merge patch would drop nulls that the signature covers.
    content: Option<String>,
}

impl Message {
    /// Parses a procedure's input. `caller` is the account that signed the request's JWT.
    pub fn from_call(kind: MessageKind, caller: &Did, body: &[u8]) -> Result<Self> {
        ensure!(
            body.len() <= MAX_BODY_BYTES,
            InvalidRequest,
            "the body has {} bytes; the limit is {MAX_BODY_BYTES}",
            body.len()
        );
        let body: Value = serde_json::from_slice(body).map_err(|error| invalid(format!("invalid JSON: {error}")))?;
        let (uri, cid) = kind.reference_fields();
        let reference: StrongRef = serde_json::from_value(json!({"uri": body[uri], "cid": body[cid]}))
            .map_err(|error| invalid(format!("{uri} and {cid} must identify a record: {error}")))?;
        ensure!(MessageKind::of(&reference.uri) == Some(kind), InvalidRequest, "{uri} is in the wrong collection");
        ensure!(reference.uri.repo == *caller, Forbidden, "{caller} is not the author of {}", reference.uri);
        ensure!(!kind.includes_record() || body["record"].is_object(), InvalidRequest, "record must be an object");
        Ok(Self { kind, reference, content: kind.includes_record().then(|| body["record"].to_string()) })
    }

    /// Creates a message for a record seen in an event stream, or returns `None` for an unrelated collection.
    ///
    /// Streams are not trusted, so the recipient reads the record from its author's PDS.
    pub fn from_stream(reference: StrongRef) -> Option<Self> {
        Some(Self { kind: MessageKind::of(&reference.uri)?, reference, content: None })
    }

    pub(crate) fn new(kind: MessageKind, record: &Record) -> Self {
        Self { kind, reference: record.reference(), content: kind.includes_record().then(|| record.value.to_string()) }
    }

    /// Returns an idempotency key that is a valid object name.
    pub fn id(&self) -> String {
        let content = self.content.as_deref().unwrap_or_default();
        rkey::hex_hash(&format!("{}\n{}\n{content}", self.reference.uri, self.reference.cid), 32)
    }

    /// Returns the RFP that the message belongs to, which identifies the recipient's contract or bid.
    pub fn rfp(&self, facts: &dyn Facts) -> Result<StrongRef> {
        Ok(match self.kind {
            MessageKind::Rfp => self.reference.clone(),
            MessageKind::Bid => self.record(facts)?.parse::<Bid>()?.rfp,
            MessageKind::Accept => self.record(facts)?.parse::<Accept>()?.rfp,
            MessageKind::Receipt => self.record(facts)?.parse::<Receipt>()?.rfp,
            MessageKind::Event => {
                facts.resolve(&self.record(facts)?.parse::<Event>()?.receipt)?.parse::<Receipt>()?.rfp
            }
        })
    }

    pub(crate) fn record(&self, facts: &dyn Facts) -> Result<Record> {
        let Some(content) = &self.content else { return facts.resolve(&self.reference) };
        let StrongRef { uri, cid } = self.reference.clone();
        Ok(Record { uri, cid, value: serde_json::from_str(content).map_err(invalid)? })
    }

    /// Returns the procedure's input.
    pub fn body(&self) -> Value {
        let (uri, cid) = self.kind.reference_fields();
        let mut body = json!({uri: self.reference.uri, cid: self.reference.cid});
        if let Some(record) = self.content.as_deref().and_then(|content| serde_json::from_str(content).ok()) {
            body["record"] = record;
        }
        body
    }

    /// Returns the procedure's HTTP status and output. `rejection` is the stored result of an earlier delivery.
    pub fn response(&self, rejection: Option<&Error>) -> (u16, Value) {
        let StrongRef { uri, cid } = &self.reference;
        let mut deciding = json!({"ok": true, "name": self.id(), "phase": "Deciding"});
        match (self.kind, rejection) {
            (MessageKind::Rfp, None) => (200, deciding),
            (
                MessageKind::Rfp,
                Some(Error { kind: kind @ (ErrorKind::CapacityExceeded | ErrorKind::Unservable), message }),
            ) => {
                let kind = if *kind == ErrorKind::Unservable { "unservable" } else { "capacity" };
                deciding["declined"] = json!({"kind": kind, "reason": message});
                (200, deciding)
            }
            (_, Some(error)) => (error.kind.status(), json!(error)),
            (MessageKind::Accept, None) => {
                (202, json!({"ok": true, "id": self.id(), "acceptUri": uri, "acceptCid": cid}))
            }
            (_, None) => (200, json!({"ok": true})),
        }
    }

    /// Converts a peer's response to the result of the call. A bidder can decline an RFP with a 2xx status.
    pub fn parse_response(status: u16, body: &Value) -> Result<()> {
        let declined = &body["declined"];
        let kind = match status {
            200..300 if !declined.is_object() => return Ok(()),
            200..300 if declined["kind"] == "capacity" => ErrorKind::CapacityExceeded,
            200..300 => ErrorKind::Unservable,
            400 | 413 => ErrorKind::InvalidRequest,
            403 => ErrorKind::Forbidden,
            409 if body["error"] == "RFPClosed" => ErrorKind::RfpClosed,
            409 => ErrorKind::CapacityExceeded,
            503 if body["error"] == "Suspended" => ErrorKind::Suspended,
            _ => ErrorKind::Unavailable,
        };
        let reason = body["message"].as_str().or(declined["reason"].as_str());
        Err(kind.error(reason.map_or_else(|| format!("the peer returned HTTP {status}"), String::from)))
    }
}
