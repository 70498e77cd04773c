//! Stores registry tokens. A token is a [`Session`] that only the registry accepts, and that is not a sign-in: it has
//! its own prefix in the vault, and outlasts a sign-out unless its scope names the session.

use super::{Session, SessionKind, Sessions, account_key, session_path};
use crate::{Account, Error, ErrorKind, Result, select_account};
use atproto::{Did, Secret};
use gateway_protocol::selected_account;
use gateway_protocol::tokens::account_key_after;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vault::Expected;

const TOKEN_PREFIX: &str = gateway_protocol::tokens::REGISTRY_PREFIX;
pub(super) const PATH_PREFIX: &str = "gateway/registry-tokens/";

/// The label and the permissions of a registry token.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) name: String,
    pub(crate) pull_only: bool,
    /// The session whose end also ends the token.
    pub(crate) session_id: Option<String>,
    /// Makes the token a member's password for the registry of another account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared: Option<SharedRegistry>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SharedRegistry {
    pub(crate) owner: Did,
    pub(crate) membership_id: String,
}

fn too_many_tokens(limit: usize) -> Error {
    ErrorKind::Forbidden.with(format!("an account can have at most {limit} registry tokens; revoke one first"))
}

impl Sessions {
    /// Creates a token unless the account has `limit` valid ones. The caller holds the account's lock.
    pub(crate) async fn create_registry_token(
        &self,
        account: &Account,
        scope: Scope,
        expires_at: Timestamp,
        limit: usize,
    ) -> Result<(Secret, Session)> {
        let existing = self.registry_tokens(&account.did).await?;
        let (valid, stale): (Vec<_>, Vec<_>) = existing.iter().partition(|token| token.is_valid_for(account));
        for token in stale {
            self.delete(token).await?;
        }
        if valid.len() >= limit {
            return Err(too_many_tokens(limit));
        }
        // The credential helper gives the tokens of all sessions the same name.
        let has_name = |token: &&Session| token.registry.as_ref().is_some_and(|other| other.name == scope.name);
        if scope.session_id.is_none() && valid.iter().any(has_name) {
            return Err(
                ErrorKind::Conflict.with("a registry token has this name; choose another, or revoke that token")
            );
        }
        let key = account_key(&account.did);
        let owner = scope.shared.as_ref().map(|shared| &shared.owner);
        let secret = select_account(&format!("{TOKEN_PREFIX}{key}_{}", atproto::random_token()), owner);
        let token = Session {
            path: session_path(PATH_PREFIX, &key, &secret),
            did: account.did.clone(),
            session_epoch: account.session_epoch.clone(),
            kind: SessionKind::Registry,
            created_at: Timestamp::now(),
            expires_at,
            registry: Some(scope),
            api: None,
        };
        self.write(&token.path, &token, Expected::Absent).await?;
        Ok((Secret::new(secret), token))
    }

    /// Returns the token with this secret, even if it has expired.
    pub(crate) async fn find_registry_token(&self, secret: &str) -> Result<Option<Session>> {
        let Some(creator_key) = account_key_after(TOKEN_PREFIX, secret) else { return Ok(None) };
        if let Some(token) = self.get(&session_path(PATH_PREFIX, creator_key, secret)).await? {
            return Ok(Some(token));
        }
        // An adopted token is stored below the account that its suffix selects.
        let Some(owner) = selected_account(secret) else { return Ok(None) };
        self.get(&session_path(PATH_PREFIX, &account_key(&owner), secret)).await
    }

    /// Moves a member's token to the account of `owner`, unless that has `limit` valid ones. The caller holds its lock.
    pub(crate) async fn adopt_registry_token(&self, owner: &Account, token: &Session, limit: usize) -> Result<()> {
        let mut others = self.registry_tokens(&owner.did).await?;
        others.retain(|other| other.is_valid_for(owner) && other.id() != token.id());
        if others.len() >= limit {
            return Err(too_many_tokens(limit));
        }
        let adopted = Session {
            path: format!("{PATH_PREFIX}{}/{}", account_key(&owner.did), token.id()),
            did: owner.did.clone(),
            session_epoch: owner.session_epoch.clone(),
            registry: token.registry.clone().map(|scope| Scope { shared: None, ..scope }),
            ..token.clone()
        };
        self.write(&adopted.path, &adopted, Expected::Any).await?;
        self.delete(token).await
    }

    /// Lists an account's tokens, including expired ones.
    pub(crate) async fn registry_tokens(&self, did: &Did) -> Result<Vec<Session>> {
        let mut tokens = Vec::new();
        for path in self.registry_token_paths(did).await? {
            tokens.extend(self.get(&path).await?);
        }
        Ok(tokens)
    }

    /// Deletes the tokens that end with `session`.
    pub(super) async fn delete_registry_tokens_of(&self, session: &Session) -> Result<()> {
        for token in self.registry_tokens(&session.did).await? {
            if token.registry.is_some_and(|scope| scope.session_id.as_deref() == Some(session.id())) {
                self.vault.delete(&token.path, Expected::Any).await?;
            }
        }
        Ok(())
    }

    async fn registry_token_paths(&self, did: &Did) -> Result<Vec<String>> {
        Ok(self.vault.list(&format!("{PATH_PREFIX}{}/", account_key(did))).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::fixture;
    use super::*;
    use jiff::SignedDuration;

    #[tokio::test]
    async fn only_valid_tokens_count_toward_the_limit() {
        let (sessions, account) = fixture();
        let create = |hours| {
            let expires_at = Timestamp::now() + SignedDuration::from_hours(hours);
            sessions.create_registry_token(&account, Scope::default(), expires_at, 1)
        };
        let (expired, _) = create(-1).await.unwrap();
        let (valid, _) = create(1).await.unwrap();
        assert_eq!(create(1).await.err().unwrap().kind, ErrorKind::Forbidden);
        assert!(sessions.find_registry_token(expired.expose()).await.unwrap().is_none());
        assert!(sessions.find_registry_token(valid.expose()).await.unwrap().is_some());
        assert!(sessions.list(&account.did).await.unwrap().is_empty(), "a token counts as a sign-in");
    }
}
