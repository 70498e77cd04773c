//! The payloads of the events that report a VM's addresses, host keys and termination, or release it.

use crate::error::{ensure, invalid};
use crate::{RecordType, Result, StrongRef};
use data_encoding::{BASE64, BASE64_NOPAD};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const MAX_ADDRESS_BYTES: usize = 2048;
const MAX_TAG_BYTES: usize = 32;
const MAX_HOST_KEYS: usize = 8;

/// An address of a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnNetwork {
    /// An iroh ticket, a URL or a certificate fingerprint, depending on the kind.
    pub address: String,
    /// The transport. Defaults to `iroh` without a tag and to `https` with one.
    pub kind: Option<String>,
    /// The name of an additional address. The guest's main address has no tag.
    pub tag: Option<String>,
}

impl RecordType for OnNetwork {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.vm.onNetwork";

    fn validate(&self) -> Result<()> {
        let address = self.address.as_str();
        ensure!(address.len() <= MAX_ADDRESS_BYTES, InvalidRequest, "the address exceeds {MAX_ADDRESS_BYTES} bytes");
        ensure!(
            self.tag.as_deref().is_none_or(is_tag),
            InvalidRequest,
            "the tag must be a DNS label of at most {MAX_TAG_BYTES} bytes"
        );
        let is_valid = match (self.kind.as_deref(), &self.tag) {
            (None | Some("iroh"), None) => {
                let ticket = address.strip_prefix("iroh://").unwrap_or(address);
                !ticket.is_empty() && ticket.bytes().all(|byte| byte.is_ascii_alphanumeric())
            }
            (None | Some("https"), Some(_)) => atproto::Url::parse(address).is_ok_and(|url| is_tunnel_url(&url)),
            (Some("webrtc"), Some(_)) => address.strip_prefix("sha-256 ").is_some_and(is_fingerprint),
            _ => false,
        };
        ensure!(
            is_valid,
            InvalidRequest,
            "the address must be an untagged iroh ticket, or a tagged HTTPS URL or WebRTC fingerprint"
        );
        Ok(())
    }
}

/// Returns whether `text` can be the tag of an address.
pub(crate) fn is_tag(text: &str) -> bool {
    is_label(text, MAX_TAG_BYTES)
}

/// Returns whether `text` is a lower-case DNS label of at most `max_bytes`.
pub(super) fn is_label(text: &str, max_bytes: usize) -> bool {
    (1..=max_bytes).contains(&text.len())
        && text.trim_matches('-') == text
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Plain HTTP is limited to a development relay, whose subdomains of `localhost` lead to the visitor's own host.
fn is_tunnel_url(url: &atproto::Url) -> bool {
    url.scheme() == "https" || url.scheme() == "http" && url.domain().is_some_and(|name| name.ends_with(".localhost"))
}

fn is_fingerprint(text: &str) -> bool {
    let is_hex_pair =
        |pair: &str| pair.len() == 2 && pair.bytes().all(|byte| matches!(byte, b'A'..=b'F' | b'0'..=b'9'));
    text.split(':').count() == 32 && text.split(':').all(is_hex_pair)
}

/// An SSH host key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostKey {
    /// The algorithm, such as `ssh-ed25519`.
    #[serde(rename = "type")]
    pub algorithm: String,
    /// The key in SSH wire format, in base64.
    pub public_key: String,
    /// The fingerprint as OpenSSH prints it.
    pub fingerprint: String,
}

impl HostKey {
    /// Derives the algorithm and fingerprint from a base64 key.
    pub fn from_base64(public_key: &str) -> Result<Self> {
        let blob = BASE64.decode(public_key.as_bytes()).map_err(|_| invalid("the host key is not valid base64"))?;
        let algorithm = blob
            .split_first_chunk()
            .and_then(|(length, rest)| rest.get(..u32::from_be_bytes(*length) as usize))
            .filter(|name| !name.is_empty() && name.iter().all(u8::is_ascii_graphic))
            .ok_or_else(|| invalid("the host key is not in SSH wire format"))?;
        Ok(Self {
            algorithm: String::from_utf8_lossy(algorithm).into(),
            public_key: public_key.into(),
            fingerprint: format!("SHA256:{}", BASE64_NOPAD.encode(&atproto::sha256(&blob))),
        })
    }
}

/// The SSH host keys of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostKeys {
    /// One key per algorithm, including `ssh-ed25519`.
    pub keys: Vec<HostKey>,
    /// The time at which the guest reported the keys.
    #[serde(deserialize_with = "atproto::datetime::deserialize")]
    pub observed_at: Timestamp,
}

impl RecordType for HostKeys {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.vm.hostKeys";

    fn validate(&self) -> Result<()> {
        ensure!(self.keys.len() <= MAX_HOST_KEYS, InvalidRequest, "a guest can have at most {MAX_HOST_KEYS} host keys");
        let mut algorithms = BTreeSet::new();
        for key in &self.keys {
            ensure!(
                *key == HostKey::from_base64(&key.public_key)?,
                InvalidRequest,
                "the type or fingerprint does not match the host key"
            );
            ensure!(algorithms.insert(key.algorithm.as_str()), InvalidRequest, "duplicate {} host key", key.algorithm);
        }
        ensure!(algorithms.contains("ssh-ed25519"), InvalidRequest, "an ssh-ed25519 host key is required");
        Ok(())
    }
}

/// The reason that a VM stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TerminationReason {
    /// The guest powered itself off.
    GuestPoweroff,
    /// The VMM exited or failed to start.
    VmmExited,
    /// The host ran out of memory.
    Oom,
    /// The host rebooted.
    HostReboot,
    /// The running VMM is not the one that the bidder started.
    IdentityMismatch,
    /// The requester released the VM.
    DeletedOnRequest,
    /// The VM's time limit passed.
    Expired,
    /// The bidder rejected the requested image.
    ImageRefused,
    /// A reason that this version does not recognize.
    #[serde(other)]
    Unknown,
}

/// The bidder's report that a VM no longer exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Terminated {
    /// The cause.
    pub reason: TerminationReason,
    /// The time at which the bidder observed the cause.
    #[serde(deserialize_with = "atproto::datetime::deserialize")]
    pub observed_at: Timestamp,
    /// The exit code of the VMM.
    pub exit_code: Option<i32>,
    /// The [`Delete`] that caused the termination.
    pub request: Option<StrongRef>,
}

impl RecordType for Terminated {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.vm.terminated";
}

/// The requester's instruction to destroy a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The reason, normally `released`.
    pub reason: String,
}

impl RecordType for Delete {
    const NSID: &'static str = "com.publicdomainrelay.temp.compute.events.vm.delete";
}
