//! The proof that a subscriber holds its key: a service token for each call, and a signature over a single-use nonce.

use crate::RelayUrl;
use atproto::jwt::{self, Unverified};
use atproto::service_auth::Claims;
use atproto::{Did, PublicKey, Secret, SigningKey};
use data_encoding::BASE64;
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The method that issues a nonce.
pub(crate) const GET_NONCE: &str = "com.fedproxy.temp.xrpc.getRegistrationNonce";
/// The WebSocket method that registers a subscriber.
pub(crate) const SUBSCRIBE: &str = "com.fedproxy.temp.xrpc.subscribe";
const REGISTRATION_TYPE: &str = "com.fedproxy.temp.xrpc.registration";

const NONCE_BYTES: usize = 64;
const NONCE_LIFETIME: Duration = Duration::from_secs(60);
/// The limit on registrations within one nonce lifetime.
const MAX_USED_NONCES: usize = 65_536;
/// Some relays disconnect a subscriber when its token expires. A token is useless without a signed nonce.
const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
const EXPIRY_LEEWAY_SECONDS: i64 = 5;

#[derive(Serialize, Deserialize)]
pub(crate) struct NonceRequest {
    pub(crate) key: PublicKey,
    #[serde(skip_deserializing)]
    pub(crate) signatures: Vec<Signature>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NonceResponse {
    pub(crate) nonce: String,
}

/// A signed nonce.
#[derive(Serialize, Deserialize)]
pub(crate) struct Registration {
    #[serde(rename = "$type", default)]
    record_type: String,
    pub(crate) key: PublicKey,
    nonce: String,
    signatures: Vec<Signature>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Signature {
    key: String,
    signature: String,
}

impl Registration {
    pub(crate) fn sign(key: &SigningKey, nonce: String) -> Result<Self, &'static str> {
        // A longer text could be a token for another relay.
        let bytes = BASE64.decode(nonce.as_bytes()).ok().filter(|bytes| bytes.len() <= NONCE_BYTES);
        let signature = BASE64.encode(&key.sign(&bytes.ok_or("the relay's nonce is malformed")?));
        let signatures = vec![Signature { key: key.public_key().to_string(), signature }];
        Ok(Self { record_type: REGISTRATION_TYPE.into(), key: key.public_key(), nonce, signatures })
    }

    /// Checks that `key` has signed the nonce, and returns the nonce.
    pub(crate) fn verify(&self, key: &PublicKey) -> Result<Vec<u8>, &'static str> {
        if self.key != *key {
            return Err("the registration is for another key");
        }
        let nonce = BASE64.decode(self.nonce.as_bytes()).map_err(|_| "the nonce is not base64")?;
        let did = key.to_string();
        let entry = self.signatures.iter().find(|entry| entry.key == did);
        match entry.and_then(|entry| BASE64.decode(entry.signature.as_bytes()).ok()) {
            Some(signature) if key.verify_malleable(&nonce, &signature) => Ok(nonce),
            _ => Err("the key has not signed the nonce"),
        }
    }
}

/// Returns a service token that `key` issues for one method of the relay.
pub(crate) fn token(key: &SigningKey, relay: &RelayUrl, method: &str) -> Secret {
    let issuer = key.public_key().to_string().parse().expect("a did:key is a DID");
    Claims::new(issuer, &relay.did(), method, TOKEN_LIFETIME).sign(key)
}

/// A service token with valid claims, whose signature is not checked yet.
pub(crate) struct Token<'a>(Unverified<'a, Claims>);

impl<'a> Token<'a> {
    /// Checks the claims. The nonce proves freshness, so any lifetime is accepted.
    pub(crate) fn parse(text: &'a str, relay: &RelayUrl, method: &str) -> Result<Self, String> {
        let token = Unverified::<Claims>::parse(text).ok_or("the service token is missing or malformed")?;
        let claims = &token.claims;
        if claims.aud.split('#').next() != Some(&relay.did()) {
            Err(format!("the token's aud must be {}", relay.did()))
        } else if claims.lxm.as_deref() != Some(method) {
            Err(format!("the token's lxm must be {method}"))
        } else if claims.exp.saturating_add(EXPIRY_LEEWAY_SECONDS) < jwt::now() {
            Err("the token has expired; check the subscriber's clock".into())
        } else {
            Ok(Self(token))
        }
    }

    pub(crate) fn issuer(&self) -> &Did {
        &self.0.claims.iss
    }

    /// Returns the issuer if it is a key, which can register only itself. An account can register any key that it holds.
    pub(crate) fn issuer_key(&self) -> Option<PublicKey> {
        self.issuer().as_str().parse().ok()
    }

    pub(crate) fn is_signed_by(&self, key: &PublicKey) -> bool {
        self.0.is_signed_by(key)
    }
}

/// Issues nonces, and accepts each once. Times are measured from any fixed instant.
///
/// A nonce consists of its expiry (8 bytes), random bytes (24) and a MAC (32) over these and the subscriber's key. Only
/// used nonces are stored, so requests for nonces cannot displace those of other subscribers.
pub(crate) struct Nonces {
    secret: hmac::Key,
    /// The first halves of the used nonces that have not expired. They sort by expiry.
    used: BTreeSet<[u8; 32]>,
}

impl Nonces {
    pub(crate) fn new() -> Self {
        Self { secret: hmac::Key::new(hmac::HMAC_SHA256, &atproto::random_bytes::<32>()), used: BTreeSet::new() }
    }

    pub(crate) fn issue(&self, key: &PublicKey, now: Duration) -> Vec<u8> {
        let id = [&encode_time(now + NONCE_LIFETIME)[..], &atproto::random_bytes::<24>()].concat();
        [&id, hmac::sign(&self.secret, &mac_input(&id, key)).as_ref()].concat()
    }

    pub(crate) fn consume(&mut self, nonce: &[u8], key: &PublicKey, now: Duration) -> Result<(), &'static str> {
        let is_expired = |id: &[u8; 32]| id[..8] < encode_time(now)[..];
        while self.used.first().is_some_and(is_expired) {
            self.used.pop_first();
        }
        let authentic = nonce
            .split_first_chunk::<32>()
            .filter(|(id, mac)| hmac::verify(&self.secret, &mac_input(*id, key), mac).is_ok());
        let (id, _) = authentic.ok_or("this relay has not issued the nonce for this key")?;
        if is_expired(id) {
            Err("the nonce has expired")
        } else if self.used.len() >= MAX_USED_NONCES {
            Err("too many registrations; retry in a minute")
        } else if !self.used.insert(*id) {
            Err("the nonce has been used")
        } else {
            Ok(())
        }
    }
}

fn encode_time(time: Duration) -> [u8; 8] {
    time.as_secs().to_be_bytes()
}

fn mac_input(id: &[u8], key: &PublicKey) -> Vec<u8> {
    [id, key.to_string().as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use atproto::Curve;

    #[test]
    fn a_nonce_is_valid_once_for_one_key_and_one_minute() {
        let [key, other] = [Curve::K256; 2].map(|curve| SigningKey::generate(curve).public_key());
        let at = Duration::from_secs;
        let mut nonces = Nonces::new();
        let [first, second] = [at(0); 2].map(|now| nonces.issue(&key, now));
        assert_eq!(first.len(), NONCE_BYTES);
        assert!(nonces.consume(&first, &other, at(0)).unwrap_err().contains("not issued"));
        assert!(Nonces::new().consume(&first, &key, at(0)).unwrap_err().contains("not issued"));
        assert_eq!(nonces.consume(&first, &key, at(60)), Ok(()));
        assert_eq!(nonces.consume(&first, &key, at(60)), Err("the nonce has been used"));
        assert_eq!(nonces.consume(&second, &key, at(61)), Err("the nonce has expired"));
        assert!(nonces.used.is_empty());
    }
}
