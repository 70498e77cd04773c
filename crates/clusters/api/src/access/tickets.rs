//! The signed values with which the proxy and the gateway recognize the visitors of private clusters.
//!
//! A *ticket* is `<claim>.<expiry>.<MAC>`. Its MAC also covers the cluster's identity and the ticket's audience, so it
//! is valid nowhere else. A member signs in as follows:
//!
//! 1. The proxy sets a cookie with a nonce, and redirects to the gateway with a `SignInRequest`.
//! 2. The gateway checks the session and the membership, and redirects to the callback with a one-time code.
//! 3. The proxy checks that the browser has the nonce, and exchanges the code for the host's cookie.

use crate::Cluster;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use jiff::Timestamp;
use ring::digest::SHA256;
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The gateway's path that receives a `SignInRequest`.
pub const SIGN_IN_PATH: &str = "/access/authorize";
/// The path on each host name that receives a `Callback`.
pub const CALLBACK_PATH: &str = "/.well-known/socialweb-computer/signed-in";

/// The query with which the proxy sends a visitor to the gateway.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignInRequest {
    /// The logical cluster.
    pub cluster: String,
    /// The name of the Cluster object.
    pub name: String,
    /// The scheme, host and port to return to.
    pub origin: String,
    /// The digest of the browser's nonce.
    pub state: String,
    /// The proxy's proof that `origin` belongs to the cluster.
    pub ticket: String,
}

/// The query with which the gateway sends a member back.
#[derive(Serialize, Deserialize)]
pub struct Callback {
    /// That of the request.
    pub state: String,
    /// A ticket whose claim is the member's session.
    pub code: String,
}

/// The place at which a ticket is valid.
#[derive(Clone, Copy, Debug)]
pub enum Audience<'a> {
    /// A cookie of this host name.
    Cookie(&'a str),
    /// The secret header, on all host names of the cluster.
    Header,
    /// The sign-in request with this origin and state.
    SignIn(&'a str, &'a str),
    /// The callback with this origin and state.
    Code(&'a str, &'a str),
}

/// The claim of a cookie, a code or a visit token. The proxy checks on each use that it still has access.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The share link or header secret with this ID.
    Credential(String),
    /// The gateway's session or pipeline token whose path in the vault starts with this.
    Session(String),
    /// The server's own check of a URL.
    Server,
}

impl Subject {
    /// Reverses `to_string`.
    pub fn parse(claim: &str) -> Option<Self> {
        match claim.split_once(':') {
            Some(("credential", id)) => Some(Self::Credential(id.to_owned())),
            Some(("session", path)) => Some(Self::Session(path.to_owned())),
            None if claim == "server" => Some(Self::Server),
            _ => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Credential(id) => write!(f, "credential:{id}"),
            Self::Session(path) => write!(f, "session:{path}"),
            Self::Server => f.write_str("server"),
        }
    }
}

/// A visitor who has access to a private cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visitor {
    /// The DID of a person who has signed in.
    pub user: Option<String>,
}

/// The key of all tickets of a server.
#[derive(Clone, Debug)]
pub struct Key(hmac::Key);

impl Key {
    /// Creates a key from random bytes.
    pub fn new(secret: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Returns a ticket.
    pub fn sign(&self, cluster: &Cluster, audience: Audience<'_>, claim: &str, expires_at: Timestamp) -> String {
        let content = format!("{claim}.{}", expires_at.as_second());
        let mac = hmac::sign(&self.0, &message(cluster, audience, &content));
        format!("{content}.{}", HEXLOWER.encode(mac.as_ref()))
    }

    /// Returns the claim of a valid ticket.
    pub fn verify<'a>(
        &self,
        cluster: &Cluster,
        audience: Audience<'_>,
        ticket: &'a str,
        now: Timestamp,
    ) -> Option<&'a str> {
        let (content, mac) = ticket.rsplit_once('.')?;
        let (claim, expiry) = content.rsplit_once('.')?;
        if expiry.parse::<i64>().ok()? <= now.as_second() {
            return None;
        }
        let mac = HEXLOWER_PERMISSIVE.decode(mac.as_bytes()).ok()?;
        hmac::verify(&self.0, &message(cluster, audience, content), &mac).ok()?;
        Some(claim)
    }
}

/// A deleted cluster that is restored has its former UID, but another creation time.
fn message(cluster: &Cluster, audience: Audience<'_>, content: &str) -> Vec<u8> {
    let [purpose, place, state] = match audience {
        Audience::Cookie(host) => ["cookie", host, ""],
        Audience::Header => ["header", "", ""],
        Audience::SignIn(origin, state) => ["sign-in", origin, state],
        Audience::Code(origin, state) => ["code", origin, state],
    };
    let created_at = cluster.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
    let uid = cluster.metadata.uid.as_deref().unwrap_or_default();
    let mut message = Vec::with_capacity(384);
    message.extend(created_at.to_be_bytes());
    for part in [uid, purpose, place, state, content] {
        message.extend((part.len() as u64).to_be_bytes());
        message.extend_from_slice(part.as_bytes());
    }
    message
}

/// Returns 256 random bits in hexadecimal.
pub fn random_token() -> String {
    let mut bytes = [0; 32];
    SystemRandom::new().fill(&mut bytes).expect("getrandom does not fail");
    HEXLOWER.encode(&bytes)
}

/// Returns the SHA-256 of `text` in hexadecimal.
pub fn digest(text: &str) -> String {
    HEXLOWER.encode(ring::digest::digest(&SHA256, text.as_bytes()).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    fn time(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    fn cluster(uid: &str, created_at: i64) -> Cluster {
        let mut cluster = Cluster::default();
        cluster.metadata.uid = Some(uid.to_owned());
        cluster.metadata.creation_timestamp = Some(Time(time(created_at)));
        cluster
    }

    #[test]
    fn a_ticket_is_bound_to_its_key_its_cluster_its_audience_and_its_lifetime() {
        let key = Key::new(b"first");
        let shop = cluster("a", 1);
        let audience = Audience::Code("https://shop.test", "ab");
        let ticket = key.sign(&shop, audience, "session:a.b", time(60));
        assert_eq!(key.verify(&shop, audience, &ticket, time(59)), Some("session:a.b"));
        assert_eq!(key.verify(&shop, audience, &ticket, time(60)), None);
        assert_eq!(Key::new(b"second").verify(&shop, audience, &ticket, time(0)), None);
        for other in [cluster("b", 1), cluster("a", 2)] {
            assert_eq!(key.verify(&other, audience, &ticket, time(0)), None);
        }
        for other in [
            Audience::SignIn("https://shop.test", "ab"),
            Audience::Code("https://shop.test:1", "ab"),
            Audience::Code("https://shop.testa", "b"),
            Audience::Cookie("https://shop.test"),
            Audience::Header,
        ] {
            assert_eq!(key.verify(&shop, other, &ticket, time(0)), None, "{other:?}");
        }
        for altered in [ticket.replace(".60.", ".61."), ticket.replace("a.b", "a.c"), ticket[..40].to_owned()] {
            assert_eq!(key.verify(&shop, audience, &altered, time(0)), None, "{altered}");
        }
    }

    #[test]
    fn a_subject_survives_its_encoding() {
        for subject in [Subject::Credential("0a".into()), Subject::Session("a/b:c".into()), Subject::Server] {
            assert_eq!(Subject::parse(&subject.to_string()), Some(subject));
        }
    }
}
