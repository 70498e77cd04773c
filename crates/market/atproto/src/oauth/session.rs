//! OAuth sessions and their storage.

use super::discovery::ServerMetadata;
use super::schedule::{ClientKind, Schedule};
use super::{BoxError, Error};
use crate::http::Response;
use crate::{Did, Handle, Secret, SigningKey, jwt};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use tokio::sync::Mutex;
use url::Url;

/// An access token is refreshed this long before it expires, or after half its lifetime if that is later.
const REFRESH_MARGIN_SECS: u64 = 30;

/// The tokens of one account. The serialized form contains secrets; `Debug` hides them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Session {
    /// The authenticated account.
    pub did: Did,
    /// The account's verified handle at the time of sign-in.
    pub handle: Option<Handle>,
    /// The account's PDS.
    pub pds: Url,
    /// The granted scopes, separated by spaces. The server may grant fewer than were requested.
    pub scope: String,
    pub(super) binding: Binding,
    pub(super) access_token: Secret,
    pub(super) refresh_token: Option<Secret>,
    pub(super) refresh_at: Option<i64>,
    #[serde(default)]
    pub(super) signed_in_at: Option<i64>,
    /// The time at which the tokens were issued. If it is unknown, the session is due for a refresh.
    #[serde(default)]
    refreshed_at: i64,
}

/// The server, client ID and DPoP key that an authorization and its tokens are bound to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Binding {
    pub(super) server: ServerMetadata,
    /// Stored because a loopback client's ID changes with its port and scope.
    pub(super) client_id: String,
    pub(super) dpop_key: SigningKey,
}

impl Binding {
    pub(super) fn client_kind(&self) -> ClientKind {
        if self.client_id.starts_with("https:") { ClientKind::Confidential } else { ClientKind::Public }
    }
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: Secret,
    token_type: String,
    refresh_token: Option<Secret>,
    expires_in: Option<u64>,
    scope: String,
    sub: Did,
}

impl Session {
    /// Returns the times at which the session needs a refresh, and a new sign-in.
    pub fn schedule(&self) -> Schedule {
        Schedule::new(self.binding.client_kind(), self.signed_in_at, self.refreshed_at)
    }

    /// Parses a token response. The caller must verify `did`.
    pub(super) fn from_response(
        response: &Response,
        binding: Binding,
        pds: Url,
        handle: Option<Handle>,
    ) -> Result<Self, Error> {
        let tokens: TokenResponse = response.json().ok_or(Error::Protocol("the token response is malformed"))?;
        if !tokens.token_type.eq_ignore_ascii_case("DPoP") || !super::scope::includes(&tokens.scope, "atproto") {
            return Err(Error::Protocol("the token is not a DPoP token with the atproto scope"));
        }
        let refresh_at =
            tokens.expires_in.map(|secs| jwt::now().saturating_add_unsigned(secs - REFRESH_MARGIN_SECS.min(secs / 2)));
        Ok(Self {
            did: tokens.sub,
            handle,
            pds,
            scope: tokens.scope,
            binding,
            access_token: tokens.access_token,
            refresh_token: tokens.refresh_token,
            refresh_at,
            signed_in_at: Some(jwt::now()),
            refreshed_at: jwt::now(),
        })
    }
}

/// Holds the lock of [`SessionStore::lock`], and releases it on drop.
pub type SessionLock = Box<dyn Send + Sync>;

/// Stores one session per account.
///
/// Refresh tokens are single-use, so `save` must be durable when it returns. Unless the store implements `lock`, only
/// one [`Client`](super::Client) and its clones may use it at a time.
#[async_trait]
pub trait SessionStore: Send + Sync + 'static {
    /// Returns the account's session, if it has one.
    async fn load(&self, did: &Did) -> Result<Option<Session>, BoxError>;

    /// Creates or replaces the session of `session.did`.
    async fn save(&self, session: &Session) -> Result<(), BoxError>;

    /// Deletes the account's session, if it has one.
    async fn delete(&self, did: &Did) -> Result<(), BoxError>;

    /// Keeps other processes from refreshing the account's session. The default excludes none.
    async fn lock(&self, _did: &Did) -> Result<SessionLock, BoxError> {
        Ok(Box::new(()))
    }
}

/// A [`SessionStore`] for sessions that end with the process.
#[derive(Debug, Default)]
pub struct MemorySessionStore(Mutex<HashMap<Did, Session>>);

#[async_trait]
impl SessionStore for MemorySessionStore {
    async fn load(&self, did: &Did) -> Result<Option<Session>, BoxError> {
        Ok(self.0.lock().await.get(did).cloned())
    }

    async fn save(&self, session: &Session) -> Result<(), BoxError> {
        self.0.lock().await.insert(session.did.clone(), session.clone());
        Ok(())
    }

    async fn delete(&self, did: &Did) -> Result<(), BoxError> {
        self.0.lock().await.remove(did);
        Ok(())
    }
}
