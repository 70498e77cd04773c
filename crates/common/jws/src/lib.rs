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
pub struct UnverifiedToken<'a> {
    header: Header,
    signing_input: &'a [u8],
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
pub struct Key {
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

impl<'a> UnverifiedToken<'a> {
    /// Returns `None` if the token is malformed or exceeds 16 KiB.
    pub fn parse(token: &'a str) -> Option<Self> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, claims) = signing_input.split_once('.')?;
        let claims: Value = serde_json::from_slice(&decode(claims)?).ok()?;
        Some(Self {
            header: serde_json::from_slice(&decode(header)?).ok()?,
            signing_input: signing_input.as_bytes(),
            signature: decode(signature)?,
            claims: Some(claims).filter(Value::is_object)?,
        })
    }

    /// The unverified `iss` claim. Use it only to select the keys.
    pub fn issuer(&self) -> &str {
        self.claims["iss"].as_str().unwrap_or_default()
    }

    /// The unverified claims. Use them only to select a rule, before [`Self::verify`].
    pub fn claims(&self) -> &Value {
        &self.claims
    }

    /// Whether a published key can verify the token. That excludes a signature with a shared secret.
    pub fn has_supported_algorithm(&self) -> bool {
        let algorithm = self.header.alg.as_str();
        rsa_parameters(algorithm).is_some() || matches!(algorithm, "ES256" | "ES384")
    }

    /// Whether any of `keys` matches the token's key ID.
    pub fn has_key(&self, keys: &[Key]) -> bool {
        keys.iter().any(|key| self.header.kid.is_empty() || key.id == self.header.kid)
    }

    /// Returns the claims if one of `keys` signed the token.
    pub fn verify(self, keys: &[Key]) -> Option<Value> {
        let mut candidates = keys.iter().filter(|key| self.header.kid.is_empty() || key.id == self.header.kid);
        let is_valid = candidates.any(|key| key.verifies(&self.header.alg, self.signing_input, &self.signature));
        is_valid.then_some(self.claims)
    }
}

impl Key {
    fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        if self.algorithm.as_deref().is_some_and(|allowed| allowed != algorithm) {
            return false;
        }
        match &self.material {
            Material::Rsa { n, e } => rsa_parameters(algorithm).is_some_and(|parameters| {
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature).is_ok()
            }),
            Material::Elliptic { curve, point } => ecdsa_algorithm(algorithm, curve)
                .is_some_and(|algorithm| UnparsedPublicKey::new(algorithm, point).verify(message, signature).is_ok()),
        }
    }

    fn parse(key: &Value) -> Option<Self> {
        let string_field = |field: &str| key[field].as_str();
        let base64_field = |field: &str| URL_SAFE_NO_PAD.decode(string_field(field)?.trim_end_matches('=')).ok();
        if string_field("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let material = match string_field("kty")? {
            "RSA" => Material::Rsa { n: base64_field("n")?, e: base64_field("e")? },
            "EC" => Material::Elliptic {
                curve: string_field("crv")?.to_owned(),
                // The tag 4 marks an uncompressed point (SEC 1).
                point: [vec![4], base64_field("x")?, base64_field("y")?].concat(),
            },
            _ => return None,
        };
        let id = string_field("kid").unwrap_or_default().to_owned();
        Some(Self { id, algorithm: string_field("alg").map(str::to_owned), material })
    }
}

/// Parses a JSON Web Key Set, skipping unsupported keys.
pub fn parse_key_set(set: &Value) -> Vec<Key> {
    set["keys"].as_array().into_iter().flatten().filter_map(Key::parse).take(MAX_KEYS).collect()
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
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

fn ecdsa_algorithm(algorithm: &str, curve: &str) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match (algorithm, curve) {
        ("ES256", "P-256") => &signature::ECDSA_P256_SHA256_FIXED,
        ("ES384", "P-384") => &signature::ECDSA_P384_SHA384_FIXED,
        _ => return None,
    })
}
