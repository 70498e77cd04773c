//! Verifies DPoP proofs (RFC 9449): single-use JWTs that show that an OAuth client holds the key of its tokens.

use crate::error::{Error, Result};
use crate::pds::PdsState;
use atproto::jwt::{self, Unverified};
use atproto::oauth::dpop::{Claims, PROOF_TYPE};
use atproto::{PublicKey, Url, sha256, sha256_base64url};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};

/// A nonce is valid during its period and the next one.
const NONCE_PERIOD_SECS: i64 = 120;
/// The largest accepted difference between `iat` and the server's clock.
const MAX_CLOCK_SKEW_SECS: i64 = 60;
const MAX_USED_IDS: usize = 200_000;

pub(in crate::pds) struct DpopVerifier {
    origin: String,
    /// Changes at each start, which invalidates the proofs whose IDs were lost with the process.
    nonce_secret: String,
    used_ids: Mutex<UsedIds>,
}

/// The hashes of recent `jti` claims.
#[derive(Default)]
struct UsedIds {
    hashes: HashSet<[u8; 32]>,
    by_expiry: VecDeque<(i64, [u8; 32])>,
}

pub(in crate::pds) async fn add_dpop_nonce(pds: PdsState, response: Response) -> Response {
    ([("dpop-nonce", pds.dpop.nonce_at(jwt::now()))], response).into_response()
}

impl DpopVerifier {
    pub(in crate::pds) fn new(url: &Url) -> Self {
        Self { origin: atproto::http::origin(url), nonce_secret: atproto::random_token(), used_ids: Mutex::default() }
    }

    /// Verifies the proof of a request, and returns the key that signed it.
    pub(in crate::pds) fn verify(&self, request: &Parts, access_token: Option<&str>) -> Result<PublicKey> {
        let status = if access_token.is_some() { StatusCode::UNAUTHORIZED } else { StatusCode::BAD_REQUEST };
        let invalid = |reason| Error::new(status, "invalid_dpop_proof", format!("the DPoP proof {reason}"));
        let proof = request.headers.get("dpop").and_then(|value| Unverified::<Claims>::parse(value.to_str().ok()?));
        let proof = proof
            .filter(|proof| proof.header.typ.as_deref() == Some(PROOF_TYPE))
            .ok_or_else(|| invalid("is missing or malformed"))?;
        let claims = &proof.claims;
        let now = jwt::now();
        if ![now, now - NONCE_PERIOD_SECS].map(|time| Some(self.nonce_at(time))).contains(&claims.nonce) {
            return Err(Error::new(status, "use_dpop_nonce", "retry with the nonce of the DPoP-Nonce header"));
        }
        let url = format!("{}{}", self.origin, request.uri.path());
        if claims.htm != request.method.as_str()
            || claims.htu.split(['?', '#']).next() != Some(&url)
            || claims.ath != access_token.map(sha256_base64url)
        {
            return Err(invalid("is for another method, URL or token"));
        }
        let key = proof.header.jwk.as_ref().and_then(|jwk| jwk.public_key().ok()).filter(|key| proof.is_signed_by(key));
        let key = key.ok_or_else(|| invalid("has a bad signature"))?;
        if !self.accept_once(&claims.jti, claims.iat)? {
            return Err(invalid("is stale or was used before"));
        }
        Ok(key)
    }

    /// Records the ID of a proof or client assertion. Returns false if it is a replay or was not issued recently.
    pub(super) fn accept_once(&self, id: &str, issued_at: i64) -> Result<bool> {
        let now = jwt::now();
        let hash = sha256(id);
        let mut used = self.used_ids.lock();
        while let Some((_, expired)) = used.by_expiry.pop_front_if(|(expiry, _)| *expiry < now) {
            used.hashes.remove(&expired);
        }
        if used.hashes.len() >= MAX_USED_IDS {
            return Err(Error::new(
                StatusCode::TOO_MANY_REQUESTS,
                "RateLimitExceeded",
                "too many OAuth requests; retry later",
            ));
        }
        let is_new =
            (now - MAX_CLOCK_SKEW_SECS..=now + MAX_CLOCK_SKEW_SECS).contains(&issued_at) && used.hashes.insert(hash);
        if is_new {
            used.by_expiry.push_back((now + 2 * MAX_CLOCK_SKEW_SECS, hash));
        }
        Ok(is_new)
    }

    fn nonce_at(&self, time: i64) -> String {
        sha256_base64url(format!("{} {}", time / NONCE_PERIOD_SECS, self.nonce_secret))
    }
}
