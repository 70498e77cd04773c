//! Stores the tokens of pipelines. A token is a [`Session`] with [`Permissions`] that is not a sign-in: it has its own
//! prefix in the vault, and outlasts the session that created it.
//!
//! A token is `swt_<account key>_<random>.<DID in base64url>`, so that the CLI knows its account without a request.

use super::{Session, SessionKind, Sessions, account_key, session_path};
use crate::oidc;
use crate::permissions::Permissions;
use crate::{Account, Result, select_account};
use atproto::{Did, Secret};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vault::Expected;

pub(crate) const TOKEN_PREFIX: &str = gateway_protocol::tokens::API_PREFIX;
pub(super) const PATH_PREFIX: &str = "gateway/api-tokens/";

/// The label, the rights and the origin of a token.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) name: String,
    pub(crate) permissions: Permissions,
    /// Makes the entry a rule for OIDC tokens. Its own secret is discarded.
    pub(crate) oidc: Option<oidc::Rule>,
    /// The ID of the rule under which an OIDC token was exchanged for this one.
    pub(crate) rule_id: Option<String>,
    /// The member who created the token, unless the owner did.
    pub(crate) created_by: Option<Did>,
}

impl Session {
    /// The ID of the rule from which this token was exchanged.
    pub(crate) fn rule_id(&self) -> Option<&str> {
        self.api.as_ref()?.rule_id.as_deref()
    }
}

impl Sessions {
    pub(crate) async fn create_api_token(
        &self,
        account: &Account,
        scope: Scope,
        expires_at: Timestamp,
    ) -> Result<(Secret, Session)> {
        let key = account_key(&account.did);
        let secret = select_account(&format!("{TOKEN_PREFIX}{key}_{}", atproto::random_token()), Some(&account.did));
        let token = Session {
            path: session_path(PATH_PREFIX, &key, &secret),
            did: account.did.clone(),
            session_epoch: account.session_epoch.clone(),
            kind: SessionKind::Token,
            created_at: Timestamp::now(),
            expires_at,
            registry: None,
            api: Some(scope),
        };
        self.write(&token.path, &token, Expected::Absent).await?;
        Ok((Secret::new(secret), token))
    }

    /// Returns the token with this secret, even if it has expired.
    pub(crate) async fn find_api_token(&self, secret: &str) -> Result<Option<Session>> {
        // Without its scope, a token would have all rights.
        Ok(self.find_below(PATH_PREFIX, TOKEN_PREFIX, secret).await?.filter(|token| token.api.is_some()))
    }

    /// Lists an account's valid tokens and rules, oldest first, and deletes the expired ones.
    pub(crate) async fn api_tokens(&self, account: &Account) -> Result<Vec<Session>> {
        let mut tokens = Vec::new();
        for path in self.api_token_paths(&account.did).await? {
            match self.get(&path).await? {
                Some(token) if token.is_valid_for(account) => tokens.push(token),
                Some(token) if token.expires_at <= Timestamp::now() => self.delete(&token).await?,
                _ => {}
            }
        }
        tokens.sort_by_key(|token| token.created_at);
        Ok(tokens)
    }

    async fn api_token_paths(&self, did: &Did) -> Result<Vec<String>> {
        Ok(self.vault.list(&format!("{PATH_PREFIX}{}/", account_key(did))).await?)
    }
}
