//! Stores sessions, OAuth tokens and the OAuth client key in the vault.
//!
//! A session token is `swc_<account key>_<random>`. Only its hash is stored, as the last segment of the session's path.
//!
//! The vault is the server's encrypted key-value store. The account key is a hash of the user's DID (AT Protocol user
//! ID), so an account's sessions share a path prefix.

pub(crate) mod api_tokens;
pub(crate) mod invitations;
mod lease;
mod memberships;
pub(crate) mod registry_tokens;

pub(crate) use gateway_protocol::tokens::account_key_in;

use crate::{Account, Error, Limits, Result};
use async_trait::async_trait;
use atproto::{Curve, Did, Secret, SigningKey, oauth};
use data_encoding::HEXLOWER;
use gateway_protocol::proof;
use gateway_protocol::tokens::{ACCOUNT_KEY_BYTES, account_key_after, without_selection};
use jiff::Timestamp;
use runtime::BoxError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use vault::{Expected, KeyKind, Vault};

pub(crate) const TOKEN_PREFIX: &str = gateway_protocol::tokens::SESSION_PREFIX;
const SESSIONS_PREFIX: &str = "gateway/sessions/";
const OAUTH_PREFIX: &str = KeyKind::OauthTokens.vault_path();
const LEASE_PREFIX: &str = "gateway/refresh-leases/";
const CREDENTIAL_PREFIXES: [&str; 3] = [SESSIONS_PREFIX, registry_tokens::PATH_PREFIX, api_tokens::PATH_PREFIX];
/// The path of [`Session::of_socket`]. It is outside the prefixes below which a token is looked up.
const SOCKET_PATH: &str = "gateway/socket";
const CLIENT_KEY_PATH: &str = KeyKind::OauthClientKey.vault_path();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SessionKind {
    /// The token is a cookie.
    Browser,
    /// The token is a bearer token.
    Cli,
    /// The token is a password for the account's registry, and for nothing else.
    Registry,
    /// The token is a bearer token with limited permissions.
    Token,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Session {
    #[serde(skip)]
    pub(crate) path: String,
    pub(crate) did: Did,
    /// The account's `session_epoch` at the creation. Recreating the account invalidates every kind, and a suspension
    /// those that end with a sign-in.
    session_epoch: String,
    pub(crate) kind: SessionKind,
    pub(crate) created_at: Timestamp,
    pub(crate) expires_at: Timestamp,
    /// Set for [`SessionKind::Registry`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) registry: Option<registry_tokens::Scope>,
    /// Set for [`SessionKind::Token`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) api: Option<api_tokens::Scope>,
}

impl Session {
    /// Returns the sign-in of the requests on the Unix socket. It has no token, is not stored, and never ends.
    pub(crate) fn of_socket() -> Self {
        Self {
            path: SOCKET_PATH.to_owned(),
            did: Did::operator(),
            session_epoch: String::new(),
            kind: SessionKind::Cli,
            created_at: Timestamp::UNIX_EPOCH,
            expires_at: Timestamp::MAX,
            registry: None,
            api: None,
        }
    }

    pub(crate) fn is_of_socket(&self) -> bool {
        self.path == SOCKET_PATH
    }

    /// The hash of the token. It is recorded with each kubeconfig that the session requests, so that a sign-out can
    /// revoke those. No client may see all of it, because it is the secret of the token's [`proof`].
    pub(crate) fn id(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Names the session in a visitor's ticket. It is the path with only the public start of the token's hash.
    pub(crate) fn reference(&self) -> &str {
        let secret_digits = self.id().len().saturating_sub(proof::ID_DIGITS);
        &self.path[..self.path.len() - secret_digits]
    }

    /// Whether a person has signed in, as opposed to a token for a machine.
    pub(crate) fn is_sign_in(&self) -> bool {
        matches!(self.kind, SessionKind::Browser | SessionKind::Cli)
    }

    /// Whether it is a sign-in, or the registry token of one.
    pub(crate) fn ends_with_sign_in(&self) -> bool {
        self.is_sign_in() || self.registry.as_ref().is_some_and(|scope| scope.session_id.is_some())
    }

    /// Whether it is a token that outlasts a sign-in, and may be able to deploy or to push an image.
    pub(crate) fn delegates_workloads(&self) -> bool {
        !self.ends_with_sign_in() && self.registry.as_ref().is_none_or(|scope| !scope.pull_only)
    }

    /// A valid token is still refused while its account is denied.
    pub(crate) fn is_valid_for(&self, account: &Account) -> bool {
        if self.is_of_socket() {
            return account.did.is_operator();
        }
        let has_valid_epoch = if self.ends_with_sign_in() {
            self.session_epoch == account.session_epoch
        } else {
            account.has_had_epoch(&self.session_epoch)
        };
        self.expires_at > Timestamp::now() && has_valid_epoch
    }
}

/// The key is also the name of the account's Workspace, by which `forwarding` finds the replica for a token.
pub(crate) fn account_key(did: &Did) -> String {
    HEXLOWER.encode(&atproto::sha256(did.as_str())[..ACCOUNT_KEY_BYTES])
}

fn session_path(path_prefix: &str, account_key: &str, token: &str) -> String {
    format!("{path_prefix}{account_key}/{}", HEXLOWER.encode(&atproto::sha256(token)))
}

fn oauth_path(did: &Did) -> String {
    format!("{OAUTH_PREFIX}{}", account_key(did))
}

#[derive(Clone)]
pub(crate) struct Sessions {
    vault: Arc<dyn Vault>,
}

impl Sessions {
    pub(crate) fn new(vault: Arc<dyn Vault>) -> Self {
        Self { vault }
    }

    /// Creates a session, and returns its token and expiry. The caller holds the account's lock.
    pub(crate) async fn create(
        &self,
        account: &Account,
        kind: SessionKind,
        limits: &Limits,
    ) -> Result<(Secret, Timestamp)> {
        let mut existing = self.list(&account.did).await?;
        existing.sort_by_key(|session| (session.is_valid_for(account), session.created_at));
        let excess = (existing.len() + 1).saturating_sub(limits.sessions_per_account);
        for session in existing.iter().take(excess) {
            self.delete(session).await?;
        }
        let lifetime = match kind {
            SessionKind::Browser => limits.browser_session_lifetime,
            SessionKind::Cli | SessionKind::Registry | SessionKind::Token => limits.cli_session_lifetime,
        };
        let (key, now) = (account_key(&account.did), Timestamp::now());
        let token = format!("{TOKEN_PREFIX}{key}_{}", atproto::random_token());
        let session = Session {
            path: session_path(SESSIONS_PREFIX, &key, &token),
            did: account.did.clone(),
            session_epoch: account.session_epoch.clone(),
            kind,
            created_at: now,
            expires_at: now + lifetime,
            registry: None,
            api: None,
        };
        self.write(&session.path, &session, Expected::Absent).await?;
        Ok((Secret::new(token), session.expires_at))
    }

    /// Returns the session of a token, even if it has expired.
    pub(crate) async fn find(&self, token: &str) -> Result<Option<Session>> {
        self.find_below(SESSIONS_PREFIX, TOKEN_PREFIX, without_selection(token)).await
    }

    /// Returns the hash of the session or API token that starts with `token_start`, and whose hash starts with `id`.
    pub(crate) async fn find_hash(&self, token_start: &str, id: &str) -> Result<Option<String>> {
        for (token_prefix, path_prefix) in
            [(TOKEN_PREFIX, SESSIONS_PREFIX), (api_tokens::TOKEN_PREFIX, api_tokens::PATH_PREFIX)]
        {
            let Some(key) = account_key_after(token_prefix, token_start) else { continue };
            let directory = format!("{path_prefix}{key}/");
            let paths = self.vault.list(&format!("{directory}{id}")).await?;
            return Ok(paths.first().and_then(|path| path.strip_prefix(&directory)).map(str::to_owned));
        }
        Ok(None)
    }

    /// Returns the session with this [`Session::reference`], or with this whole path. Neither is a secret, so it must
    /// come from a verified ticket.
    pub(crate) async fn find_referenced(&self, reference: &str) -> Result<Option<Session>> {
        if reference == SOCKET_PATH {
            return Ok(Some(Session::of_socket()));
        }
        let paths = self.vault.list(reference).await?;
        let Some(path) = paths.first() else { return Ok(None) };
        self.get(path).await
    }

    async fn find_below(&self, path_prefix: &str, token_prefix: &str, token: &str) -> Result<Option<Session>> {
        let Some(key) = account_key_after(token_prefix, token) else { return Ok(None) };
        self.get(&session_path(path_prefix, key, token)).await
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Option<Session>> {
        if path == SOCKET_PATH {
            return Ok(Some(Session::of_socket()));
        }
        Ok(self.read(path).await?.map(|session| Session { path: path.to_owned(), ..session }))
    }

    /// Deletes a session and the registry tokens that end with it, or a token.
    pub(crate) async fn delete(&self, session: &Session) -> Result<()> {
        if session.is_sign_in() {
            self.delete_registry_tokens_of(session).await?;
        }
        self.vault.delete(&session.path, Expected::Any).await?;
        Ok(())
    }

    /// Deletes the account's sessions, and the registry tokens that end with them.
    pub(crate) async fn delete_sign_ins(&self, did: &Did) -> Result<()> {
        for token in self.registry_tokens(did).await?.iter().filter(|token| token.ends_with_sign_in()) {
            self.delete(token).await?;
        }
        for path in self.paths(did).await? {
            self.vault.delete(&path, Expected::Any).await?;
        }
        Ok(())
    }

    pub(crate) async fn list(&self, did: &Did) -> Result<Vec<Session>> {
        let mut sessions = Vec::new();
        for path in self.paths(did).await? {
            sessions.extend(self.get(&path).await?);
        }
        Ok(sessions)
    }

    async fn paths(&self, did: &Did) -> Result<Vec<String>> {
        Ok(self.vault.list(&format!("{SESSIONS_PREFIX}{}/", account_key(did))).await?)
    }

    /// Lists the paths of an account's sessions, registry tokens and API tokens.
    pub(crate) async fn credential_paths(&self, account_key: &str) -> Result<Vec<String>> {
        let mut paths = Vec::new();
        for prefix in CREDENTIAL_PREFIXES {
            paths.extend(self.vault.list(&format!("{prefix}{account_key}/")).await?);
        }
        Ok(paths)
    }

    /// Lists the account keys that start with `key_prefix` and have a credential, a member or OAuth tokens.
    pub(crate) async fn account_keys(&self, key_prefix: &str) -> Result<BTreeSet<String>> {
        let mut keys = BTreeSet::new();
        for prefix in CREDENTIAL_PREFIXES.into_iter().chain([memberships::PATH_PREFIX, OAUTH_PREFIX]) {
            for path in self.vault.list(&format!("{prefix}{key_prefix}")).await? {
                keys.extend(account_key_after(prefix, &path).map(str::to_owned));
            }
        }
        Ok(keys)
    }

    pub(crate) async fn oauth_tokens(&self, account_key: &str) -> Result<Option<oauth::Session>> {
        self.read(&format!("{OAUTH_PREFIX}{account_key}")).await
    }

    /// Returns the account's DID if it has OAuth tokens but no session.
    pub(crate) async fn signed_out_with_tokens(&self, account_key: &str) -> Result<Option<Did>> {
        let Some(tokens) = self.oauth_tokens(account_key).await? else { return Ok(None) };
        let is_signed_out = self.paths(&tokens.did).await?.is_empty();
        Ok(is_signed_out.then_some(tokens.did))
    }

    /// Returns whether the account's OAuth tokens permit writing records, which a gateway requests only if it rents.
    pub(crate) async fn has_tokens_for_renting(&self, did: &Did) -> Result<bool> {
        let tokens = self.read::<oauth::Session>(&oauth_path(did)).await?;
        Ok(tokens.is_some_and(|tokens| tokens.scope.split_whitespace().any(|scope| scope != "atproto")))
    }

    /// Deletes the account's OAuth tokens and the key that they are bound to, without contacting its server.
    pub(crate) async fn delete_tokens(&self, did: &Did) -> Result<()> {
        self.vault.delete(&oauth_path(did), Expected::Any).await?;
        Ok(())
    }

    /// Returns the key of the confidential OAuth client, and generates it on first use.
    pub(crate) async fn client_key(&self) -> Result<SigningKey> {
        if let Some(key) = self.read(CLIENT_KEY_PATH).await? {
            return Ok(key);
        }
        let key = SigningKey::generate(Curve::P256);
        match self.write(CLIENT_KEY_PATH, &key, Expected::Absent).await {
            Ok(()) => Ok(key),
            // Another replica may have been faster.
            Err(error) => self.read(CLIENT_KEY_PATH).await?.ok_or(error),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "only the server writes this entry")]
    async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let Some(stored) = self.vault.get(path).await? else { return Ok(None) };
        // The parser's message could quote a secret.
        let value = serde_json::from_slice(stored.value.expose())
            .map_err(|_| Error::internal(format!("the vault entry {path} has an unknown format")))?;
        Ok(Some(value))
    }

    async fn write(&self, path: &str, value: &(impl Serialize + Sync), expected: Expected) -> Result<()> {
        self.vault.put(path, &serde_json::to_vec(value).map_err(Error::internal)?, expected).await?;
        Ok(())
    }
}

#[async_trait]
impl oauth::SessionStore for Sessions {
    async fn load(&self, did: &Did) -> Result<Option<oauth::Session>, BoxError> {
        Ok(self.read(&oauth_path(did)).await?)
    }

    async fn save(&self, session: &oauth::Session) -> Result<(), BoxError> {
        Ok(self.write(&oauth_path(&session.did), session, Expected::Any).await?)
    }

    async fn delete(&self, did: &Did) -> Result<(), BoxError> {
        Ok(self.delete_tokens(did).await?)
    }

    async fn lock(&self, did: &Did) -> Result<oauth::SessionLock, BoxError> {
        let path = format!("{LEASE_PREFIX}{}", account_key(did));
        Ok(Box::new(lease::Lease::acquire(self.vault.clone(), path).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    pub(super) fn fixture() -> (Sessions, Account) {
        let vault = vault::Embedded::new(Arc::new(store::Memory::new(Default::default())));
        let did = "did:web:a.test".parse().unwrap();
        let account = Account { did, handle: None, uid: "a".into(), session_epoch: "a".into(), deleting: false };
        (Sessions::new(Arc::new(vault)), account)
    }

    #[tokio::test]
    async fn a_token_names_the_workspace_of_its_account() {
        let (sessions, account) = fixture();
        let (token, _) = sessions.create(&account, SessionKind::Cli, &Limits::default()).await.unwrap();
        assert_eq!(account_key_in(token.expose()), Some(&*api::account::workspace_name(account.did.as_str())));
        assert_eq!(account_key_in(&format!("{TOKEN_PREFIX}{}", "../".repeat(20))), None);
    }

    #[tokio::test]
    async fn a_reference_finds_its_session_and_lacks_the_secret_of_the_proof() {
        let (sessions, account) = fixture();
        for _ in 0..2 {
            sessions.create(&account, SessionKind::Cli, &Limits::default()).await.unwrap();
        }
        for session in sessions.list(&account.did).await.unwrap() {
            assert!(session.reference().ends_with(&format!("/{}", &session.id()[..proof::ID_DIGITS])));
            // The tickets of earlier releases have the whole path.
            for reference in [session.reference(), session.path.as_str()] {
                assert_eq!(sessions.find_referenced(reference).await.unwrap().unwrap().path, session.path);
            }
            sessions.delete(&session).await.unwrap();
            assert!(sessions.find_referenced(session.reference()).await.unwrap().is_none());
        }
        let found = sessions.find_referenced(Session::of_socket().reference()).await.unwrap();
        assert!(found.unwrap().is_of_socket());
    }

    #[tokio::test]
    async fn a_session_above_the_limit_replaces_the_oldest() {
        let (sessions, account) = fixture();
        let limits = Limits { sessions_per_account: 2, ..Limits::default() };
        let mut tokens = Vec::new();
        for _ in 0..3 {
            tokens.push(sessions.create(&account, SessionKind::Cli, &limits).await.unwrap().0);
        }
        for (token, exists) in tokens.iter().zip([false, true, true]) {
            assert_eq!(sessions.find(token.expose()).await.unwrap().is_some(), exists);
        }
    }

    #[tokio::test]
    async fn a_session_is_invalid_after_expiry_and_for_a_recreated_account() {
        let (sessions, account) = fixture();
        let limits = Limits { browser_session_lifetime: Duration::ZERO, ..Limits::default() };
        for (kind, is_valid) in [(SessionKind::Browser, false), (SessionKind::Cli, true)] {
            let (token, _) = sessions.create(&account, kind, &limits).await.unwrap();
            let session = sessions.find(token.expose()).await.unwrap().unwrap();
            assert_eq!(session.is_valid_for(&account), is_valid);
            assert!(!session.is_valid_for(&recreated(&account)));
        }
    }

    pub(super) fn recreated(account: &Account) -> Account {
        Account { uid: "b".into(), session_epoch: "b".into(), ..account.clone() }
    }

    #[tokio::test]
    async fn a_suspension_invalidates_only_the_tokens_that_end_with_a_sign_in() {
        let (sessions, account) = fixture();
        let suspended_once = Account { session_epoch: "a1".into(), ..account.clone() };
        let suspended_twice = Account { session_epoch: "a2".into(), ..account };
        for (session_id, is_valid) in [(None, true), (Some("id".to_owned()), false)] {
            let scope = registry_tokens::Scope { session_id, ..Default::default() };
            let (_, token) = sessions.create_registry_token(&suspended_once, scope, Timestamp::MAX, 2).await.unwrap();
            assert_eq!(token.is_valid_for(&suspended_twice), is_valid);
            assert!(!token.is_valid_for(&recreated(&suspended_twice)));
        }
    }
}
