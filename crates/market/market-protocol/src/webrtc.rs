//! The records with which a requester opens a WebRTC connection to a bidder.
//!
//! The bidder publishes a [`Listen`] record. The requester seals an [`Offer`] to the key in it, and the bidder replies
//! with an [`Answer`]. The records are not signed, so each party reads them from its peer's PDS.

use crate::error::{ensure, invalid};
use crate::records::Endpoint;
use crate::sealing::{self, Identity};
use crate::{Record, RecordType, RecordUri, Result, terminal};
use atproto::{Did, RecordKey, Tid};
use data_encoding::BASE64URL_NOPAD;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The label of the data channels. Each is one HTTP/1.1 connection.
pub const CHANNEL_LABEL: &str = "market";
/// The time for which an offer or an answer is valid.
pub const SIGNAL_LIFETIME: SignedDuration = SignedDuration::from_mins(2);

const LISTEN_KEY: &str = "market";
const MAX_CIPHERTEXT_BYTES: usize = 16 << 10;

/// The address of an offering's `webrtc` endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The bidder.
    pub did: Did,
    /// The key of its [`Listen`] record.
    pub listen: RecordKey,
}

impl Address {
    /// Returns the address at which this program's bidders listen.
    pub fn of(bidder: &Did) -> Self {
        Self { did: bidder.clone(), listen: LISTEN_KEY.parse().expect("the constant is a record key") }
    }

    /// Decodes base64url JSON, with or without padding.
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_slice(&BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()?).ok()
    }

    /// Returns the entry for the offering.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint { kind: "webrtc".into(), address: BASE64URL_NOPAD.encode(json!(self).to_string().as_bytes()) }
    }
}

/// Identifies an offer and its answer. The key of each record is its recipient's DID, a dot and a shared TID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The address of the [`Offer`].
    pub offer: RecordUri,
    /// The address of the [`Answer`].
    pub answer: RecordUri,
}

impl Session {
    /// Fails if a DID has a character that record keys cannot contain.
    pub fn new(requester: &Did, bidder: &Did, id: &Tid) -> Result<Self> {
        let key_for = |recipient: &Did| format!("{recipient}.{id}").parse().map_err(invalid);
        Ok(Self {
            offer: RecordUri::new::<Offer>(requester, key_for(bidder)?),
            answer: RecordUri::new::<Answer>(bidder, key_for(requester)?),
        })
    }

    /// Returns `None` unless `uri` is the address of an offer to `bidder`.
    pub fn of_offer(uri: &RecordUri, bidder: &Did) -> Option<Self> {
        let (_, id) = uri.rkey.as_str().rsplit_once('.')?;
        Self::new(&uri.repo, bidder, &id.parse().ok()?).ok().filter(|session| session.offer == *uri)
    }
}

/// A bidder's public keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listen {
    key: String,
    fingerprint: String,
}

impl RecordType for Listen {
    const NSID: &'static str = "computer.socialweb.ingress.listen";
}

impl Listen {
    /// Describes a bidder that opens offers with `identity`, and whose DTLS certificate has this fingerprint.
    pub fn new(identity: &Identity, fingerprint: String) -> Self {
        Self { key: identity.recipient(), fingerprint }
    }
}

/// A requester's sealed session description.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Offer {
    ciphertext: String,
    to: Option<String>,
}

impl RecordType for Offer {
    const NSID: &'static str = "computer.socialweb.ingress.offer";
}

impl Offer {
    /// Seals a session description to a bidder. `identity` opens the answer.
    pub fn seal(address: &Address, listen: &Listen, sdp: &str, identity: &Identity) -> Result<Self> {
        let content = json!({"sdp": sdp, "replyTo": identity.recipient()});
        let ciphertext = sealing::seal_json(listen.key.trim(), &content, MAX_CIPHERTEXT_BYTES)?;
        Ok(Self { ciphertext, to: Some(address.listen.to_string()) })
    }

    /// Decrypts an offer that has not expired. Only `sdp` and `reply_to` of the result apply to a bidder.
    pub fn open(record: &Record, identity: &Identity, now: Timestamp) -> Result<terminal::Offer> {
        ensure!(!is_expired(record, now), InvalidRequest, "the offer has expired");
        let content: terminal::Offer = identity.open_json(&record.parse::<Self>()?.ciphertext)?;
        sealing::check_recipient(&content.reply_to)?;
        Ok(content)
    }
}

/// A bidder's sealed session description.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    ciphertext: String,
}

impl RecordType for Answer {
    const NSID: &'static str = "computer.socialweb.ingress.answer";
}

impl Answer {
    /// Seals a session description to the `reply_to` key of an offer.
    pub fn seal(reply_to: &str, sdp: &str) -> Result<Self> {
        Ok(Self { ciphertext: sealing::seal_json(reply_to, &json!({"sdp": sdp}), MAX_CIPHERTEXT_BYTES)? })
    }

    /// Returns the session description, if it names the certificate in `listen`.
    pub fn open(&self, identity: &Identity, listen: &Listen) -> Result<String> {
        let terminal::Answer { sdp, .. } = identity.open_json(&self.ciphertext)?;
        ensure!(
            has_fingerprint(&sdp, &listen.fingerprint),
            Forbidden,
            "the certificate in the answer differs from the one in the bidder's listen record"
        );
        Ok(sdp)
    }
}

/// Returns whether an offer or an answer is too old to use, or has no date.
pub fn is_expired(record: &Record, now: Timestamp) -> bool {
    record.created_at().is_none_or(|time| now.duration_since(time) > SIGNAL_LIFETIME)
}

/// Returns whether a session description names this certificate, and no other.
pub fn has_fingerprint(sdp: &str, fingerprint: &str) -> bool {
    let mut named = sdp.lines().filter_map(|line| line.strip_prefix("a=fingerprint:")).peekable();
    named.peek().is_some() && named.all(|named| named.eq_ignore_ascii_case(fingerprint))
}
