//! Password and OAuth sessions. A token has the form `SESSION_ID.RANDOM`, and only its hash is stored.

use super::Pds;
use super::accounts::StoredAccount;
use crate::db::{Batch, Db};
use crate::error::Result;
use atproto::oauth::schedule::Lifetimes;
use atproto::{Did, PublicKey, jwt, random_token, sha256_base64url};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const SESSIONS: &str = "secrets/sessions/";
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);

/// The limits of OAuth sessions, by the kind of their client.
#[derive(Clone, Copy)]
pub(super) struct SessionLifetimes {
    public: Lifetimes,
    confidential: Lifetimes,
}

/// The account and permissions of a session.
#[derive(Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) did: Did,
    pub(super) scope: String,
    /// `None` in a password session.
    pub(super) client: Option<ClientBinding>,
}

/// The OAuth client that may use an authorization code or a session.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ClientBinding {
    pub(super) client_id: String,
    /// The key that the client must prove possession of with each request (RFC 9449).
    pub(super) dpop_key: PublicKey,
    /// The authentication key of a confidential client.
    pub(super) client_key: Option<PublicKey>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) grant: Grant,
    pub(super) access: TokenHash,
    refresh: TokenHash,
    /// Reuse of the previous refresh token indicates theft.
    previous_refresh: Option<TokenHash>,
    #[serde(default = "jwt::now")]
    created_at: i64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct TokenHash {
    hash: String,
    expires_at: i64,
}

impl TokenHash {
    fn new(token: &str, expires_at: i64) -> Self {
        Self { hash: sha256_base64url(token), expires_at }
    }

    fn matches(&self, token: &str) -> bool {
        self.hash == sha256_base64url(token)
    }

    pub(super) fn accepts(&self, token: &str) -> bool {
        self.matches(token) && jwt::now() < self.expires_at
    }
}

/// Newly issued tokens.
pub(super) struct Tokens {
    pub(super) grant: Grant,
    pub(super) access: String,
    pub(super) refresh: String,
}

fn session_id(token: &str) -> &str {
    token.split_once('.').map_or("", |(id, _)| id)
}

fn session_key(id: &str) -> String {
    format!("{SESSIONS}{id}")
}

impl Pds {
    pub(crate) fn set_session_lifetimes(&self, public: Lifetimes, confidential: Lifetimes) {
        *self.session_lifetimes.lock() = Some(SessionLifetimes { public, confidential });
    }

    fn lifetimes_of(&self, grant: &Grant) -> Lifetimes {
        match (*self.session_lifetimes.lock(), &grant.client) {
            (Some(lifetimes), Some(client)) if client.client_key.is_some() => lifetimes.confidential,
            (Some(lifetimes), Some(_)) => lifetimes.public,
            _ => Lifetimes::new(Duration::MAX, self.options.refresh_token_lifetime),
        }
    }

    pub(super) async fn create_session(&self, id: &str, grant: Grant) -> Result<Tokens> {
        self.issue_tokens(Batch::default(), id, grant, None, jwt::now()).await
    }

    /// Returns the session that a token names. The caller must check the token against it.
    pub(super) async fn find_session(&self, token: &str) -> Result<Option<Session>> {
        self.db.get(&session_key(session_id(token))).await
    }

    /// Replaces both tokens. Returns `None` if the refresh token is invalid or belongs to another client.
    pub(super) async fn refresh_session(&self, token: &str, client: Option<&ClientBinding>) -> Result<Option<Tokens>> {
        let id = session_id(token);
        let mut batch = Batch::default();
        let session: Option<Session> = self.db.get_for_update(&mut batch, &session_key(id)).await?;
        let Some(session) = session.filter(|session| session.grant.client.as_ref() == client) else { return Ok(None) };
        if session.previous_refresh.is_some_and(|previous| previous.matches(token)) {
            self.delete_session(id).await?;
        }
        if !session.refresh.accepts(token)
            || StoredAccount::find(&self.db, &session.grant.did.clone().into()).await?.is_none()
        {
            return Ok(None);
        }
        self.issue_tokens(batch, id, session.grant, Some(session.refresh), session.created_at).await.map(Some)
    }

    /// Ends the session of an access or refresh token. Ignores unknown tokens.
    pub(super) async fn revoke_token(&self, token: &str) -> Result<()> {
        match self.find_session(token).await? {
            Some(session) if session.access.matches(token) || session.refresh.matches(token) => {
                self.delete_session(session_id(token)).await
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn delete_session(&self, id: &str) -> Result<()> {
        self.db.delete(&session_key(id)).await
    }

    async fn issue_tokens(
        &self,
        mut batch: Batch,
        id: &str,
        grant: Grant,
        previous_refresh: Option<TokenHash>,
        created_at: i64,
    ) -> Result<Tokens> {
        let (access, refresh) = (format!("{id}.{}", random_token()), format!("{id}.{}", random_token()));
        let now = jwt::now();
        let access_expiry = now.saturating_add_unsigned(self.options.access_token_lifetime.as_secs());
        let refresh_expiry = self.lifetimes_of(&grant).refresh_token_expiry(created_at, now);
        let session = Session {
            grant,
            access: TokenHash::new(&access, access_expiry),
            refresh: TokenHash::new(&refresh, refresh_expiry),
            previous_refresh,
            created_at,
        };
        batch.put(&session_key(id), &session)?;
        self.db.commit(batch).await?;
        Ok(Tokens { grant: session.grant, access, refresh })
    }
}

pub(super) async fn delete_expired_periodically(db: Db) {
    loop {
        if let Err(error) = delete_expired(&db).await {
            tracing::warn!(%error, "cannot delete expired PDS sessions");
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

async fn delete_expired(db: &Db) -> Result<()> {
    let mut batch = Batch::default();
    for (id, session) in db.list::<Session>(SESSIONS).await? {
        if session.refresh.expires_at.max(session.access.expires_at) < jwt::now() {
            batch.delete(&session_key(&id));
        }
    }
    db.commit(batch).await
}
