//! The methods that create, list and revoke the tokens of pipelines, and exchange OIDC tokens for them.

use super::{AnonymousCall, Call, datetime, omit_nulls};
use crate::auth::{Caller, denied};
use crate::oidc::selection;
use crate::permissions::Permissions;
use crate::registry::tokens::{check_name, expiry, public_id};
use crate::service::Gateway;
use crate::sessions::Session;
use crate::sessions::api_tokens::Scope;
use crate::{Account, Error, ErrorKind, Result, oidc};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use jws::UnverifiedToken;
use serde::Deserialize;
use serde_json::{Value, json};

/// The tokens and rules of an account.
const MAX_TOKENS: usize = 64;
/// A further exchange ends the account's oldest exchanged token.
const MAX_EXCHANGED_TOKENS: usize = 128;
const EXCHANGED_LIFETIME: SignedDuration = SignedDuration::from_hours(1);

/// `createToken`.
pub(crate) async fn create(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        name: String,
        ttl_seconds: Option<i64>,
        oidc: Option<oidc::Rule>,
    }
    let Request { name, ttl_seconds, oidc } = input.parse()?;
    let permissions: Permissions = input.parse()?;
    check_name(&name)?;
    permissions.validate()?;
    oidc.iter().try_for_each(oidc::Rule::validate)?;
    let expires_at = expiry(&caller, ttl_seconds)?;

    let gateway = &caller.gateway;
    gateway.check_token_is_confined(&caller.account.did)?;
    let _lock = gateway.lock_account(&caller.account.did).await;
    // A sign-out may have finished while this call waited.
    caller.revalidate().await?;
    let existing = named_tokens(gateway, &caller.account).await?;
    if existing.len() >= MAX_TOKENS {
        return Err(
            ErrorKind::Forbidden.with(format!("an account can have at most {MAX_TOKENS} tokens; revoke one first"))
        );
    }
    if existing.iter().filter_map(|token| token.api.as_ref()).any(|scope| scope.name == name) {
        return Err(ErrorKind::Conflict.with("a token has this name; choose another, or revoke that token"));
    }
    let is_rule = oidc.is_some();
    let warnings = oidc.as_ref().map(|rule| warn_about_rule(rule, &existing)).unwrap_or_default();
    let created_by = caller.member.as_ref().map(|member| member.account.did.clone());
    let scope = Scope { name, permissions, oidc, rule_id: None, created_by, cleanup_only_from: None };
    let (secret, token) = gateway.sessions.create_api_token(&caller.account, scope, expires_at).await?;
    tracing::info!(did = %token.did, id = public_id(&token), is_rule, "created a token");
    let mut output = describe(gateway, &token);
    if !warnings.is_empty() {
        output["warnings"] = warnings.into();
    }
    if !is_rule {
        output["token"] = secret.expose().into();
    }
    Ok(output)
}

/// `listTokens`.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    let mut entries = Vec::new();
    for token in named_tokens(&caller.gateway, &caller.account).await? {
        let author = token.api.as_ref().and_then(|scope| scope.created_by.as_ref()).unwrap_or(&token.did);
        let mut entry = describe(&caller.gateway, &token);
        entry["author"] = describe_author(&caller, author).await?;
        entries.push(entry);
    }
    Ok(json!({"tokens": entries}))
}

/// Describes the owner of the caller's account, or one of its present or former members.
pub(crate) async fn describe_author(caller: &Caller, did: &Did) -> Result<Value> {
    let Caller { gateway, account, .. } = caller;
    let name = gateway.policy.people.name_of(did).await?;
    if *did == account.did {
        return Ok(omit_nulls(json!({"did": did, "handle": account.handle, "name": name})));
    }
    let handle = gateway.control_plane.account(did).await?.and_then(|account| account.handle);
    let is_removed = gateway.sessions.membership(&account.did, did).await?.is_none();
    Ok(omit_nulls(json!({"did": did, "handle": handle, "name": name, "removed": is_removed})))
}

/// `revokeToken`.
pub(crate) async fn revoke(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Revocation {
        id: String,
    }
    let Revocation { id } = input.parse()?;
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    let tokens = named_tokens(&caller.gateway, &caller.account).await?;
    let token = tokens.iter().find(|token| public_id(token) == id);
    let token = token.ok_or_else(|| ErrorKind::NotFound.with("this account has no token with this ID"))?;
    caller.gateway.revoke_token(&caller.account, token).await?;
    Ok(json!({}))
}

impl Gateway {
    /// Deletes a token, or a rule with the tokens from its exchanges, and ends their kubeconfigs and transfers. The
    /// account's lock must be held, so that no kubeconfig is issued meanwhile.
    pub(crate) async fn revoke_token(&self, account: &Account, token: &Session) -> Result<()> {
        // The entry stays listed until its credentials are gone, so that the client can repeat the call after a failure.
        let prefix = token.issuer_prefix();
        for cluster in self.clusters_of(account).await? {
            if cluster.test_token().is_some() {
                self.revoke_issued(&cluster, &prefix).await?;
            }
        }
        delete_exchanged(self, account, token).await?;
        self.sessions.delete(token).await?;
        // An exchange may have finished in the meantime. Any later one finds that the rule is gone.
        delete_exchanged(self, account, token).await?;
        self.sign_outs.acquire(token.did.clone()).value().notify_waiters();
        tracing::info!(did = %token.did, id = public_id(token), "revoked a token");
        Ok(())
    }
}

/// `exchangeOidcToken`. Any replica serves it, so it cannot use the account's lock.
pub(crate) async fn exchange(AnonymousCall { gateway, input, .. }: AnonymousCall) -> Result<Value> {
    #[derive(Deserialize)]
    struct Request {
        token: String,
    }
    let Request { token } = input.parse()?;
    let token = UnverifiedToken::parse(token.trim()).ok_or_else(|| Error::invalid("the OIDC token is not a JWT"))?;
    let did = gateway.oidc_account(token.claims()).ok_or_else(|| {
        let origin = &gateway.site.origin;
        ErrorKind::Unauthorized
            .with(format!("the OIDC token's audience must be {origin}/DID, as `token list` shows it"))
    })?;
    oidc::check_lifetime(token.claims(), Timestamp::now().as_second())?;
    let refusal = ErrorKind::Unauthorized.with(selection::refusal(token.claims()));
    let no_rule = || refusal.clone();
    let account = gateway.control_plane.account(&did).await?.ok_or_else(no_rule)?;
    let existing = gateway.sessions.api_tokens(&account).await?;
    let (entry, scope, rule) = select_rule(&existing, token.claims()).ok_or_else(no_rule)?;
    let keys = rule.fetch_keys(gateway.resolver.http()).await?;
    let claims =
        token.verify(&keys).ok_or_else(|| ErrorKind::Unauthorized.with("the issuer has not signed this token"))?;
    if let Some(reason) = gateway.control_plane.denial(&did).await? {
        return Err(denied(reason));
    }

    let scope = Scope { oidc: None, rule_id: Some(entry.id().to_owned()), ..scope.clone() };
    let expires_at = entry.expires_at.min(Timestamp::now() + EXCHANGED_LIFETIME);
    let (secret, exchanged) = gateway.sessions.create_api_token(&account, scope, expires_at).await?;
    if gateway.sessions.get(&entry.path).await?.is_none() {
        gateway.sessions.delete(&exchanged).await?;
        return Err(no_rule());
    }
    let newest_first = gateway.sessions.api_tokens(&account).await?.into_iter().rev();
    for surplus in newest_first.filter(|token| token.rule_id().is_some()).skip(MAX_EXCHANGED_TOKENS) {
        gateway.sessions.delete(&surplus).await?;
    }
    let subject = claims["sub"].as_str();
    tracing::info!(%did, rule = public_id(entry), id = public_id(&exchanged), ?subject, "exchanged an OIDC token");
    Ok(json!({"token": secret.expose(), "expiresAt": datetime(expires_at)}))
}

type RuleEntry<'a> = (&'a Session, &'a Scope, &'a oidc::Rule);

fn as_rule(entry: &Session) -> Option<RuleEntry<'_>> {
    let scope = entry.api.as_ref()?;
    Some((entry, scope, scope.oidc.as_ref()?))
}

fn select_rule<'a>(entries: &'a [Session], claims: &Value) -> Option<RuleEntry<'a>> {
    let candidates: Vec<RuleEntry<'a>> = entries.iter().filter_map(as_rule).collect();
    let rules: Vec<&oidc::Rule> = candidates.iter().map(|(_, _, rule)| *rule).collect();
    selection::select(&rules, claims).map(|index| candidates[index])
}

fn warn_about_rule(rule: &oidc::Rule, entries: &[Session]) -> Vec<String> {
    let others: Vec<_> =
        entries.iter().filter_map(as_rule).map(|(_, scope, other)| (scope.name.as_str(), other)).collect();
    selection::warnings(rule, &others)
}

/// Lists the tokens and rules from `createToken`.
async fn named_tokens(gateway: &Gateway, account: &Account) -> Result<Vec<Session>> {
    let mut tokens = gateway.sessions.api_tokens(account).await?;
    tokens.retain(|token| token.rule_id().is_none());
    Ok(tokens)
}

async fn delete_exchanged(gateway: &Gateway, account: &Account, rule: &Session) -> Result<()> {
    for token in gateway.sessions.api_tokens(account).await? {
        if token.rule_id() == Some(rule.id()) {
            gateway.sessions.delete(&token).await?;
        }
    }
    Ok(())
}

fn describe(gateway: &Gateway, token: &Session) -> Value {
    let Some(scope) = &token.api else { return Value::Null };
    let mut output = json!(scope.permissions);
    output["id"] = public_id(token).into();
    output["name"] = scope.name.as_str().into();
    output["createdAt"] = datetime(token.created_at).into();
    output["expiresAt"] = datetime(token.expires_at).into();
    output["oidc"] = json!(scope.oidc);
    if scope.oidc.is_some() {
        output["audience"] = gateway.oidc_audience(&token.did).into();
    }
    omit_nulls(output)
}
