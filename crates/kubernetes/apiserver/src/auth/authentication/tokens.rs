//! ES256 JSON Web Tokens, signed by the server's own key: ServiceAccount and join tokens.
//!
//! A new node presents a join token once, to obtain its client certificate.

use crate::pki::{Binding, SigningKey};
use crate::storage::meta;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::signature::{ECDSA_P256_SHA256_FIXED, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The API server's own audience. It is also the prefix of every cluster's issuer.
pub(crate) const AUDIENCE: &str = "https://kubernetes.default.svc.cluster.local";
/// The audience of join tokens, which prevents their use for API requests.
pub(crate) const JOIN_AUDIENCE: &str = "socialweb.computer/node-join";
const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// The `iss` claim of a cluster's tokens. One key signs the tokens of all clusters, so external verifiers rely on the
/// issuer to reject tokens from other clusters.
pub(crate) fn issuer(cluster: &str) -> String {
    format!("{AUDIENCE}/clusters/{cluster}")
}

/// The payload of a token. Times are in Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claims {
    /// Audiences.
    pub(crate) aud: Vec<String>,
    /// Expiry. A token without one is valid for as long as its Secret contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exp: Option<i64>,
    /// Issued at.
    pub(crate) iat: i64,
    /// Not valid before.
    pub(crate) nbf: i64,
    /// Issuer.
    pub(crate) iss: String,
    /// Unique token ID.
    pub(crate) jti: String,
    /// `system:serviceaccount:<namespace>:<name>` or `system:node:<name>`.
    pub(crate) sub: String,
    /// The only cluster on this server in which the token is valid.
    #[serde(rename = "socialweb.computer/cluster")]
    pub(crate) cluster: String,
    /// Set in ServiceAccount tokens.
    #[serde(rename = "kubernetes.io", default, skip_serializing_if = "Option::is_none")]
    pub(crate) kubernetes: Option<BoundObjects>,
    #[serde(flatten)]
    pub(crate) binding: Binding,
}

impl Claims {
    /// Creates claims that are valid from now for `lifetime_seconds`, or without expiry if that is `None`.
    pub(crate) fn new(cluster: &str, sub: String, aud: Vec<String>, lifetime_seconds: Option<i64>) -> Self {
        let now = jiff::Timestamp::now().as_second();
        Self {
            aud,
            exp: lifetime_seconds.map(|lifetime_seconds| now.saturating_add(lifetime_seconds)),
            iat: now,
            nbf: now,
            iss: issuer(cluster),
            jti: uuid::Uuid::new_v4().to_string(),
            sub,
            cluster: cluster.to_owned(),
            kubernetes: None,
            binding: Binding::default(),
        }
    }

    /// Checks that the token is valid at `now`.
    pub(super) fn check_time(&self, now: i64) -> Result<(), TokenError> {
        if now < self.nbf || self.exp.is_some_and(|expires_at| now >= expires_at) {
            return Err(TokenError::Time);
        }
        Ok(())
    }

    /// Creates the claims of a ServiceAccount token.
    pub(crate) fn for_service_account(
        cluster: &str,
        bound: BoundObjects,
        aud: Vec<String>,
        lifetime_seconds: Option<i64>,
    ) -> Self {
        let sub = format!("system:serviceaccount:{}:{}", bound.namespace, bound.serviceaccount.name);
        Self { kubernetes: Some(bound), ..Self::new(cluster, sub, aud, lifetime_seconds) }
    }
}

/// The objects to which a ServiceAccount token is bound. Deleting one of them invalidates the token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BoundObjects {
    /// Namespace of the account.
    pub(crate) namespace: String,
    /// The account.
    pub(crate) serviceaccount: Reference,
    /// A Pod, if bound to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod: Option<Reference>,
    /// A Secret, if bound to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<Reference>,
    /// The Pod's node, or the Node that it is bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<Reference>,
    /// The requested expiry of a token whose lifetime the server has extended, as a Unix time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) warnafter: Option<i64>,
}

/// Name and uid of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) uid: String,
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    kid: String,
}

/// The reason that a token was rejected. It is logged, but not sent to the client.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum TokenError {
    #[error("the token is malformed")]
    Malformed,
    #[error("the token is not signed by this server")]
    Signature,
    #[error("the token was not issued by this server")]
    Issuer,
    #[error("the token is not valid at this time")]
    Time,
}

/// Signs a token.
pub(crate) fn sign(key: &SigningKey, claims: &Claims) -> Result<String, TokenError> {
    let header = Header { alg: "ES256".into(), kid: key.id.clone() };
    let encode_part = |json: Result<Vec<u8>, serde_json::Error>| {
        json.map(|bytes| URL_SAFE_NO_PAD.encode(bytes)).map_err(|_| TokenError::Malformed)
    };
    let signing_input =
        format!("{}.{}", encode_part(serde_json::to_vec(&header))?, encode_part(serde_json::to_vec(claims))?);
    let signature = key.pair.sign(&key.random, signing_input.as_bytes()).map_err(|_| TokenError::Signature)?;
    Ok(format!("{signing_input}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Returns the ID of the key that a token's header names. Does not verify the token.
pub(crate) fn key_id(token: &str) -> Result<String, TokenError> {
    let (header, _) = token.split_once('.').filter(|_| token.len() <= MAX_TOKEN_BYTES).ok_or(TokenError::Malformed)?;
    let header = URL_SAFE_NO_PAD.decode(header).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice::<Header>(&header).map(|header| header.kid).map_err(|_| TokenError::Malformed)
}

/// Verifies a token's signature, issuer and validity at `now` (Unix seconds). The caller must check the audience.
pub(crate) fn verify(key: &SigningKey, token: &str, now: i64) -> Result<Claims, TokenError> {
    if token.len() > MAX_TOKEN_BYTES {
        return Err(TokenError::Malformed);
    }
    let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed);
    let (signing_input, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, claims) = signing_input.split_once('.').ok_or(TokenError::Malformed)?;
    let header: Header = serde_json::from_slice(&decode(header)?).map_err(|_| TokenError::Malformed)?;
    if header.alg != "ES256" || header.kid != key.id {
        return Err(TokenError::Signature);
    }
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key.pair.public_key().as_ref())
        .verify(signing_input.as_bytes(), &decode(signature)?)
        .map_err(|_| TokenError::Signature)?;
    let claims: Claims = serde_json::from_slice(&decode(claims)?).map_err(|_| TokenError::Malformed)?;
    if claims.iss != issuer(&claims.cluster) {
        return Err(TokenError::Issuer);
    }
    claims.check_time(now)?;
    Ok(claims)
}

/// The `type` of Secrets that hold a long-lived ServiceAccount token.
pub(crate) const SECRET_TYPE: &str = "kubernetes.io/service-account-token";

/// Whether `secret` is a token Secret that contains `token`.
pub(crate) fn is_in_secret(secret: &Value, token: &str) -> bool {
    secret["type"] == SECRET_TYPE && meta::string_field(&secret["data"], "token") == STANDARD.encode(token)
}

#[cfg(test)]
mod tests {

    use super::*;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};

    fn key() -> SigningKey {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new()).unwrap();
        SigningKey::new(pkcs8.as_ref()).unwrap()
    }

    fn claims() -> Claims {
        Claims {
            aud: vec![AUDIENCE.into()],
            exp: Some(200),
            iat: 100,
            nbf: 100,
            iss: issuer("c"),
            jti: "id".into(),
            sub: "system:serviceaccount:a:b".into(),
            cluster: "c".into(),
            kubernetes: Some(BoundObjects { namespace: "a".into(), ..BoundObjects::default() }),
            binding: Binding { node_claim: Some("uid".into()), parent: None },
        }
    }

    #[test]
    fn tokens_verify_only_within_their_validity() {
        let key = key();
        let token = sign(&key, &claims()).unwrap();
        assert_eq!(verify(&key, &token, 150), Ok(claims()));
        assert_eq!(verify(&key, &token, 99), Err(TokenError::Time));
        assert_eq!(verify(&key, &token, 200), Err(TokenError::Time));
    }

    #[test]
    fn rejects_forged_and_malformed_tokens() {
        let key = key();
        let token = sign(&key, &claims()).unwrap();
        let wrong_key_token = sign(&super::tests::key(), &claims()).unwrap();
        assert_eq!(verify(&key, &wrong_key_token, 150), Err(TokenError::Signature));
        let parts: Vec<&str> = token.split('.').collect();
        let unsigned_header = URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"none","kid":"{}"}}"#, key.id));
        assert_eq!(verify(&key, &format!("{unsigned_header}.{}.", parts[1]), 150), Err(TokenError::Signature));
        let mut tampered = claims();
        tampered.cluster = "d".into();
        let tampered = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&tampered).unwrap());
        assert_eq!(verify(&key, &format!("{}.{tampered}.{}", parts[0], parts[2]), 150), Err(TokenError::Signature));
        let mut wrong_issuer = claims();
        wrong_issuer.iss = "https://elsewhere".into();
        assert_eq!(verify(&key, &sign(&key, &wrong_issuer).unwrap(), 150), Err(TokenError::Issuer));
        for malformed in ["", "a", "a.b", "a.b.c", "....", &"x".repeat(20_000)] {
            assert_eq!(verify(&key, malformed, 150), Err(TokenError::Malformed), "{malformed:.20}");
        }
    }
}
