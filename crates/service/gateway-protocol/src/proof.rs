//! The exchange in which a gateway without TLS proves that it knows a token, before a client sends it the token.
//!
//! Any user of the host can listen on the gateway's port while the server is down. The gateway stores the hash of each
//! token, and such a listener does not have it. The proof covers the gateway's origin, so a listener cannot relay the
//! challenge to a gateway that has moved to another port.

use crate::tokens::{API_PREFIX, SESSION_PREFIX, account_key_after, without_selection};
use atproto::Url;
use atproto::http::origin;
use data_encoding::HEXLOWER;
use serde::Deserialize;

/// The path of the request.
pub const PATH: &str = "/token-proof";
/// The response header with the proof.
pub const HEADER: &str = "socialweb-token-proof";
/// The number of hexadecimal digits at the start of a token's hash that identify the token.
pub const ID_DIGITS: usize = 16;

/// The parameters of the request.
#[derive(Deserialize)]
pub struct Query {
    /// The token's prefix and account key.
    pub account: String,
    /// The start of the token's hash.
    pub id: String,
    /// The client's random value.
    pub nonce: String,
}

/// Returns the proof of the gateway at `origin`. The secret is last, so the hash cannot be extended.
pub fn compute(origin: &str, nonce: &str, token_hash: &str) -> String {
    atproto::sha256_base64url(format!("token-proof {origin} {nonce} {token_hash}"))
}

/// A successful response lacks the right proof.
#[derive(Debug, thiserror::Error)]
#[error("the token was not sent, because another program listens at {0}; check that the server runs, and its URL")]
pub struct WrongProof(String);

/// A request for a proof, and its expected result.
pub struct Challenge {
    /// The URL to get. It does not reveal the token.
    pub url: Url,
    expected: String,
}

impl Challenge {
    /// Returns `None` if TLS identifies the server of `url`, or if no gateway has issued `token`. The caller must resolve
    /// `localhost` to 127.0.0.1, because another program can listen on the same port of `::1`.
    pub fn new(url: &Url, token: &str) -> Option<Self> {
        if url.scheme() != "http" {
            return None;
        }
        let is_api_token = token.starts_with(API_PREFIX);
        let prefix = if is_api_token { API_PREFIX } else { SESSION_PREFIX };
        let account = format!("{prefix}{}", account_key_after(prefix, token)?);
        let hashed_part = if is_api_token { token } else { without_selection(token) };
        let hash = HEXLOWER.encode(&atproto::sha256(hashed_part));
        let nonce = atproto::random_token();
        let mut url = url.join(PATH).expect("the path is constant and valid");
        url.query_pairs_mut()
            .append_pair("account", &account)
            .append_pair("id", &hash[..ID_DIGITS])
            .append_pair("nonce", &nonce);
        let expected = compute(&origin(&url).replace("//localhost", "//127.0.0.1"), &nonce, &hash);
        Some(Self { url, expected })
    }

    /// Checks the value of [`HEADER`] in a successful response.
    pub fn verify(&self, proof: Option<&str>) -> Result<(), WrongProof> {
        if proof == Some(self.expected.as_str()) { Ok(()) } else { Err(WrongProof(origin(&self.url))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_needs_the_hash_the_nonce_and_the_same_port() {
        let token = format!("{SESSION_PREFIX}{}_secret", "0".repeat(32));
        let hash = HEXLOWER.encode(&atproto::sha256(&token));
        let url = "http://localhost:8000/v2/web?digest=a".parse().unwrap();
        let challenge = Challenge::new(&url, &format!("{token}.selection")).unwrap();
        assert_eq!(challenge.url.path(), PATH);
        assert!(!challenge.url.as_str().contains("secret") && !challenge.url.as_str().contains(&hash));
        let (_, nonce) = challenge.url.query_pairs().find(|(name, _)| name == "nonce").unwrap();
        challenge.verify(Some(&compute("http://127.0.0.1:8000", &nonce, &hash))).unwrap();
        for wrong in [
            compute("http://127.0.0.1:8001", &nonce, &hash),
            compute("http://127.0.0.1:8000", "earlier", &hash),
            compute("http://127.0.0.1:8000", &nonce, &hash[..ID_DIGITS]),
        ] {
            challenge.verify(Some(&wrong)).unwrap_err();
        }
        challenge.verify(None).unwrap_err();
        assert!(Challenge::new(&"https://gateway.test".parse().unwrap(), &token).is_none());
    }
}
