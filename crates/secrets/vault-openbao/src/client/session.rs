//! Obtains the client's token, renews it, and replaces it when it expires.

use super::{Api, Client, send};
use crate::{Error, Login};
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use vaultrs::{auth, token};
use zeroize::Zeroizing;

const MAX_CREDENTIAL_BYTES: usize = 64 << 10;
/// The delays before a rejected credential is sent again. By default, OpenBao locks an AppRole after five failures,
/// unless 15 minutes pass between two of them. A new credential is sent immediately.
const LOGIN_RETRY_DELAYS: [Duration; 3] = [Duration::from_secs(10), Duration::from_secs(60), Duration::from_secs(960)];

#[derive(Default)]
pub(super) struct Session {
    api: Option<Api>,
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

impl Client {
    /// Returns a client with the current token. Logs in if there is none.
    pub(super) async fn authenticated(&self) -> Result<Api, Error> {
        let mut session = self.session.lock().await;
        match &session.api {
            Some(api) => Ok(api.clone()),
            None => self.log_in(&mut session).await,
        }
    }

    async fn log_in(&self, session: &mut Session) -> Result<Api, Error> {
        let (Login::Token { file } | Login::AppRole { file, .. } | Login::Jwt { file, .. }) = &self.login;
        let credential = read_credential(file)?;
        let previous = session.rejection.as_ref().filter(|rejection| rejection.credential == credential);
        if let Some(rejection) = previous.filter(|rejection| rejection.is_recent()) {
            return Err(rejection.error.clone());
        }
        let retries = previous.map_or(0, |rejection| rejection.retries + 1);
        let anonymous = self.api("");
        let response = match &self.login {
            Login::Token { .. } => return Ok(session.api.insert(self.api(&credential)).clone()),
            Login::AppRole { mount, role_id, .. } => {
                send(auth::approle::login(&*anonymous, mount, role_id, &credential)).await
            }
            Login::Jwt { mount, role, .. } => {
                send(auth::oidc::login(&*anonymous, mount, &credential, Some(role.clone()))).await
            }
        };
        match response {
            Ok(response) if is_credential(&response.client_token) => {
                session.rejection = None;
                Ok(session.api.insert(self.api(&response.client_token)).clone())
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

    /// Distinguishes an invalid token from a missing permission, which both have status 403. If the token of `api` is
    /// invalid, discards it and returns `true`.
    pub(super) async fn discard_if_expired(&self, api: &Api) -> Result<bool, Error> {
        match send(token::lookup_self(&**api)).await {
            Err(error) if error.has_status(403) => {
                self.session.lock().await.api.take_if(|current| Arc::ptr_eq(current, api));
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
        let token = match self.call(|api| async move { token::lookup_self(&*api).await }).await {
            Err(error) if error.has_status(403) => {
                let reason = "the token is invalid or expired, or lacks the `default` policy; provide another";
                return Err(Error::Unauthenticated(reason.to_owned()));
            }
            result => result?,
        };
        if token.expire_time.is_none() {
            return Ok(None);
        }
        let is_due = |remaining_seconds: u64| remaining_seconds <= token.creation_ttl / 2;
        let mut remaining_seconds = token.ttl;
        if is_due(remaining_seconds) && token.renewable == Some(true) {
            let increment = format!("{}s", token.creation_ttl);
            let increment = Some(increment.as_str());
            let renewed = self.call(|api| async move { token::renew_self(&*api, increment).await }).await?;
            remaining_seconds = renewed.lease_duration;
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

/// `vaultrs` panics on a token that is not valid in a header.
fn is_credential(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}
