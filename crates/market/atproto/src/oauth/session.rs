//! OAuth sessions and their storage.

use super::discovery::ServerMetadata;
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
}

/// The server, client ID and DPoP key that an authorization and its tokens are bound to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Binding {
    pub(super) server: ServerMetadata,
    /// Stored because a loopback client's ID changes with its port and scope.
    pub(super) client_id: String,
    pub(super) dpop_key: SigningKey,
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
        })
    }
}

/// Stores one session per account.
///
/// Refresh tokens are single-use, so `save` must be durable when it returns, and only one [`Client`](super::Client)
/// and its clones may use a store at a time.
#[async_trait]
pub trait SessionStore: Send + Sync + 'static {
    /// Returns the account's session, if it has one.
    async fn load(&self, did: &Did) -> Result<Option<Session>, BoxError>;

    /// Creates or replaces the session of `session.did`.
    async fn save(&self, session: &Session) -> Result<(), BoxError>;

    /// Deletes the account's session, if it has one.
    async fn delete(&self, did: &Did) -> Result<(), BoxError>;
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
