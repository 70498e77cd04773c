//! A client of the bidder's API for guests. It binds a key with the single-use secret, logs in by signing a challenge,
//! and requests workload tokens.

use super::loopback;
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use node_api::GuestBoot;
use ring::digest::{SHA256, digest};
use runtime::BoxError;
use serde_json::{Value, json};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{HashAlg, LineEnding, PrivateKey};
use std::time::Duration;
use tokio::net::TcpStream;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct BidderClient {
    boot: GuestBoot,
    /// The host and port of the API.
    authority: String,
    key: PrivateKey,
    login: tokio::sync::Mutex<Login>,
}

enum Login {
    Unbound { bind_secret: String },
    Bound,
    LoggedIn { session_token: String },
}

impl BidderClient {
    pub(super) fn new(boot: GuestBoot, bind_secret: String) -> Result<Self, BoxError> {
        let url = loopback::host_url(&boot.control_plane)?;
        let authority = url.strip_prefix("http://").ok_or("the bidder's URL does not start with http://")?.to_owned();
        let seed = ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(|_| "cannot generate a key")?;
        let key = Ed25519Keypair::from_seed(&seed.expose()).into();
        Ok(Self { boot, authority, key, login: Login::Unbound { bind_secret }.into() })
    }

    pub(super) async fn workload_token(&self, audience: &str) -> Result<String, BoxError> {
        let mut login = self.login.lock().await;
        let session_token = loop {
            *login = match &*login {
                Login::Unbound { bind_secret } => self.bind_key(bind_secret).await?,
                Login::Bound => self.log_in().await?,
                Login::LoggedIn { session_token } => break session_token.clone(),
            };
        };
        let audience_id = data_encoding::HEXLOWER.encode(&digest(&SHA256, audience.as_bytes()).as_ref()[..8]);
        let request = Request::get(format!("/v1/identity/oidc/token/guest-{}-{audience_id}", self.boot.role));
        let response = self.send(request.header("x-vault-token", session_token), Bytes::new()).await?;
        if response.status() == StatusCode::FORBIDDEN {
            // The session has expired, or the bidder has restarted.
            *login = Login::Bound;
        }
        string_at(&parse_response(&response)?, "/data/token")
    }

    /// Asks the bidder to publish the machine's address, which tells the tenant that the machine has started.
    pub(super) async fn report_address(&self, address: &str) -> Result<(), BoxError> {
        let token = self.workload_token(&format!("api://guest-kcp?actx={}", self.boot.role)).await?;
        let record = json!({
            "$type": "com.publicdomainrelay.temp.compute.events.vm.onNetwork", "kind": "iroh", "address": address,
        });
        let event = json!({"acceptUri": self.boot.accept_uri, "acceptCid": self.boot.accept_cid, "record": record});
        let request = Request::post("/v1/events").header(header::AUTHORIZATION, format!("Bearer {token}"));
        parse_response(&self.send(request, event.to_string().into()).await?).map(drop)
    }

    async fn bind_key(&self, bind_secret: &str) -> Result<Login, BoxError> {
        let body = json!({
            "role": self.boot.role, "bind_secret": bind_secret,
            "host_key": self.key.public_key().to_openssh()?, "signature": self.sign(bind_secret)?,
        });
        self.post("/v1/auth/sshsig/bind", &body).await?;
        Ok(Login::Bound)
    }

    async fn log_in(&self) -> Result<Login, BoxError> {
        let role = &self.boot.role;
        let response = self.post("/v1/auth/sshsig/challenge", &json!({"role": role})).await?;
        let challenge = string_at(&response, "/data/challenge")?;
        let body = json!({"role": role, "challenge": challenge, "signature": self.sign(&challenge)?});
        let session_token = string_at(&self.post("/v1/auth/sshsig/login", &body).await?, "/auth/client_token")?;
        Ok(Login::LoggedIn { session_token })
    }

    fn sign(&self, message: &str) -> ssh_key::Result<String> {
        self.key.sign("prove-sshd", HashAlg::Sha512, message.as_bytes())?.to_pem(LineEnding::LF)
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Value, BoxError> {
        parse_response(&self.send(Request::post(path), body.to_string().into()).await?)
    }

    async fn send(&self, request: http::request::Builder, body: Bytes) -> Result<Response<Bytes>, BoxError> {
        let request = request.header(header::HOST, &self.authority).header(header::CONTENT_TYPE, "application/json");
        let request = request.body(Full::new(body))?;
        let exchange = async {
            let stream = TcpStream::connect(&self.authority).await?;
            transport::http1::fetch(stream, request, MAX_RESPONSE_BYTES).await
        };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await?
    }
}

/// Returns the JSON body of a successful response.
pub(super) fn parse_response(response: &Response<Bytes>) -> Result<Value, BoxError> {
    if !response.status().is_success() {
        return Err(format!("{}: {:.300}", response.status(), String::from_utf8_lossy(response.body())).into());
    }
    Ok(serde_json::from_slice(response.body())?)
}

fn string_at(response: &Value, pointer: &str) -> Result<String, BoxError> {
    let value = response.pointer(pointer).and_then(Value::as_str);
    Ok(value.ok_or_else(|| format!("the bidder's response has no string at {pointer}"))?.to_owned())
}
