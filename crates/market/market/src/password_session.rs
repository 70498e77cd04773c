//! Signs in to a PDS with a password, as rarely as possible.
//!
//! A PDS permits few sign-ins: the reference server 30 in five minutes and 300 a day, failed ones included. A session
//! is therefore stored and refreshed, and a refused password is sent again only after a growing delay.

use crate::call_error::CallError;
use crate::network::pds_client;
use crate::repository::{token_field, xrpc_error};
use crate::{Error, Result, unavailable};
use async_trait::async_trait;
use atproto::oauth::{BoxError, SessionLock};
use atproto::xrpc::{self, Call};
use atproto::{Did, Resolver, Secret};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::Mutex;

const INITIAL_SIGN_IN_DELAY_SECS: i64 = 5;
const MAX_SIGN_IN_DELAY_SECS: i64 = 1800;
/// The token in memory and the one in the store can both have expired.
const MAX_TOKEN_RENEWALS: usize = 2;

/// Stores one password session per account, in an opaque form that contains its tokens but not the password.
#[async_trait]
pub trait PasswordSessionStore: Send + Sync + 'static {
    /// Returns the account's session, if it has one.
    async fn load(&self, did: &Did) -> Result<Option<Secret>, BoxError>;

    /// Creates or replaces the account's session.
    async fn save(&self, did: &Did, session: &Secret) -> Result<(), BoxError>;

    /// Keeps other processes from changing the account's session. The default excludes none.
    async fn lock(&self, _did: &Did) -> Result<SessionLock, BoxError> {
        Ok(Box::new(()))
    }
}

pub(crate) struct PasswordSession {
    resolver: Resolver,
    password: Secret,
    store: Option<Arc<dyn PasswordSessionStore>>,
    state: Mutex<State>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct State {
    salt: String,
    /// Reveals a changed password. It is too short to identify the password among guesses.
    password_check: [u8; 2],
    tokens: Option<Tokens>,
    refusal: Option<Refusal>,
}

#[derive(Serialize, Deserialize)]
struct Tokens {
    access: Secret,
    refresh: Option<Secret>,
}

/// The last of a series of refused sign-ins.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Refusal {
    error: Error,
    count: u32,
    retry_at: Timestamp,
}

fn password_check(salt: &str, password: &Secret) -> [u8; 2] {
    let hash = atproto::sha256(format!("{salt}{}", password.expose()));
    [hash[0], hash[1]]
}

impl State {
    fn new(password: &Secret) -> Self {
        let salt = atproto::random_token();
        Self { password_check: password_check(&salt, password), salt, tokens: None, refusal: None }
    }

    /// Returns the access token or the last refusal, or `None` if a request to the PDS is needed.
    fn outcome(&self, rejected: Option<&Secret>, now: Timestamp) -> Option<Result<Secret>> {
        if let Some(tokens) = &self.tokens {
            return (Some(&tokens.access) != rejected).then(|| Ok(tokens.access.clone()));
        }
        let Refusal { error, retry_at, .. } = self.refusal.as_ref().filter(|refusal| now < refusal.retry_at)?;
        Some(Err(error.kind.error(format!("{error}; this password is not sent again before {retry_at:.0}"))))
    }

    fn record_refusal(&mut self, error: Error, now: Timestamp) {
        let count = self.refusal.as_ref().map_or(0, |refusal| refusal.count);
        let delay = INITIAL_SIGN_IN_DELAY_SECS.saturating_mul(2_i64.saturating_pow(count)).min(MAX_SIGN_IN_DELAY_SECS);
        let retry_at = now + SignedDuration::from_secs(delay);
        self.refusal = Some(Refusal { error, count: count.saturating_add(1), retry_at });
    }
}

impl Tokens {
    fn from_output(output: &Value) -> Result<Self> {
        Ok(Self { access: token_field(output, "accessJwt")?, refresh: token_field(output, "refreshJwt").ok() })
    }
}

/// Returns the status of a response that refuses a request, as opposed to an outage.
fn refusal_status(error: &xrpc::Error) -> Option<u16> {
    match error {
        xrpc::Error::Status { status, .. } if status.is_client_error() => Some(status.as_u16()),
        _ => None,
    }
}

impl PasswordSession {
    pub(crate) fn new(resolver: Resolver, password: Secret, store: Option<Arc<dyn PasswordSessionStore>>) -> Self {
        Self { resolver, state: Mutex::new(State::new(&password)), password, store }
    }

    pub(crate) async fn call(&self, did: &Did, call: &Call) -> Result<Value, CallError> {
        let (pds, mut token) = self.client(did).await?;
        let mut result = pds.call(call).await;
        for _ in 0..MAX_TOKEN_RENEWALS {
            let error_name = result.as_ref().err().and_then(xrpc::Error::name);
            if !matches!(error_name, Some("ExpiredToken" | "InvalidToken" | "AuthenticationRequired")) {
                break;
            }
            token = self.access_token(did, Some(&token)).await?;
            result = pds.with_bearer(token.clone()).call(call).await;
        }
        result.map_err(|error| CallError::new(error, xrpc_error))
    }

    /// Returns an authenticated client and its token, after signing in if necessary.
    pub(crate) async fn client(&self, did: &Did) -> Result<(xrpc::Client, Secret)> {
        let pds = pds_client(&self.resolver, did).await.map_err(unavailable)?;
        let token = self.access_token(did, None).await?;
        Ok((pds.with_bearer(token.clone()), token))
    }

    /// Returns a token other than `rejected`. A failure of the store is only logged, because the password suffices.
    async fn access_token(&self, did: &Did, rejected: Option<&Secret>) -> Result<Secret> {
        let mut state = self.state.lock().await;
        if let Some(outcome) = state.outcome(rejected, Timestamp::now()) {
            return outcome;
        }
        let Some(store) = &self.store else { return self.renew(did, &mut state).await };
        let warn = |error: BoxError| {
            tracing::warn!(%did, error = runtime::error_chain(&*error), "cannot use the stored password session");
        };
        let _lock = store.lock(did).await.map_err(warn);
        let stored = store.load(did).await.map_err(warn).ok().flatten();
        if let Some(stored) = stored.and_then(|stored| serde_json::from_str::<State>(stored.expose()).ok())
            && stored.password_check == password_check(&stored.salt, &self.password)
        {
            *state = stored;
            if let Some(outcome) = state.outcome(rejected, Timestamp::now()) {
                return outcome;
            }
        }
        let result = self.renew(did, &mut state).await;
        let serialized = Secret::new(json!(*state).to_string());
        store.save(did, &serialized).await.unwrap_or_else(warn);
        result
    }

    /// Refreshes the session, or else signs in.
    async fn renew(&self, did: &Did, state: &mut State) -> Result<Secret> {
        const TOO_MANY_REQUESTS: u16 = 429;
        let pds = pds_client(&self.resolver, did).await.map_err(unavailable)?;
        if let Some(refresh_token) = state.tokens.as_ref().and_then(|tokens| tokens.refresh.clone()) {
            match pds.with_bearer(refresh_token).call(&Call::procedure("com.atproto.server.refreshSession")).await {
                Ok(output) => return Ok(state.tokens.insert(Tokens::from_output(&output)?).access.clone()),
                Err(error) if refusal_status(&error).is_some_and(|status| status != TOO_MANY_REQUESTS) => {}
                Err(error) => return Err(xrpc_error(error)),
            }
        }
        state.tokens = None;
        let input = json!({"identifier": did, "password": self.password});
        match pds.call(&Call::procedure("com.atproto.server.createSession").json(&input)).await {
            Ok(output) => {
                state.refusal = None;
                Ok(state.tokens.insert(Tokens::from_output(&output)?).access.clone())
            }
            Err(error) => {
                let is_refusal = refusal_status(&error).is_some();
                let error = xrpc_error(error);
                let error = error.kind.error(format!("cannot sign in as {did}: {error}"));
                if is_refusal {
                    state.record_refusal(error.clone(), Timestamp::now());
                }
                Err(error)
            }
        }
    }
}

impl std::fmt::Debug for PasswordSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordSession")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[test]
    fn a_day_with_a_wrong_password_leaves_most_sign_ins_unused() {
        let (mut state, mut attempts) = (State::new(&Secret::new("wrong")), Vec::new());
        for second in 0..86_400 {
            let now = Timestamp::from_second(second).unwrap();
            match state.outcome(None, now) {
                Some(outcome) => assert_eq!(outcome.unwrap_err().kind, ErrorKind::Forbidden),
                None => {
                    state.record_refusal(ErrorKind::Forbidden.error("refused"), now);
                    attempts.push(second);
                }
            }
        }
        assert_eq!((attempts.iter().filter(|second| **second < 300).count(), attempts.len()), (6, 56));
    }
}
