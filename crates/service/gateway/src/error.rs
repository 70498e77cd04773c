//! The errors of the gateway's API, in the JSON format of XRPC (the AT Protocol's HTTP convention), and its startup
//! errors.

use apimachinery::status::ApiError;
use axum::Json;
use axum::response::{IntoResponse, Response};
use controller_runtime::ClientError;
use http::{HeaderValue, StatusCode, header};
use serde_json::{Value, json};
use std::path::PathBuf;

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error that is sent to the client.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub(crate) kind: ErrorKind,
    pub(crate) message: String,
    /// Distinguishes this error from others of its kind.
    reason: Option<&'static str>,
    /// The message without its [`CliHint`].
    console_message: Option<Box<str>>,
}

/// The field of an XRPC error, and of the `details` of an [`ApiError`], that the console shows instead of `message`.
const CONSOLE_MESSAGE: &str = "consoleMessage";
/// The `reason` of a write for which the store has no room.
const OUT_OF_SPACE: &str = "InsufficientStorage";

/// An error whose message can end with commands or flags, which the web console leaves out.
pub trait CliHint {
    /// Appends `hint`, which begins with its own separator, as in `", or pass --force"`.
    #[must_use]
    fn with_cli_hint(self, hint: impl AsRef<str>) -> Self;
}

impl CliHint for Error {
    fn with_cli_hint(mut self, hint: impl AsRef<str>) -> Self {
        self.console_message.get_or_insert_with(|| self.message.as_str().into());
        self.message.push_str(hint.as_ref());
        self
    }
}

impl CliHint for ApiError {
    fn with_cli_hint(mut self, hint: impl AsRef<str>) -> Self {
        if let Value::Object(details) = self.details.get_or_insert_with(|| json!({})) {
            details.entry(CONSOLE_MESSAGE).or_insert_with(|| self.message.as_str().into());
        }
        self.message.push_str(hint.as_ref());
        self
    }
}

/// The `error` field of an XRPC error response. The variant names are part of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The input is invalid.
    InvalidRequest,
    /// The credential is missing or invalid.
    Unauthorized,
    /// A stream has reached its maximum duration.
    TokenExpired,
    /// The sign-in policy, a quota or the Origin check rejected the request.
    Forbidden,
    /// The account is blocked: the operator suspended it, or its owner revoked their access or deleted their identity.
    IdentityRevoked,
    /// The user declined a device login.
    LoginDeclined,
    /// The path or Kubernetes object does not exist.
    NotFound,
    /// The account has no such cluster.
    ClusterNotFound,
    /// The cluster has no certificate with this serial number.
    KubeconfigNotFound,
    /// The device login is unknown or has expired.
    LoginNotFound,
    /// The route needs another HTTP method.
    MethodNotAllowed,
    /// A write conflicts with another write or field manager.
    Conflict,
    /// The cluster is being deleted.
    ClusterDraining,
    /// The cluster is stopped.
    ClusterNotRunning,
    /// The Host header does not name this gateway.
    InvalidHost,
    /// The route needs a WebSocket.
    UpgradeRequired,
    /// The cluster is not Ready yet.
    ClusterInitializing,
    /// A rate or concurrency limit was exceeded.
    RateLimitExceeded,
    /// A subscriber does not read its events.
    ConsumerTooSlow,
    /// The server failed. The cause is in its log.
    InternalError,
    /// The XRPC method is unknown.
    MethodNotImplemented,
    /// The cluster or an identity server is unavailable.
    ClusterUnavailable,
    /// The cluster's vault has no such secret or version, or the version is deleted or destroyed.
    SecretNotFound,
    /// The vault, which holds the sessions and the clusters' secrets, is sealed, unreachable or full.
    VaultUnavailable,
    /// The gateway no longer serves this version of the command-line client.
    ClientTooOld,
}

impl ErrorKind {
    /// Creates an error of this kind.
    pub fn with(self, message: impl ToString) -> Error {
        Error { kind: self, message: message.to_string(), reason: None, console_message: None }
    }

    pub(crate) fn name(self) -> String {
        format!("{self:?}")
    }

    fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest | Self::ClientTooOld => StatusCode::BAD_REQUEST,
            Self::Unauthorized | Self::TokenExpired => StatusCode::UNAUTHORIZED,
            Self::Forbidden | Self::IdentityRevoked | Self::LoginDeclined => StatusCode::FORBIDDEN,
            Self::NotFound
            | Self::ClusterNotFound
            | Self::KubeconfigNotFound
            | Self::LoginNotFound
            | Self::SecretNotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::Conflict | Self::ClusterDraining | Self::ClusterNotRunning => StatusCode::CONFLICT,
            Self::InvalidHost => StatusCode::MISDIRECTED_REQUEST,
            Self::UpgradeRequired => StatusCode::UPGRADE_REQUIRED,
            Self::ClusterInitializing | Self::RateLimitExceeded | Self::ConsumerTooSlow => {
                StatusCode::TOO_MANY_REQUESTS
            }
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            Self::MethodNotImplemented => StatusCode::NOT_IMPLEMENTED,
            Self::ClusterUnavailable | Self::VaultUnavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl Error {
    /// The `reason` of a restore that `allowMissingVolumes` would permit, also in the `details` of an [`ApiError`].
    pub const MISSING_VOLUMES: &'static str = "MissingVolumes";

    /// Logs `cause`, and returns an error that does not reveal it.
    pub fn internal(cause: impl Into<runtime::BoxError>) -> Self {
        tracing::error!(error = runtime::error_chain(&*cause.into()), "a gateway operation failed");
        ErrorKind::InternalError.with("internal error; the cause is in the server's log")
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        ErrorKind::InvalidRequest.with(message)
    }

    /// Refuses a member whose role does not allow the call. The console shows that as a limit, and not as a failure.
    pub(crate) fn role_required(message: impl ToString) -> Self {
        Self { reason: Some("RoleRequired"), ..ErrorKind::Forbidden.with(message) }
    }

    /// Refuses a deletion that could not be undone. The console then offers to delete the cluster for good.
    pub(crate) fn cannot_keep(message: impl ToString) -> Self {
        Self { reason: Some("CannotKeep"), ..ErrorKind::Conflict.with(message) }
    }

    pub(crate) fn is_out_of_space(&self) -> bool {
        self.reason == Some(OUT_OF_SPACE)
    }

    /// Converts an error of the Kubernetes API.
    pub(crate) fn from_status(code: u16, message: &str) -> Self {
        let kind = match code {
            401 => ErrorKind::IdentityRevoked,
            403 => ErrorKind::Forbidden,
            404 => ErrorKind::NotFound,
            409 => ErrorKind::Conflict,
            429 => ErrorKind::RateLimitExceeded,
            400..500 => ErrorKind::InvalidRequest,
            // Kubernetes reports an applied object that violates its schema as a server error.
            500 if gateway_protocol::wire_messages::is_schema_violation(message) => ErrorKind::InvalidRequest,
            _ => ErrorKind::ClusterUnavailable,
        };
        kind.with(message)
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut body = json!({"error": self.kind.name(), "message": self.message});
        if let Some(reason) = self.reason {
            body["reason"] = reason.into();
        }
        if let Some(message) = self.console_message.as_deref() {
            body[CONSOLE_MESSAGE] = message.into();
        }
        body
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        match error.api() {
            Some(status) => Self::from_status(status.code, &status.message),
            None => ErrorKind::ClusterUnavailable.with(runtime::error_chain(&error)),
        }
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        if error.code == 500 {
            return Self::internal(error);
        }
        let detail = |name: &str| error.details.as_ref().and_then(|details| details[name].as_str());
        let reason = if detail("reason") == Some(Self::MISSING_VOLUMES) {
            Some(Self::MISSING_VOLUMES)
        } else if error.code == StatusCode::INSUFFICIENT_STORAGE.as_u16() {
            Some(OUT_OF_SPACE)
        } else {
            None
        };
        Self {
            reason,
            console_message: detail(CONSOLE_MESSAGE).map(Box::from),
            ..Self::from_status(error.code, &error.message)
        }
    }
}

impl From<vault::Error> for Error {
    fn from(error: vault::Error) -> Self {
        if !matches!(error, vault::Error::Failed(_) | vault::Error::OutOfSpace) {
            return Self::internal(error);
        }
        // The cause can name the operator's servers, so only the log has it.
        tracing::error!(%error, "cannot use the vault");
        ErrorKind::VaultUnavailable
            .with("the vault is sealed, unreachable or full; try again later, or contact the operator")
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = (self.kind.status(), Json(self.to_json())).into_response();
        let (name, value) = match self.kind {
            ErrorKind::ClusterInitializing => (header::RETRY_AFTER, "5"),
            ErrorKind::RateLimitExceeded => (header::RETRY_AFTER, "1"),
            ErrorKind::Unauthorized => (header::WWW_AUTHENTICATE, "Bearer"),
            ErrorKind::UpgradeRequired => (header::UPGRADE, "websocket"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}

/// The gateway cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A certificate or key file is unusable.
    #[error("cannot use {} for TLS: {reason}", path.display())]
    Tls {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The public URL is not valid for an OAuth client.
    #[error(transparent)]
    OAuth(#[from] atproto::oauth::Error),
    /// The vault failed.
    #[error("cannot load the OAuth client key")]
    ClientKey(#[source] Error),
}
