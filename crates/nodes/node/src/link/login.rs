//! A client for the HTTP API that a bidder (the host of a rented VM) serves to its guests.
//!
//! The guest first *binds* an ed25519 key to its VM with a single-use secret from the bidder. It logs in by signing a
//! challenge with that key, in OpenSSH's SSHSIG format. The session then lets it request JWTs that identify the VM.

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use node_api::GuestBoot;
use runtime::BoxError;
use serde_json::{Value, json};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{HashAlg, LineEnding, PrivateKey};
use std::time::Duration;
use tokio::sync::Mutex;

const SIGNATURE_NAMESPACE: &str = "prove-sshd";
const ON_NETWORK_EVENT: &str = "com.publicdomainrelay.temp.compute.events.vm.onNetwork";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// How much of an error response is quoted in messages.
const MAX_EXCERPT_CHARS: usize = 300;

/// The guest's key and session.
pub(crate) struct GuestClient {
    guest: GuestBoot,
    key: PrivateKey,
    state: Mutex<LoginState>,
}

struct LoginState {
    /// Present until the bidder has confirmed the key.
    bind_secret: Option<String>,
    session_token: Option<String>,
}

impl GuestClient {
    pub(super) fn new(guest: GuestBoot, bind_secret: String) -> Result<Self, BoxError> {
        let seed = ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(|_| "cannot generate a key")?;
        let key = Ed25519Keypair::from_seed(&seed.expose()).into();
        Ok(Self { guest, key, state: Mutex::new(LoginState { bind_secret: Some(bind_secret), session_token: None }) })
    }

    /// Requests a JWT for `audience`, and logs in first if necessary.
    pub(super) async fn workload_token(&self, audience: &str) -> Result<String, BoxError> {
        let mut state = self.state.lock().await;
        if let Some(bind_secret) = &state.bind_secret {
            self.bind_key(bind_secret).await?;
            state.bind_secret = None;
        }
        let session_token = match &state.session_token {
            Some(token) => token,
            None => state.session_token.insert(self.log_in().await?),
        };
        let path = token_path(&self.guest.role, audience);
        let response = self.send(Request::get(&path).header("x-vault-token", session_token), Bytes::new()).await?;
        if response.status() == StatusCode::FORBIDDEN {
            // The session has expired, or the bidder has restarted.
            state.session_token = None;
        }
        string_at(&parse_response(&path, &response)?, "/data/token")
    }

    /// Asks the bidder to publish the address at which peers reach the VM through iroh (peer-to-peer QUIC).
    pub(super) async fn report_address(&self, address: &str) -> Result<(), BoxError> {
        const PATH: &str = "/v1/events";
        // This audience names the bidder's own API, and `role` is the bidder's name for this VM.
        let token = self.workload_token(&format!("api://guest-kcp?actx={}", self.guest.role)).await?;
        // The URI and content hash (CID) of the record that accepted the bidder's offer identify the rental.
        let event = json!({
            "acceptUri": self.guest.accept_uri,
            "acceptCid": self.guest.accept_cid,
            "record": {"$type": ON_NETWORK_EVENT, "kind": "iroh", "address": address},
        });
        let request = Request::post(PATH).header(header::AUTHORIZATION, format!("Bearer {token}"));
        parse_response(PATH, &self.send(request, event.to_string().into()).await?).map(drop)
    }

    async fn bind_key(&self, bind_secret: &str) -> Result<(), BoxError> {
        let body = json!({
            "role": self.guest.role,
            "bind_secret": bind_secret,
            "host_key": self.key.public_key().to_openssh()?,
            "signature": self.sign(bind_secret)?,
        });
        self.post("/v1/auth/sshsig/bind", &body).await.map(drop)
    }

    /// Returns a new session token.
    async fn log_in(&self) -> Result<String, BoxError> {
        let role = &self.guest.role;
        let response = self.post("/v1/auth/sshsig/challenge", &json!({"role": role})).await?;
        let challenge = string_at(&response, "/data/challenge")?;
        let body = json!({"role": role, "challenge": challenge, "signature": self.sign(&challenge)?});
        string_at(&self.post("/v1/auth/sshsig/login", &body).await?, "/auth/client_token")
    }

    fn sign(&self, message: &str) -> ssh_key::Result<String> {
        self.key.sign(SIGNATURE_NAMESPACE, HashAlg::Sha512, message.as_bytes())?.to_pem(LineEnding::LF)
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Value, BoxError> {
        parse_response(path, &self.send(Request::post(path), body.to_string().into()).await?)
    }

    async fn send(&self, request: http::request::Builder, body: Bytes) -> Result<Response<Bytes>, BoxError> {
        let url = &self.guest.control_plane;
        let result = tokio::time::timeout(REQUEST_TIMEOUT, send_on_new_connection(url, request, body)).await;
        let result = result.unwrap_or_else(|_| Err("timed out".into()));
        result.map_err(|error| format!("cannot reach the bidder at {url}: {}", runtime::error_chain(&*error)).into())
    }
}

async fn send_on_new_connection(
    server_url: &str,
    request: http::request::Builder,
    body: Bytes,
) -> Result<Response<Bytes>, BoxError> {
    let uri: http::Uri = server_url.parse()?;
    let authority = uri.authority().filter(|_| uri.scheme_str() == Some("http")).ok_or("not an http:// URL")?;
    let stream = tokio::net::TcpStream::connect((authority.host(), authority.port_u16().unwrap_or(80))).await?;
    stream.set_nodelay(true)?;
    let request = request.header(header::HOST, authority.as_str()).header(header::CONTENT_TYPE, "application/json");
    transport::http1::fetch(stream, request.body(Full::new(body))?, MAX_RESPONSE_BYTES).await
}

/// Returns the path of a token, which names the audience by the first 16 hexadecimal digits of its SHA-256 digest.
fn token_path(role: &str, audience: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, audience.as_bytes());
    let prefix = digest.as_ref().first_chunk().expect("a digest has 32 bytes");
    format!("/v1/identity/oidc/token/guest-{role}-{:016x}", u64::from_be_bytes(*prefix))
}

fn parse_response(path: &str, response: &Response<Bytes>) -> Result<Value, BoxError> {
    if !response.status().is_success() {
        return Err(format!("the bidder answered {path} with {}", describe_rejection(response)).into());
    }
    serde_json::from_slice(response.body()).map_err(|_| format!("the bidder's response to {path} is not JSON").into())
}

fn string_at(response: &Value, pointer: &str) -> Result<String, BoxError> {
    let value = response.pointer(pointer).and_then(Value::as_str);
    Ok(value.ok_or_else(|| format!("the bidder's response has no string at {pointer}"))?.to_owned())
}

/// Returns the status of an error response and the start of its body.
pub(super) fn describe_rejection(response: &Response<Bytes>) -> String {
    let excerpt: String = String::from_utf8_lossy(response.body()).chars().take(MAX_EXCERPT_CHARS).collect();
    format!("{}: {excerpt}", response.status())
}
