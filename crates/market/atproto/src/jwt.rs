//! Compact JWTs signed with ES256 or ES256K.
//!
//! This module only encodes and decodes tokens; the `p256` and `k256` crates sign and verify them. `jsonwebtoken`
//! lacks ES256K, and `josekit` needs OpenSSL. `jwt-compact`, `jaws` and `jwt-simple` can provide ES256K, but they
//! enable additional features in dependencies of the API server (`zeroize`, `getrandom`).

use crate::keys::Jwk;
use crate::{PublicKey, Secret, SigningKey};
use data_encoding::BASE64URL_NOPAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const MAX_TOKEN_BYTES: usize = 16 << 10;

/// Returns the current time in seconds since the Unix epoch.
pub fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// A JOSE header.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Header {
    /// The algorithm. [`sign`] sets it from the key.
    pub alg: String,
    /// The token type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub typ: Option<String>,
    /// The ID of the signing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kid: Option<String>,
    /// The public key, in DPoP proofs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwk: Option<Jwk>,
}

impl Header {
    /// Returns a header with the given `typ`.
    pub fn with_type(typ: &str) -> Self {
        Self { typ: Some(typ.into()), ..Self::default() }
    }
}

/// Signs `claims`.
pub fn sign(key: &SigningKey, mut header: Header, claims: &Value) -> Secret {
    header.alg = key.public_key().curve().jwt_algorithm().into();
    let input = [&json!(header), claims].map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
    Secret::new(format!("{input}.{}", BASE64URL_NOPAD.encode(&key.sign(input.as_bytes()))))
}

/// A parsed token whose signature has not been checked.
pub struct Unverified<'a, C> {
    /// The header.
    pub header: Header,
    /// The claims.
    pub claims: C,
    signing_input: &'a str,
    signature: Vec<u8>,
}

impl<'a, C: DeserializeOwned> Unverified<'a, C> {
    /// Parses a token. Returns `None` if it is malformed, lacks a required claim or exceeds 16 KiB.
    pub fn parse(token: &'a str) -> Option<Self> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, claims) = signing_input.split_once('.')?;
        let decode = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).ok();
        Some(Self {
            header: serde_json::from_slice(&decode(header)?).ok()?,
            claims: serde_json::from_slice(&decode(claims)?).ok()?,
            signing_input,
            signature: decode(signature)?,
        })
    }

    /// Whether `key` signed the token with the algorithm that the header names.
    pub fn is_signed_by(&self, key: &PublicKey) -> bool {
        self.header.alg == key.curve().jwt_algorithm()
            && key.verify_malleable(self.signing_input.as_bytes(), &self.signature)
    }
}
