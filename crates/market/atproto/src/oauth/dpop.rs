//! DPoP (RFC 9449): proofs that bind tokens to a key of the client.

use crate::http::{Error, Request, Response, origin};
use crate::jwt::{self, Header};
use crate::{HttpClient, Secret, SigningKey, sha256_base64url};
use http::{HeaderName, header};
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::num::NonZeroUsize;

/// The `typ` header of a proof.
pub const PROOF_TYPE: &str = "dpop+jwt";

const NONCE_CACHE_CAPACITY: NonZeroUsize = NonZeroUsize::new(1024).expect("1024 is not zero");
const MAX_NONCE_BYTES: usize = 512;

/// The claims of a proof.
#[derive(Debug, Serialize, Deserialize)]
pub struct Claims {
    /// A unique ID.
    pub jti: String,
    /// The HTTP method.
    pub htm: String,
    /// The URL without its query.
    pub htu: String,
    /// The time of issue, in seconds since the Unix epoch.
    pub iat: i64,
    /// The server's latest nonce.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nonce: Option<String>,
    /// The hash of the access token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ath: Option<String>,
}

/// Adds a proof to a request, and the access token if there is one.
pub(crate) fn sign_request(
    request: Request,
    key: &SigningKey,
    nonce: Option<String>,
    token: Option<&Secret>,
) -> Request {
    let claims = Claims {
        jti: crate::random_token(),
        htm: request.method.to_string(),
        htu: request.url[..url::Position::AfterPath].into(),
        iat: jwt::now(),
        nonce,
        ath: token.map(|token| sha256_base64url(token.expose())),
    };
    let proof = jwt::sign(
        key,
        Header { jwk: Some(key.public_key().to_jwk()), ..Header::with_type(PROOF_TYPE) },
        &serde_json::json!(claims),
    );
    let request = request.header(HeaderName::from_static("dpop"), proof.expose());
    match token {
        Some(token) => request.header(header::AUTHORIZATION, format!("DPoP {}", token.expose())),
        None => request,
    }
}

/// Sends requests with proofs, and caches the latest nonce of each origin.
pub(super) struct Sender {
    http: HttpClient,
    nonces: Mutex<LruCache<String, String>>,
}

impl Sender {
    pub(super) fn new(http: HttpClient) -> Self {
        Self { http, nonces: Mutex::new(LruCache::new(NONCE_CACHE_CAPACITY)) }
    }

    /// Retries once if the server asks for a new nonce. The request is rebuilt because client assertions are single-use.
    pub(super) async fn send(
        &self,
        key: &SigningKey,
        token: Option<&Secret>,
        build: impl Fn() -> Request,
    ) -> Result<Response, Error> {
        let response = self.send_once(key, token, build()).await?;
        if has_error(&response, "use_dpop_nonce") { self.send_once(key, token, build()).await } else { Ok(response) }
    }

    async fn send_once(&self, key: &SigningKey, token: Option<&Secret>, request: Request) -> Result<Response, Error> {
        let origin = origin(&request.url);
        let nonce = self.nonces().get(&origin).cloned();
        let response = self.http.send(sign_request(request, key, nonce, token)).await?;
        if let Some(nonce) = response.header("dpop-nonce").filter(|nonce| nonce.len() <= MAX_NONCE_BYTES) {
            self.nonces().put(origin, nonce.into());
        }
        Ok(response)
    }

    fn nonces(&self) -> MutexGuard<'_, LruCache<String, String>> {
        self.nonces.lock()
    }
}

/// Authorization servers report the error code in the body, and resource servers in `WWW-Authenticate`.
pub(super) fn has_error(response: &Response, code: &str) -> bool {
    response.status.is_client_error()
        && (response.error_field("error") == code
            || response.header("www-authenticate").is_some_and(|value| value.contains(&format!("error=\"{code}\""))))
}
