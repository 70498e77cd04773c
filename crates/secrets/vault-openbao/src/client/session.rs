//! Obtains the client's token, renews it, and replaces it when it expires.

use super::{Client, Response, Token};
use crate::{Error, Login};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::Deserialize;
use serde_json::json;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

const LOOKUP_PATH: &str = "auth/token/lookup-self";
const MAX_CREDENTIAL_BYTES: usize = 64 << 10;
/// The delays before a rejected credential is sent again. By default, OpenBao locks an AppRole after five failures,
/// unless 15 minutes pass between two of them. A new credential is sent immediately.
const LOGIN_RETRY_DELAYS: [Duration; 3] = [Duration::from_secs(10), Duration::from_secs(60), Duration::from_secs(960)];

#[derive(Default)]
pub(super) struct Session {
    token: Option<Token>,
    rejection: Option<Rejection>,
}

/// The last failed login.
struct Rejection {
    credential: Zeroizing<String>,
    error: Error,
    /// The number of earlier failures with the same credential.
    retries: usize,
    time: Instant,
}

impl Rejection {
    fn is_recent(&self) -> bool {
        self.time.elapsed() < LOGIN_RETRY_DELAYS[self.retries.min(LOGIN_RETRY_DELAYS.len() - 1)]
    }
}

/// The result of a login or a renewal.
#[derive(Deserialize)]
struct Auth {
    client_token: String,
    lease_duration: u64,
}

impl Response {
    fn auth(&self) -> Result<Auth, Error> {
        #[derive(Deserialize)]
        struct Envelope {
            auth: Auth,
        }
        Ok(self.parse::<Envelope>()?.auth)
    }
}

/// The result of a token's lookup. Durations are in seconds.
#[derive(Deserialize)]
struct TokenInfo {
    creation_ttl: u64,
    ttl: u64,
    expire_time: Option<String>,
    renewable: Option<bool>,
}

impl Client {
    /// Returns the current token. Logs in if there is none.
    pub(super) async fn token(&self) -> Result<Token, Error> {
        let mut session = self.session.lock().await;
        match &session.token {
            Some(token) => Ok(token.clone()),
            None => self.log_in(&mut session).await,
        }
    }

    async fn log_in(&self, session: &mut Session) -> Result<Token, Error> {
        let (Login::Token { file } | Login::AppRole { file, .. } | Login::Jwt { file, .. }) = &self.login;
        let credential = read_credential(file)?;
        let previous = session.rejection.as_ref().filter(|rejection| rejection.credential == credential);
        if let Some(rejection) = previous.filter(|rejection| rejection.is_recent()) {
            return Err(rejection.error.clone());
        }
        let retries = previous.map_or(0, |rejection| rejection.retries + 1);
        let (mount, body) = match &self.login {
            Login::Token { .. } => return Ok(session.token.insert(header_value(&credential)).clone()),
            Login::AppRole { mount, role_id, .. } => (mount, json!({"role_id": role_id, "secret_id": *credential})),
            Login::Jwt { mount, role, .. } => (mount, json!({"role": role, "jwt": *credential})),
        };
        let response = self.write_anonymously(&format!("auth/{mount}/login"), &body).await;
        match response.and_then(|response| response.auth()) {
            Ok(auth) if is_credential(&auth.client_token) => {
                session.rejection = None;
                Ok(session.token.insert(header_value(&auth.client_token)).clone())
            }
            Ok(_) => Err(Error::Unauthenticated("the server returned a malformed token".to_owned())),
            Err(error) if error.is_transient() => Err(error),
            Err(error) => {
                let error = Error::Unauthenticated(format!("{error}. Check the role and {}", file.display()));
                session.rejection = Some(Rejection { credential, error: error.clone(), retries, time: Instant::now() });
                Err(error)
            }
        }
    }

    /// Distinguishes an invalid token from a missing permission, which both have status 403. If `token` is
    /// invalid, discards it and returns `true`.
    pub(super) async fn discard_if_expired(&self, token: &Token) -> Result<bool, Error> {
        match self.send(Some(token), Method::GET, LOOKUP_PATH, None).await {
            Err(error) if error.has_status(403) => {
                self.session.lock().await.token.take_if(|current| Arc::ptr_eq(current, token));
                Ok(true)
            }
            result => result.map(|_| false),
        }
    }

    /// Checks the token, and renews or replaces it after half of its lifetime. Returns that lifetime, or `None` if the
    /// token does not expire.
    pub(crate) async fn refresh_token(&self) -> Result<Option<Duration>, Error> {
        let is_static = matches!(self.login, Login::Token { .. });
        if is_static {
            // Another program may have replaced the token file.
            self.log_in(&mut *self.session.lock().await).await?;
        }
        let token: TokenInfo = match self.call(Method::GET, LOOKUP_PATH, None).await {
            Err(error) if error.has_status(403) => {
                let reason = "the token is invalid or expired, or lacks the `default` policy; provide another";
                return Err(Error::Unauthenticated(reason.to_owned()));
            }
            result => result?.data()?,
        };
        if token.expire_time.is_none() {
            return Ok(None);
        }
        let is_due = |remaining_seconds: u64| remaining_seconds <= token.creation_ttl / 2;
        let mut remaining_seconds = token.ttl;
        if is_due(remaining_seconds) && token.renewable == Some(true) {
            let body = json!({"increment": format!("{}s", token.creation_ttl)});
            remaining_seconds = self.write("auth/token/renew-self", &body).await?.auth()?.lease_duration;
        }
        // Renewal cannot extend a token beyond its maximum lifetime.
        if is_due(remaining_seconds) && !is_static {
            self.log_in(&mut *self.session.lock().await).await?;
        }
        Ok(Some(Duration::from_secs(token.creation_ttl)))
    }
}

/// Reads a file with one token or key, and removes surrounding whitespace.
pub(crate) fn read_credential(path: &Path) -> Result<Zeroizing<String>, Error> {
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(path)
        .and_then(|file| file.take(MAX_CREDENTIAL_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(Error::io("read", path))?;
    match str::from_utf8(&bytes).map(|text| text.trim_start_matches('\u{feff}').trim()) {
        Ok(text) if bytes.len() <= MAX_CREDENTIAL_BYTES && is_credential(text) => Ok(text.to_owned().into()),
        _ => Err(Error::Invalid(format!("{} must contain only the credential, on one line", path.display()))),
    }
}

fn header_value(credential: &str) -> Token {
    let mut value = HeaderValue::from_str(credential).expect("a credential has only visible ASCII characters");
    value.set_sensitive(true);
    Arc::new(value)
}

/// Whether `text` can be the value of a header.
fn is_credential(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}
