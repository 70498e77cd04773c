//! Stores the tokens of pipelines. A token is a [`Session`] with [`Permissions`] that is not a sign-in: it has its own
//! prefix in the vault, and outlasts the session that created it.
//!
//! A token is `swt_<account key>_<random>.<DID in base64url>`, so that the CLI knows its account without a request.

use super::{Session, SessionKind, Sessions, account_key, session_path};
use crate::oidc;
use crate::permissions::{Action, Permissions};
use crate::registry::tokens::public_id;
use crate::{Account, Result, select_account};
use atproto::{Did, Secret};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vault::Expected;

pub(crate) const TOKEN_PREFIX: &str = gateway_protocol::tokens::API_PREFIX;
pub(super) const PATH_PREFIX: &str = "gateway/api-tokens/";

/// The label, the rights and the origin of a token.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "StoredScope", into = "StoredScope")]
pub(crate) struct Scope {
    pub(crate) name: String,
    pub(crate) permissions: Permissions,
    /// Makes the entry a rule for OIDC tokens. Its own secret is discarded.
    pub(crate) oidc: Option<oidc::Rule>,
    /// The ID of the rule under which an OIDC token was exchanged for this one.
    pub(crate) rule_id: Option<String>,
    /// The member who created the token, unless the owner did.
    pub(crate) created_by: Option<Did>,
    /// The first expiry of an exchanged token that was extended. From then on, it only finishes its own test clusters.
    pub(crate) cleanup_only_from: Option<Timestamp>,
}

/// The stored form of a [`Scope`]. The permissions of a token with the action `test` have their own field, where replicas
/// of version 0.1.4 also store them.
#[derive(Serialize, Deserialize)]
struct StoredScope {
    name: String,
    permissions: Permissions,
    #[serde(skip_serializing_if = "Option::is_none")]
    permissions_with_test: Option<Permissions>,
    oidc: Option<oidc::Rule>,
    rule_id: Option<String>,
    created_by: Option<Did>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cleanup_only_from: Option<Timestamp>,
}

impl From<StoredScope> for Scope {
    fn from(stored: StoredScope) -> Self {
        let StoredScope { name, permissions, permissions_with_test, oidc, rule_id, created_by, cleanup_only_from } =
            stored;
        let permissions = permissions_with_test.unwrap_or(permissions);
        Self { name, permissions, oidc, rule_id, created_by, cleanup_only_from }
    }
}

impl From<Scope> for StoredScope {
    fn from(scope: Scope) -> Self {
        let Scope { name, mut permissions, oidc, rule_id, created_by, cleanup_only_from } = scope;
        let mut permissions_with_test = None;
        if permissions.allows(Action::Test) {
            permissions_with_test = Some(std::mem::take(&mut permissions));
        }
        Self { name, permissions, permissions_with_test, oidc, rule_id, created_by, cleanup_only_from }
    }
}

impl Session {
    /// The ID of the rule from which this token was exchanged.
    pub(crate) fn rule_id(&self) -> Option<&str> {
        self.api.as_ref()?.rule_id.as_deref()
    }

    /// The ID that `listTokens` shows for this token, or for its rule.
    pub(crate) fn listed_id(&self) -> &str {
        let own_id = public_id(self);
        self.rule_id().and_then(|id| id.get(..own_id.len())).unwrap_or(own_id)
    }

    pub(crate) fn is_only_for_cleanup(&self) -> bool {
        self.api.as_ref().and_then(|scope| scope.cleanup_only_from).is_some_and(|time| time <= Timestamp::now())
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
        let Some(mut token) = self.find_below(PATH_PREFIX, TOKEN_PREFIX, secret).await? else { return Ok(None) };
        let is_only_for_cleanup = token.is_only_for_cleanup();
        // Without its scope, a token would have all rights.
        let Some(scope) = &mut token.api else { return Ok(None) };
        if is_only_for_cleanup {
            scope.permissions = scope.permissions.for_cleanup();
        }
        Ok(Some(token))
    }

    /// Keeps an exchanged token valid for its test clusters until `time`, or until its rule expires. Any other token is
    /// left as it is. The caller holds the account's lock, so that this restores no revoked token.
    pub(crate) async fn extend_for_cleanup(&self, token: &Session, time: Timestamp) -> Result<()> {
        let Some(rule_id) = token.rule_id() else { return Ok(()) };
        let rule_path = format!("{PATH_PREFIX}{}/{rule_id}", account_key(&token.did));
        let Some(rule) = self.get(&rule_path).await? else { return Ok(()) };
        let Some(mut current) = self.get(&token.path).await? else { return Ok(()) };
        let expires_at = time.min(rule.expires_at);
        if expires_at <= current.expires_at {
            return Ok(());
        }
        if let Some(scope) = &mut current.api {
            scope.cleanup_only_from.get_or_insert(current.expires_at);
        }
        current.expires_at = expires_at;
        self.write(&current.path, &current, Expected::Any).await
    }

    /// Makes the owner the creator of a token, or of a rule and the tokens from its exchanges. The caller holds the
    /// account's lock.
    pub(crate) async fn adopt_api_token(&self, account: &Account, listed: &Session) -> Result<()> {
        let mut tokens = self.api_tokens(account).await?;
        tokens.retain(|token| token.rule_id() == Some(listed.id()));
        // The listed entry is last, so that a repeated call finds it after a failure.
        tokens.push(listed.clone());
        for mut token in tokens {
            if let Some(scope) = &mut token.api {
                scope.created_by = None;
            }
            self.write(&token.path, &token, Expected::Any).await?;
        }
        Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::tests::fixture;
    use jiff::SignedDuration;
    use serde_json::json;

    fn scope(actions: &[&str]) -> Scope {
        let permissions = json!({"actions": actions, "clusters": ["ci-*"], "forkSources": ["staging"], "images": []});
        serde_json::from_value(json!({"name": "ci", "permissions": permissions})).unwrap()
    }

    #[test]
    fn a_test_token_stores_its_permissions_in_their_own_field() {
        let no_rights = json!(Permissions::default());
        let scope_with_test = scope(&["deploy", "test"]);
        let stored = json!(scope_with_test);
        assert_eq!(stored["permissions"], no_rights);
        let read: Scope = serde_json::from_value(stored).unwrap();
        assert_eq!(json!(read.permissions), json!(scope_with_test.permissions));

        let deployer = scope(&["deploy"]);
        let permissions = &deployer.permissions;
        let expected =
            json!({"name": "ci", "permissions": permissions, "oidc": null, "rule_id": null, "created_by": null});
        assert_eq!(json!(deployer), expected);
    }

    #[tokio::test]
    async fn an_extended_token_keeps_only_its_test_clusters_and_ends_with_its_rule() {
        let (sessions, account) = fixture();
        let now = Timestamp::now();
        let in_hours = |hours: i64| now + SignedDuration::from_hours(hours);
        let rights = scope(&["deploy", "test"]);
        let (_, rule) = sessions.create_api_token(&account, rights.clone(), in_hours(5)).await.unwrap();
        let exchanged = Scope { rule_id: Some(rule.id().to_owned()), ..rights };
        for (first_expiry, may_deploy) in [(in_hours(1), true), (now, false)] {
            let (secret, token) = sessions.create_api_token(&account, exchanged.clone(), first_expiry).await.unwrap();
            for (requested, expected) in [(3, 3), (2, 3), (9, 5)] {
                sessions.extend_for_cleanup(&token, in_hours(requested)).await.unwrap();
                let found = sessions.find_api_token(secret.expose()).await.unwrap().unwrap();
                assert_eq!(found.expires_at, in_hours(expected));
                assert_eq!(found.listed_id(), public_id(&rule));
                let permissions = found.api.unwrap().permissions;
                assert!(permissions.allows(Action::Test));
                assert_eq!(permissions.allows(Action::Deploy), may_deploy);
                assert_eq!(permissions.check_fork_source("staging").is_ok(), may_deploy);
            }
        }
    }
}
