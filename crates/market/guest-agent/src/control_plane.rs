//! A client for the guest control plane.
//!
//! The guest first registers (*binds*) its Ed25519 SSH host key with a secret from the bidder, which then publishes
//! that key. The guest logs in by signing a challenge with the key. With the resulting *login token*, it requests
//! workload tokens.
//!
//! The login token is kept in a file, so that all processes of the agent share one session.

mod transport;

use crate::files;
use atproto::Secret;
use data_encoding::HEXLOWER;
use http::{Request, StatusCode, header};
use market_protocol::RecordType;
use market_protocol::bidder::guest::{BIDDER_CONFIG_PATH, BIND_SECRET_PATH, BidderConfig};
use market_protocol::guest_tools::{CHUNK_BYTES, DOWNLOAD_PATH};
use runtime::{Attempts, BackoffOptions, BoxError};
use serde_json::{Value, json};
use ssh_key::{HashAlg, LineEnding, PrivateKey};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::Mutex;

const HOST_KEY_PATH: &str = "/etc/ssh/ssh_host_ed25519_key";
const SIGNATURE_NAMESPACE: &str = "prove-sshd";
const RETRY: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(100), max: Duration::from_secs(5), factor: 2.0, jitter: 0.2 };

type Result<T> = std::result::Result<T, ControlPlaneError>;

/// A failed request to the bidder.
#[derive(Debug, thiserror::Error)]
pub enum ControlPlaneError {
    /// The bidder did not answer.
    #[error("cannot reach the bidder: {0}")]
    Unreachable(String),
    /// The bidder answered with an error.
    #[error("the bidder answered with {status}: {message}")]
    Rejected {
        /// The HTTP status.
        status: StatusCode,
        /// The bidder's explanation.
        message: String,
    },
    /// The SSH server has not generated its key yet.
    #[error("the SSH host key {HOST_KEY_PATH} does not exist")]
    NoHostKey,
    /// A file of the guest or a response of the bidder is unusable.
    #[error("{0}")]
    Invalid(String),
}

impl ControlPlaneError {
    /// Returns whether the same request can succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::NoHostKey => true,
            Self::Rejected { status, .. } => status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS,
            Self::Invalid(_) => false,
        }
    }
}

fn invalid(error: impl ToString) -> ControlPlaneError {
    ControlPlaneError::Invalid(error.to_string())
}

/// A guest's session with its bidder.
///
/// Each method retries for as long as the bidder is unavailable, so a caller with a deadline must apply a timeout.
pub struct ControlPlane {
    root: PathBuf,
    config: Arc<BidderConfig>,
    address: SocketAddr,
    /// Held during a login, so that concurrent requests share its result.
    login_lock: Mutex<()>,
}

impl ControlPlane {
    pub(crate) fn new(root: &Path, config: Arc<BidderConfig>) -> std::result::Result<Self, BoxError> {
        let address = config.base.strip_prefix("http://").and_then(|address| address.parse().ok());
        let address = address.ok_or_else(|| format!("{BIDDER_CONFIG_PATH}: base must have the form http://IP:PORT"))?;
        Ok(Self { root: root.into(), config, address, login_lock: Mutex::new(()) })
    }

    /// Returns the address of the guest control plane.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts a new session, and binds the host key first if necessary.
    pub async fn log_in(&self) -> Result<()> {
        retry(|| async {
            let _guard = self.login_lock.lock().await;
            self.try_log_in().await.map(drop)
        })
        .await
    }

    /// Requests a workload token for `audience`. It is valid for five minutes.
    pub async fn token(&self, audience: &str) -> Result<Secret> {
        retry(|| self.try_token(audience)).await
    }

    /// Asks the bidder to sign a record and to publish it as an event of the VM's contract.
    pub async fn publish<T: RecordType>(&self, record: &T) -> Result<()> {
        let mut record = serde_json::to_value(record).map_err(invalid)?;
        let fields = record.as_object_mut().ok_or_else(|| invalid("a record must be a JSON object"))?;
        fields.retain(|_, value| !value.is_null());
        fields.insert("$type".into(), T::NSID.into());
        let accept = &self.contract()?["accept"];
        let event = json!({"acceptUri": accept["uri"], "acceptCid": accept["cid"], "record": record});
        retry(|| async {
            let bearer = format!("Bearer {}", self.try_token(&self.config.audience).await?.expose());
            let request = Request::post("/v1/events").header(header::AUTHORIZATION, bearer);
            transport::send(self.address, request, Some(&event)).await.map(drop)
        })
        .await
    }

    /// Reads `accept.json`, which refers to the contract's records as `accept`, `rfp`, `bid`, `bid_config` and `vm`.
    pub fn contract(&self) -> Result<Value> {
        files::read_json(&self.path(&self.config.accept_path)).map_err(invalid)
    }

    /// Downloads one chunk of a guest tool.
    pub(crate) async fn tool_chunk(&self, sha256: &str, offset: u64) -> Result<bytes::Bytes> {
        let path = format!("{DOWNLOAD_PATH}/{sha256}/{offset}");
        retry(|| transport::fetch(self.address, Request::get(path.as_str()), None, CHUNK_BYTES)).await
    }

    async fn try_token(&self, audience: &str) -> Result<Secret> {
        let stored = self.stored_login_token();
        if let Some(login_token) = &stored {
            match self.request_token(login_token, audience).await {
                // The session has expired, or the bidder has restarted.
                Err(ControlPlaneError::Rejected { status: StatusCode::FORBIDDEN, .. }) => {}
                result => return result,
            }
        }
        let login_token = {
            let _guard = self.login_lock.lock().await;
            match self.stored_login_token() {
                Some(newer) if Some(&newer) != stored.as_ref() => newer,
                _ => self.try_log_in().await?,
            }
        };
        self.request_token(&login_token, audience).await
    }

    async fn request_token(&self, login_token: &Secret, audience: &str) -> Result<Secret> {
        let audience_hash = HEXLOWER.encode(&atproto::sha256(audience)[..8]);
        let request = Request::get(format!("/v1/identity/oidc/token/guest-{}-{audience_hash}", self.config.role));
        let request = request.header("x-vault-token", login_token.expose());
        string_at(&transport::send(self.address, request, None).await?, "/data/token").map(Secret::new)
    }

    fn stored_login_token(&self) -> Option<Secret> {
        let text = fs::read_to_string(self.path(&self.config.token_path)).ok()?;
        let token = text.trim();
        (!token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic())).then(|| Secret::new(token))
    }

    async fn try_log_in(&self) -> Result<Secret> {
        let key = self.host_key()?;
        let role = &self.config.role;
        self.bind(&key).await?;
        let response = self.post("/v1/auth/sshsig/challenge", json!({"role": role})).await?;
        let challenge = string_at(&response, "/data/challenge")?;
        let input = json!({"role": role, "challenge": challenge, "signature": sign(&key, &challenge)?});
        let token = string_at(&self.post("/v1/auth/sshsig/login", input).await?, "/auth/client_token")?;
        // Without the file, each request logs in again. A full disk must not cut the guest off.
        if let Err(error) = files::write_with_parents(&self.path(&self.config.token_path), token.as_bytes()) {
            tracing::warn!(%error, path = self.config.token_path, "cannot store the login token");
        }
        Ok(Secret::new(token))
    }

    /// Binds the key, unless the secret has been used. Two processes may both bind it.
    async fn bind(&self, key: &PrivateKey) -> Result<()> {
        let path = self.path(BIND_SECRET_PATH);
        let secret = match fs::read_to_string(&path) {
            Ok(secret) => secret,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(invalid(format!("cannot read {BIND_SECRET_PATH}: {error}"))),
        };
        let input = json!({
            "role": self.config.role,
            "bind_secret": secret.trim(),
            "host_key": key.public_key().to_openssh().map_err(invalid)?,
            "signature": sign(key, secret.trim())?,
        });
        self.post("/v1/auth/sshsig/bind", input).await?;
        // If the file remains, the next login binds the same key again.
        let _ = fs::remove_file(path);
        Ok(())
    }

    fn host_key(&self) -> Result<PrivateKey> {
        match fs::read(self.path(HOST_KEY_PATH)) {
            Ok(pem) if pem.is_empty() => Err(ControlPlaneError::NoHostKey),
            Ok(pem) => PrivateKey::from_openssh(pem).map_err(|error| invalid(format!("{HOST_KEY_PATH}: {error}"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(ControlPlaneError::NoHostKey),
            Err(error) => Err(invalid(format!("cannot read {HOST_KEY_PATH}: {error}; run this command as root"))),
        }
    }

    async fn post(&self, path: &str, input: Value) -> Result<Value> {
        transport::send(self.address, Request::post(path), Some(&input)).await
    }

    fn path(&self, path: &str) -> PathBuf {
        files::under(&self.root, path)
    }
}

async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl FnMut() -> F) -> Result<T> {
    let should_retry = |error: &ControlPlaneError, attempts: Attempts| {
        if error.is_retryable() && attempts.should_log() {
            tracing::warn!(%error, "retrying a request to the bidder");
        }
        error.is_retryable()
    };
    runtime::retry(RETRY, attempt, should_retry).await
}

/// Signs `message` in the format of `ssh-keygen -Y sign`.
fn sign(key: &PrivateKey, message: &str) -> Result<String> {
    let signature = key.sign(SIGNATURE_NAMESPACE, HashAlg::Sha512, message.as_bytes()).map_err(invalid)?;
    signature.to_pem(LineEnding::LF).map_err(invalid)
}

fn string_at(response: &Value, pointer: &str) -> Result<String> {
    let value = response.pointer(pointer).and_then(Value::as_str);
    value.map(String::from).ok_or_else(|| invalid(format!("the bidder's response has no string at {pointer}")))
}
