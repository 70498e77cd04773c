//! Parses JSON Web Tokens and verifies their signatures with an issuer's published keys.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;
use serde_json::Value;

const MAX_TOKEN_BYTES: usize = 16 * 1024;
/// Maximum number of keys per issuer.
const MAX_KEYS: usize = 64;

/// A token whose signature has not been checked.
#[derive(Debug)]
pub(super) struct Unverified<'a> {
    header: Header,
    signed: &'a [u8],
    signature: Vec<u8>,
    claims: Value,
}

#[derive(Debug, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    kid: String,
}

/// The public key of an issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    id: String,
    /// Restricts the key to one algorithm. If `None`, any algorithm for its key type is accepted.
    algorithm: Option<String>,
    material: Material,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Material {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// An uncompressed point, and its curve.
    Elliptic {
        curve: String,
        point: Vec<u8>,
    },
}

impl<'a> Unverified<'a> {
    pub(super) fn parse(token: &'a str) -> Option<Self> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let claims: Value = serde_json::from_slice(&decode(claims)?).ok()?;
        Some(Self {
            header: serde_json::from_slice(&decode(header)?).ok()?,
            signed: signed.as_bytes(),
            signature: decode(signature)?,
            claims: Some(claims).filter(Value::is_object)?,
        })
    }

    /// The unverified `iss` claim. Use it only to select the keys.
    pub(super) fn issuer(&self) -> &str {
        self.claims["iss"].as_str().unwrap_or_default()
    }

    /// Whether any of `keys` matches the token's key ID.
    pub(super) fn has_key(&self, keys: &[Key]) -> bool {
        keys.iter().any(|key| self.header.kid.is_empty() || key.id == self.header.kid)
    }

    /// Returns the claims if one of `keys` signed the token.
    pub(super) fn verify(self, keys: &[Key]) -> Option<Value> {
        let mut candidates = keys.iter().filter(|key| self.header.kid.is_empty() || key.id == self.header.kid);
        let signed = candidates.any(|key| key.signed(&self.header.alg, self.signed, &self.signature));
        signed.then_some(self.claims)
    }
}

impl Key {
    fn signed(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        if self.algorithm.as_deref().is_some_and(|only| only != algorithm) {
            return false;
        }
        match &self.material {
            Material::Rsa { n, e } => rsa(algorithm).is_some_and(|parameters| {
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature).is_ok()
            }),
            Material::Elliptic { curve, point } => elliptic(algorithm, curve)
                .is_some_and(|algorithm| UnparsedPublicKey::new(algorithm, point).verify(message, signature).is_ok()),
        }
    }

    fn parse(key: &Value) -> Option<Self> {
        let text = |field: &str| key[field].as_str();
        let bytes = |field: &str| URL_SAFE_NO_PAD.decode(text(field)?.trim_end_matches('=')).ok();
        if text("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let material = match text("kty")? {
            "RSA" => Material::Rsa { n: bytes("n")?, e: bytes("e")? },
            "EC" => Material::Elliptic {
                curve: text("crv")?.to_owned(),
                point: [vec![4], bytes("x")?, bytes("y")?].concat(),
            },
            _ => return None,
        };
        let id = text("kid").unwrap_or_default().to_owned();
        Some(Self { id, algorithm: text("alg").map(str::to_owned), material })
    }
}

/// Parses a JSON Web Key Set, skipping unsupported keys.
pub(super) fn keys(set: &Value) -> Vec<Key> {
    set["keys"].as_array().into_iter().flatten().filter_map(Key::parse).take(MAX_KEYS).collect()
}

fn rsa(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn elliptic(algorithm: &str, curve: &str) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match (algorithm, curve) {
        ("ES256", "P-256") => &signature::ECDSA_P256_SHA256_FIXED,
        ("ES384", "P-384") => &signature::ECDSA_P384_SHA384_FIXED,
        _ => return None,
    })
}
