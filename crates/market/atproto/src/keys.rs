//! ECDSA keys on the two curves of the AT Protocol, and their `did:key` and JWK forms.
//!
//! A `did:key` is a public key as text: `did:key:z`, then the base58 encoding of a key type prefix (*multicodec*) and
//! the key. The `z` names that encoding (*multibase*). An ECDSA signature is valid with both `s` and its negation, and
//! the *low-S* form uses the smaller.

use crate::syntax::string_conversions;
use crate::{random_bytes, sha256_base64url};
use data_encoding::BASE64URL_NOPAD;
use ipld_core::cid::multibase::{self, Base};
use k256::ecdsa::signature::{Signer, Verifier};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

// Multicodec prefixes.
const K256_PUBLIC: [u8; 2] = [0xe7, 0x01];
const P256_PUBLIC: [u8; 2] = [0x80, 0x24];
const K256_PRIVATE: [u8; 2] = [0x81, 0x26];
const P256_PRIVATE: [u8; 2] = [0x86, 0x26];

/// Base58 decoding takes quadratic time, so longer input is refused first.
const MAX_MULTIBASE_LEN: usize = 128;

/// A key is malformed or on an unsupported curve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid secp256k1 or P-256 key")]
pub struct InvalidKey;

/// An elliptic curve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    /// secp256k1, the usual curve of the keys that sign an account's records and identity changes.
    K256,
    /// NIST P-256, the curve of OAuth keys.
    P256,
}

impl Curve {
    /// The value of the JWT `alg` header.
    pub(crate) fn jwt_algorithm(self) -> &'static str {
        match self {
            Self::K256 => "ES256K",
            Self::P256 => "ES256",
        }
    }

    fn jwk_name(self) -> &'static str {
        match self {
            Self::K256 => "secp256k1",
            Self::P256 => "P-256",
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
enum ByCurve<K, P> {
    K256(K),
    P256(P),
}

/// A private key. `Debug` shows only the public key; serde writes the private key in multibase.
#[derive(Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct SigningKey(ByCurve<k256::ecdsa::SigningKey, p256::ecdsa::SigningKey>);

impl SigningKey {
    /// Generates a random key.
    pub fn generate(curve: Curve) -> Self {
        loop {
            if let Ok(key) = Self::from_bytes(curve, &random_bytes::<32>()) {
                return key;
            }
        }
    }

    /// Reads a big-endian private scalar.
    pub fn from_bytes(curve: Curve, bytes: &[u8]) -> Result<Self, InvalidKey> {
        let key = match curve {
            Curve::K256 => k256::ecdsa::SigningKey::from_slice(bytes).map(ByCurve::K256),
            Curve::P256 => p256::ecdsa::SigningKey::from_slice(bytes).map(ByCurve::P256),
        };
        key.map(Self).map_err(|_| InvalidKey)
    }

    /// Returns the public key.
    pub fn public_key(&self) -> PublicKey {
        PublicKey(match &self.0 {
            ByCurve::K256(key) => ByCurve::K256(*key.verifying_key()),
            ByCurve::P256(key) => ByCurve::P256(*key.verifying_key()),
        })
    }

    /// Signs the SHA-256 hash of `message`. Returns the 64 bytes of `r` and `s`, in low-S form.
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        match &self.0 {
            ByCurve::K256(key) => Signer::<k256::ecdsa::Signature>::sign(key, message).to_vec(),
            ByCurve::P256(key) => {
                let signature: p256::ecdsa::Signature = key.sign(message);
                signature.normalize_s().to_vec()
            }
        }
    }
}

impl Serialize for SigningKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&match &self.0 {
            ByCurve::K256(key) => encode_multibase(K256_PRIVATE, &key.to_bytes()),
            ByCurve::P256(key) => encode_multibase(P256_PRIVATE, &key.to_bytes()),
        })
    }
}

impl TryFrom<String> for SigningKey {
    type Error = InvalidKey;

    fn try_from(text: String) -> Result<Self, InvalidKey> {
        match decode_multibase(&text)?.split_first_chunk() {
            Some((&K256_PRIVATE, scalar)) => Self::from_bytes(Curve::K256, scalar),
            Some((&P256_PRIVATE, scalar)) => Self::from_bytes(Curve::P256, scalar),
            _ => Err(InvalidKey),
        }
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.public_key())
    }
}

/// A public key. `Display`, `FromStr` and serde use the `did:key` form.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(ByCurve<k256::ecdsa::VerifyingKey, p256::ecdsa::VerifyingKey>);
string_conversions!(PublicKey);

impl PublicKey {
    /// Reads a compressed or uncompressed SEC 1 point.
    pub(crate) fn from_sec1(curve: Curve, point: &[u8]) -> Result<Self, InvalidKey> {
        let key = match curve {
            Curve::K256 => k256::ecdsa::VerifyingKey::from_sec1_bytes(point).map(ByCurve::K256),
            Curve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(point).map(ByCurve::P256),
        };
        key.map(Self).map_err(|_| InvalidKey)
    }

    /// Reads a multikey, which is a `did:key` without that prefix.
    pub(crate) fn from_multikey(text: &str) -> Result<Self, InvalidKey> {
        match decode_multibase(text)?.split_first_chunk() {
            Some((&K256_PUBLIC, point)) => Self::from_sec1(Curve::K256, point),
            Some((&P256_PUBLIC, point)) => Self::from_sec1(Curve::P256, point),
            _ => Err(InvalidKey),
        }
    }

    /// Returns the multikey form.
    pub fn to_multikey(&self) -> String {
        match &self.0 {
            ByCurve::K256(key) => encode_multibase(K256_PUBLIC, key.to_sec1_point(true).as_bytes()),
            ByCurve::P256(key) => encode_multibase(P256_PUBLIC, key.to_sec1_point(true).as_bytes()),
        }
    }

    /// Returns the JSON Web Key form.
    pub fn to_jwk(&self) -> Jwk {
        let point = match &self.0 {
            ByCurve::K256(key) => key.to_sec1_point(false),
            ByCurve::P256(key) => key.to_sec1_point(false),
        };
        let (x, y) = point.as_bytes()[1..].split_at(32);
        Jwk {
            crv: self.curve().jwk_name().into(),
            kty: "EC".into(),
            x: BASE64URL_NOPAD.encode(x),
            y: BASE64URL_NOPAD.encode(y),
        }
    }

    /// Returns the JWK thumbprint (RFC 7638).
    pub fn thumbprint(&self) -> String {
        sha256_base64url(serde_json::to_vec(&self.to_jwk()).expect("a JWK contains only strings"))
    }

    /// Returns the key's curve.
    pub(crate) fn curve(&self) -> Curve {
        match self.0 {
            ByCurve::K256(_) => Curve::K256,
            ByCurve::P256(_) => Curve::P256,
        }
    }

    /// Verifies a signature on content-addressed data, where only the low-S form is valid.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.to_low_s(signature).is_none() && self.verify_malleable(message, signature)
    }

    /// Verifies a signature in low-S or high-S form. JWT libraries produce both.
    pub fn verify_malleable(&self, message: &[u8], signature: &[u8]) -> bool {
        let low_s = self.to_low_s(signature);
        let bytes = low_s.as_deref().unwrap_or(signature);
        let result = match &self.0 {
            ByCurve::K256(key) => k256::ecdsa::Signature::from_slice(bytes).and_then(|sig| key.verify(message, &sig)),
            ByCurve::P256(key) => p256::ecdsa::Signature::from_slice(bytes).and_then(|sig| key.verify(message, &sig)),
        };
        result.is_ok()
    }

    /// Converts a high-S signature. Returns `None` for any other input.
    fn to_low_s(&self, signature: &[u8]) -> Option<Vec<u8>> {
        let normalized = match self.curve() {
            Curve::K256 => k256::ecdsa::Signature::from_slice(signature).ok()?.normalize_s().to_vec(),
            Curve::P256 => p256::ecdsa::Signature::from_slice(signature).ok()?.normalize_s().to_vec(),
        };
        (normalized != signature).then_some(normalized)
    }
}

impl FromStr for PublicKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        Self::from_multikey(text.strip_prefix("did:key:").ok_or(InvalidKey)?)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "did:key:{}", self.to_multikey())
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A public elliptic-curve JSON Web Key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Jwk {
    // The thumbprint depends on the order of these fields.
    crv: String,
    kty: String,
    x: String,
    y: String,
}

impl Jwk {
    /// Decodes the key.
    pub fn public_key(&self) -> Result<PublicKey, InvalidKey> {
        const UNCOMPRESSED_POINT: u8 = 4;
        let curve =
            [Curve::K256, Curve::P256].into_iter().find(|curve| self.kty == "EC" && self.crv == curve.jwk_name());
        let decode = |text: &str| BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| InvalidKey);
        PublicKey::from_sec1(
            curve.ok_or(InvalidKey)?,
            &[vec![UNCOMPRESSED_POINT], decode(&self.x)?, decode(&self.y)?].concat(),
        )
    }
}

fn encode_multibase(prefix: [u8; 2], key: &[u8]) -> String {
    multibase::encode(Base::Base58Btc, [&prefix[..], key].concat())
}

pub(crate) fn decode_multibase(text: &str) -> Result<Vec<u8>, InvalidKey> {
    let digits = text.strip_prefix('z').filter(|digits| digits.len() <= MAX_MULTIBASE_LEN).ok_or(InvalidKey)?;
    Base::Base58Btc.decode(digits).map_err(|_| InvalidKey)
}
