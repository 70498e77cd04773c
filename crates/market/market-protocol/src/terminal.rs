//! The messages with which a requester opens a terminal or a WebRTC tunnel in a guest.
//!
//! An [`Offer`] and its [`Answer`] are the plaintext of `signalWebRTC` events. Besides the session descriptions, they
//! carry the parameters of a fallback connection through an ingress relay, which [`RelayCipher`] encrypts.

use crate::records::guest::{SignalKind, SignalWebRtc};
use crate::{ErrorKind, Result, sealing};
use atproto::{PublicKey, Secret};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The tag of the terminal's `publicKey`, `signalWebRTC` and `onNetwork` events.
pub const TAG: &str = "terminal";
/// The guest agent serves a terminal if the user data writes this file into its configuration directory.
pub const CONFIG_FILE_NAME: &str = "terminal.json";
/// The method of the guest's WebSocket at the ingress relay.
pub const RELAY_NSID: &str = "computer.socialweb.vm.terminalSession";
/// The path of the WebSocket with which a bidder forwards a UDP port to a guest. The first message is the port's address
/// as text. All others are the output of [`encode_datagram`].
pub const FORWARD_PATH: &str = "/v1/webrtc/forward";
/// The maximum size of a session description. A larger one would not fit into an event.
pub const MAX_SDP_BYTES: usize = 8 << 10;

/// A request to open or close a session. It is sealed to the guest's key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Offer {
    /// The browser's session description with all its candidates, or empty to use only the ingress relay.
    pub sdp: String,
    /// The age recipient to which the guest seals its answer. It is new for each session, and identifies it.
    pub reply_to: String,
    /// The `HOST:PORT` of a STUN server at which the guest learns its public address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stun_server: Option<String>,
    /// The fallback connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay: Option<RelayOffer>,
    /// Ends the session that `reply_to` identifies. The guest confirms with an empty answer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub close: bool,
}

/// The ingress relay at which the guest waits for the fallback connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RelayOffer {
    /// The URL of the ingress relay.
    pub url: String,
    /// A random value from which both ends derive the key of the [`RelayCipher`]. It is used for one connection.
    pub secret: Secret,
}

/// The guest's reply to an [`Offer`]. It is sealed to [`Offer::reply_to`].
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Answer {
    /// The guest's session description, or empty if it does not attempt WebRTC.
    pub sdp: String,
    /// The did:key under which the guest registers at the ingress relay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_key: Option<PublicKey>,
    /// The reason that the guest has refused the session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Seals an [`Offer`] or an [`Answer`] to an age recipient.
pub fn seal(kind: SignalKind, recipient: &str, message: &impl Serialize) -> Result<SignalWebRtc> {
    seal_for_tag(TAG, kind, recipient, message)
}

/// Like [`seal`], for the WebRTC tunnel with this tag. Its messages have no fallback connection.
pub fn seal_for_tag(tag: &str, kind: SignalKind, recipient: &str, message: &impl Serialize) -> Result<SignalWebRtc> {
    let ciphertext = sealing::seal_json(recipient, message, SignalWebRtc::MAX_CIPHERTEXT_BYTES)?;
    Ok(SignalWebRtc { kind, tag: tag.into(), ciphertext })
}

/// Prefixes a datagram of a forwarded port with its remote end: an IPv6 or IPv4-mapped address, and a port.
pub fn encode_datagram(peer: SocketAddr, payload: &[u8]) -> Vec<u8> {
    let ip = match peer.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    [&ip.octets()[..], &peer.port().to_be_bytes(), payload].concat()
}

/// Reverses [`encode_datagram`].
pub fn decode_datagram(message: &[u8]) -> Option<(SocketAddr, &[u8])> {
    let (&[ip @ .., high, low], payload) = message.split_first_chunk::<18>()?;
    Some(((Ipv6Addr::from(ip).to_canonical(), u16::from_be_bytes([high, low])).into(), payload))
}

/// The end of a relayed connection that sends a message.
#[derive(Clone, Copy, Debug)]
pub enum Sender {
    /// The requester.
    Requester = 0,
    /// The guest.
    Guest = 1,
}

/// Encrypts or decrypts the messages of one sender with ChaCha20-Poly1305.
///
/// The nonce consists of the sender and the message's number, so a relay cannot reorder, repeat or reflect messages.
#[derive(Debug)]
pub struct RelayCipher {
    key: LessSafeKey,
    sender: Sender,
    sequence: u64,
}

impl RelayCipher {
    /// Starts at the first message. Only one cipher may encrypt for each `secret` and `sender`.
    pub fn new(secret: &Secret, sender: Sender) -> Self {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &atproto::sha256(secret.expose()));
        Self { key: LessSafeKey::new(key.expect("a SHA-256 digest has the length of a key")), sender, sequence: 0 }
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[0] = self.sender as u8;
        nonce[4..].copy_from_slice(&self.sequence.to_be_bytes());
        self.sequence += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts the next message.
    pub fn encrypt(&mut self, mut message: Vec<u8>) -> Vec<u8> {
        let nonce = self.next_nonce();
        self.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut message).expect("a message is below 256 GiB");
        message
    }

    /// Decrypts the next message. After an error, the caller must close the connection.
    pub fn decrypt(&mut self, mut message: Vec<u8>) -> Result<Vec<u8>> {
        let nonce = self.next_nonce();
        let plaintext = self
            .key
            .open_in_place(nonce, Aad::empty(), &mut message)
            .map_err(|_| ErrorKind::Forbidden.error("a message from the ingress relay failed authentication"))?;
        let length = plaintext.len();
        message.truncate(length);
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relayed_message_decrypts_only_with_its_secret_sender_and_position() {
        let cipher = |secret, sender| RelayCipher::new(&Secret::new(secret), sender);
        let mut sender = cipher("a", Sender::Guest);
        let [first, second] = [b"one", b"two"].map(|message| sender.encrypt(message.to_vec()));
        let mut receiver = cipher("a", Sender::Guest);
        assert_eq!(receiver.decrypt(first.clone()).unwrap(), b"one");
        assert_eq!(receiver.decrypt(second.clone()).unwrap(), b"two");
        for (mut receiver, message) in [
            (receiver, second.clone()),
            (cipher("a", Sender::Guest), second),
            (cipher("a", Sender::Guest), Vec::new()),
            (cipher("a", Sender::Requester), first.clone()),
            (cipher("b", Sender::Guest), first),
        ] {
            assert_eq!(receiver.decrypt(message).unwrap_err().kind, ErrorKind::Forbidden);
        }
    }
}
