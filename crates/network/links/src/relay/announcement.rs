//! The request in which a gateway process tells a separate relay which nodes it expects.
//!
//! It is a `PUT` of [`PATH`]. Each line of the body is `key` or `pass`, a space and 64 hexadecimal digits. Other lines are
//! ignored. A relay's URL may be plain HTTP, so a pass appears as its digest. [`HEADER`] signs the body's digest, which lets
//! the relay reject a stranger before it stores a body. The response has an empty [`HEADER`], unlike that of a proxy.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use iroh::Signature;
use ring::digest::{SHA256, digest};

use crate::admission::{ExpectedNodes, pass_for};
use crate::{EndpointId, SecretKey};

pub(super) const PATH: &str = "/socialweb/expected-nodes";
pub(super) const HEADER: &str = "x-socialweb-announcement";
/// This holds about 120,000 nodes.
pub(super) const MAX_BODY_BYTES: usize = 8 << 20;
/// Separates these signatures from the others of a gateway's key.
const SIGNATURE_CONTEXT: &str = "socialweb/expected-nodes/1";

/// What a gateway signs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claims {
    /// The key of the gateway's ticket.
    pub(super) gateway: EndpointId,
    /// The endpoint of the process that has sent the request. Each replica has its own.
    pub(super) sender: EndpointId,
    /// A random number for each start of the sender, which thereby leaves its former announcement in place.
    pub(super) session: u128,
    /// Counts the announcements of the session, from 1.
    pub(super) sequence: u64,
    body_digest: String,
}

/// The value of [`HEADER`] is malformed, or its gateway has not signed it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InvalidHeader;

impl Claims {
    pub(super) fn new(gateway: EndpointId, sender: EndpointId, session: u128, sequence: u64, body: &[u8]) -> Self {
        Self { gateway, sender, session, sequence, body_digest: digest_of(body) }
    }

    pub(super) fn covers(&self, body: &[u8]) -> bool {
        self.body_digest == digest_of(body)
    }

    /// Returns the value of [`HEADER`].
    pub(super) fn sign(&self, key: &SecretKey) -> String {
        let signature = key.sign(format!("{SIGNATURE_CONTEXT} {self}").as_bytes());
        format!("{self} {}", HEXLOWER.encode(&signature.to_bytes()))
    }

    pub(super) fn verify(header: &str) -> Result<Self, InvalidHeader> {
        let (text, signature) = header.rsplit_once(' ').ok_or(InvalidHeader)?;
        let signature = HEXLOWER.decode(signature.as_bytes()).map_err(|_| InvalidHeader)?;
        let signature = Signature::try_from(signature.as_slice()).map_err(|_| InvalidHeader)?;
        let fields: Vec<&str> = text.splitn(5, ' ').collect();
        let [gateway, sender, session, sequence, body_digest] = fields[..] else { return Err(InvalidHeader) };
        let claims = Self {
            gateway: parse(gateway)?,
            sender: parse(sender)?,
            session: parse(session)?,
            sequence: parse(sequence)?,
            body_digest: body_digest.into(),
        };
        let message = format!("{SIGNATURE_CONTEXT} {text}");
        claims.gateway.verify(message.as_bytes(), &signature).map_err(|_| InvalidHeader)?;
        Ok(claims)
    }
}

impl fmt::Display for Claims {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {} {} {} {}", self.gateway, self.sender, self.session, self.sequence, self.body_digest)
    }
}

fn parse<T: FromStr>(field: &str) -> Result<T, InvalidHeader> {
    field.parse().map_err(|_| InvalidHeader)
}

fn digest_of(body: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, body).as_ref())
}

/// Returns the form in which the body lists `pass`.
pub(super) fn listed_pass(pass: &str) -> String {
    pass_for(pass)
}

/// Equal nodes give an equal body. It names no account.
pub(super) fn encode(nodes: &ExpectedNodes) -> String {
    let keys = nodes.keys().map(|key| format!("key {key}\n"));
    let passes = nodes.passes().map(|pass| format!("pass {}\n", listed_pass(pass)));
    let mut lines: Vec<String> = keys.chain(passes).collect();
    lines.sort_unstable();
    lines.concat()
}

pub(super) fn decode(body: &[u8]) -> ExpectedNodes {
    let mut nodes = ExpectedNodes::default();
    for line in String::from_utf8_lossy(body).lines() {
        match line.split_once(' ') {
            Some(("key", key)) if let Ok(key) = key.parse() => nodes.add_key(key, ""),
            Some(("pass", pass)) => nodes.add_pass(pass, ""),
            _ => {}
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unchanged_header_of_the_named_gateway_is_valid() {
        let [gateway, stranger] = [(); 2].map(|()| SecretKey::generate());
        let claims = Claims::new(gateway.public(), stranger.public(), 1, 7, b"body");
        let header = claims.sign(&gateway);
        assert_eq!(Claims::verify(&header).as_ref(), Ok(&claims));
        assert!(claims.covers(b"body") && !claims.covers(b"other"));
        for invalid in [claims.sign(&stranger), header.replace(" 7 ", " 8 "), claims.to_string(), String::new()] {
            assert_eq!(Claims::verify(&invalid), Err(InvalidHeader), "{invalid}");
        }
    }

    #[test]
    fn the_body_has_neither_passes_nor_accounts() {
        let key = SecretKey::generate().public();
        let mut nodes = ExpectedNodes::default();
        nodes.add_key(key, "shop");
        nodes.add_pass("secret", "blog");
        let digest = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
        assert_eq!(encode(&nodes), format!("key {key}\npass {digest}\n"));

        let decoded = decode(format!("later 1\nkey 00\n{}", encode(&nodes)).as_bytes());
        assert_eq!((decoded.keys().collect(), decoded.passes().collect()), (vec![key], vec![digest]));
    }
}
