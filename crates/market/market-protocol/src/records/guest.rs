//! The payloads of guest events.
//!
//! A *ciphertext* is the output of [`sealing::seal`]. [`Sender`](crate::guest_events::Sender) defines which side may
//! send each type.

use super::events::is_label;
use crate::error::ensure;
use crate::{RecordType, Result, sealing};
use atproto::Did;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const MAX_TAG_BYTES: usize = 32;
const MAX_NAME_BYTES: usize = 63;
const MAX_MESSAGE_BYTES: usize = 4096;
const MAX_MARKER_BYTES: usize = 256;

fn check_tag(tag: &str) -> Result<()> {
    ensure!(
        is_label(tag, MAX_TAG_BYTES),
        InvalidRequest,
        "the tag must be a DNS label of at most {MAX_TAG_BYTES} bytes"
    );
    Ok(())
}

/// A key to which the other side seals its messages. It replaces the sender's earlier keys with the same tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicKey {
    /// The algorithm, which must be `age-x25519`.
    pub kind: String,
    /// The purpose of the key, such as the tag of a WebRTC address.
    pub tag: String,
    /// An age recipient, as [`sealing::Identity::recipient`] returns it.
    pub key: String,
}

impl PublicKey {
    /// The only defined algorithm.
    pub(crate) const AGE_X25519: &str = "age-x25519";

    /// Returns the record that publishes the public half of `identity`.
    pub fn new(tag: impl Into<String>, identity: &sealing::Identity) -> Self {
        Self { kind: Self::AGE_X25519.into(), tag: tag.into(), key: identity.recipient() }
    }
}

impl RecordType for PublicKey {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.publicKey";

    fn validate(&self) -> Result<()> {
        ensure!(self.kind == Self::AGE_X25519, InvalidRequest, "the kind of a public key must be {}", Self::AGE_X25519);
        check_tag(&self.tag)?;
        sealing::check_recipient(&self.key)
    }
}

/// The role of a WebRTC session description.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SignalKind {
    /// Starts a session. It is sealed to the peer's newest [`PublicKey`] with the same tag.
    Offer,
    /// Answers an offer. It is sealed to the offer's [`Signal::reply_to`].
    Answer,
}

/// The plaintext of a [`SignalWebRtc`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Signal {
    /// The session description, including all ICE candidates.
    pub sdp: String,
    /// In an offer, the age recipient for the answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<String>,
}

/// A sealed WebRTC session description. It does not name its recipient, so a reader tries to open each one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalWebRtc {
    /// Whether this is an offer or an answer.
    pub kind: SignalKind,
    /// The tag of the guest's WebRTC address.
    pub tag: String,
    /// A sealed [`Signal`].
    pub ciphertext: String,
}

impl SignalWebRtc {
    /// The maximum size of the ciphertext.
    pub const MAX_CIPHERTEXT_BYTES: usize = 16 << 10;

    /// Seals `signal` to an age recipient.
    pub fn seal(kind: SignalKind, tag: impl Into<String>, recipient: &str, signal: &Signal) -> Result<Self> {
        let ciphertext = sealing::seal_json(recipient, signal, Self::MAX_CIPHERTEXT_BYTES)?;
        Ok(Self { kind, tag: tag.into(), ciphertext })
    }

    /// Decrypts the signal. Fails if it was sealed to another key.
    pub fn open(&self, identity: &sealing::Identity) -> Result<Signal> {
        identity.open_json(&self.ciphertext)
    }
}

impl RecordType for SignalWebRtc {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.signalWebRTC";

    fn validate(&self) -> Result<()> {
        check_tag(&self.tag)?;
        sealing::check_ciphertext(&self.ciphertext, Self::MAX_CIPHERTEXT_BYTES)
    }
}

/// The guest's secret files, sealed to its [`PublicKey`] with the tag [`Self::KEY_TAG`]. The requester sends it only in
/// reply to [`SecretsRequested`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    /// The sealed output of the method `getSecrets`.
    pub ciphertext: String,
}

impl Secrets {
    /// The tag of the guest's key.
    pub const KEY_TAG: &str = "secrets";
    /// The maximum size of the ciphertext.
    pub const MAX_CIPHERTEXT_BYTES: usize = sealing::MAX_CIPHERTEXT_BYTES;
}

impl RecordType for Secrets {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.secrets";
    const MAX_BYTES: usize = 72 << 10;

    fn validate(&self) -> Result<()> {
        sealing::check_ciphertext(&self.ciphertext, Self::MAX_CIPHERTEXT_BYTES)
    }
}

/// Tells the guest to fetch its secrets again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsUpdated {}

impl RecordType for SecretsUpdated {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.secretsUpdated";
}

/// The guest's request for sealed [`Secrets`], because it cannot reach the requester.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsRequested {}

impl RecordType for SecretsRequested {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.secretsRequested";
}

/// The way in which a guest received its secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SecretsSource {
    /// The guest called the requester's method `getSecrets`.
    GetSecrets,
    /// The guest opened a [`Secrets`] event.
    Sealed,
}

/// The guest's report that it has written its secret files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsApplied {
    /// The source of the files.
    pub via: SecretsSource,
    /// The number of files.
    pub count: Option<u32>,
}

impl RecordType for SecretsApplied {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.secretsApplied";
}

/// A [`SecretsApplied`] with its optional field `revision`, which other guests omit and other bidders may drop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsReport {
    /// The source of the files.
    pub via: SecretsSource,
    /// The number of files.
    pub count: Option<u32>,
    /// The field `revision` of the first file that the guest has received.
    pub revision: Option<String>,
}

impl SecretsReport {
    /// The maximum length of `revision`.
    pub const MAX_REVISION_BYTES: usize = 64;
}

impl RecordType for SecretsReport {
    const NSID: &'static str = SecretsApplied::NSID;

    fn validate(&self) -> Result<()> {
        let limit = Self::MAX_REVISION_BYTES;
        let size = self.revision.as_ref().map_or(0, String::len);
        ensure!(size <= limit, InvalidRequest, "the revision exceeds {limit} bytes");
        Ok(())
    }
}

/// Tells the guest to start the agent service that its user data configures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentStart {}

impl RecordType for AgentStart {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.agentStart";
}

/// The account with which the guest rents further VMs. The protocol calls this nested requester *R2*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequesterDid {
    /// A `did:plc` other than the requester's own.
    pub did: Did,
}

impl RecordType for RequesterDid {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.requesterDid";

    fn validate(&self) -> Result<()> {
        ensure!(self.did.as_str().starts_with("did:plc:"), InvalidRequest, "a guest's account must be a did:plc");
        Ok(())
    }
}

/// Tells the guest's own requester to rent a VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct R2Start {
    /// The name of the nested rental, a DNS label.
    pub name: String,
    /// Whether the nested VM runs an agent.
    pub agent: Option<bool>,
    /// Whether the nested VM is kept until it is released.
    pub hold: Option<bool>,
}

impl RecordType for R2Start {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.r2Start";

    fn validate(&self) -> Result<()> {
        ensure!(is_label(&self.name, MAX_NAME_BYTES), InvalidRequest, "the name must be a DNS label");
        Ok(())
    }
}

/// Tells the guest to release the VMs that it has rented.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct R2Release {}

impl RecordType for R2Release {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.r2Release";
}

/// The guest's reply to [`R2Release`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct R2Released {
    /// Whether all of the guest's VMs were released.
    pub ok: bool,
    /// The cause of a failure.
    pub message: Option<String>,
}

impl RecordType for R2Released {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.r2Released";

    fn validate(&self) -> Result<()> {
        let size = self.message.as_ref().map_or(0, String::len);
        ensure!(size <= MAX_MESSAGE_BYTES, InvalidRequest, "the message exceeds {MAX_MESSAGE_BYTES} bytes");
        Ok(())
    }
}

/// The guest's report of the image that it booted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The first line of `/etc/swc-image`.
    pub marker: String,
}

impl RecordType for Image {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.image";

    fn validate(&self) -> Result<()> {
        let is_valid = (1..=MAX_MARKER_BYTES).contains(&self.marker.len());
        ensure!(is_valid, InvalidRequest, "the marker must have 1 to {MAX_MARKER_BYTES} bytes");
        Ok(())
    }
}

/// The measurement that crossed its threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PressureKind {
    /// The kernel's pressure stall information.
    Psi,
    /// The use of swap space.
    Swap,
}

/// The guest's report that it is short of memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemoryPressure {
    /// The measurement.
    pub kind: PressureKind,
    /// The threshold that it crossed.
    pub threshold: u64,
    /// The used swap space.
    pub swap_used: u64,
    /// The total swap space.
    pub swap_total: u64,
    /// The share of the last 10 seconds in which some task stalled, in hundredths of a percent.
    pub psi_some_avg10: Option<u32>,
    /// The share of the last 10 seconds in which all tasks stalled, in hundredths of a percent.
    pub psi_full_avg10: Option<u32>,
    /// The time of the measurement.
    #[serde(deserialize_with = "atproto::datetime::deserialize")]
    pub observed_at: Timestamp,
}

impl RecordType for MemoryPressure {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.memoryPressure";
}

/// The guest's report that its kernel killed processes for lack of memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OomKill {
    /// The number of kills since the previous report.
    pub kills: u64,
    /// The number of kills since the guest booted.
    pub total: u64,
    /// The time of the measurement.
    #[serde(deserialize_with = "atproto::datetime::deserialize")]
    pub observed_at: Timestamp,
}

impl RecordType for OomKill {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.guest.oomKill";
}
