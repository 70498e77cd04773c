//! Signs a browser in with atproto OAuth, and has the steps that a sign-in through an issuer shares.
//!
//! The user enters their AT Protocol user name (handle) or permanent ID (DID). `start` sends them to their own
//! authorization server, and `callback` creates a session when they return. A *denial* blocks an account. If users
//! blocked themselves by revoking their credentials (`Denial::User`), signing in again lifts the block.

use crate::auth::{check_not_deleting, denied};
use crate::issuers::{CALLBACK_PREFIX, flow};
use crate::limits::address_key;
use crate::methods::AnonymousCall;
use crate::pending::LOGIN_TIMEOUT;
use crate::routes::{CALLBACK_PATH, CLIENT_METADATA_PATH, FORMER_CLIENT_METADATA_PATH};
use crate::service::Gateway;
use crate::sessions::{SessionKind, Sessions};
use crate::site::{CookieKind, Site};
use crate::{Account, Error, ErrorKind, Limits, Result, StartError, console, console_link, session_key};
use api::account::Denial;
use atproto::oauth::{self, CallbackParams, ClientConfig, PendingAuthorization};
use atproto::{AtIdentifier, Did, Handle, Identity, ResolveError, Secret, Url};
use axum::Json;
use axum::response::{IntoResponse, Redirect, Response};
use http::request::Parts;
use http::{HeaderMap, header};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Proves the user's identity, and grants no access to their data.
const SCOPE: &str = "atproto";
/// The additional rate limit tokens that a login costs, because it causes outgoing requests.
pub(crate) const LOGIN_COST: u32 = 9;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PendingSignIn {
    authorization: PendingAuthorization,
    cookie_hash: [u8; 32],
    return_url: Url,
}

impl PendingSignIn {
    /// The account that is signing in.
    pub(crate) fn did(&self) -> &Did {
        &self.authorization.did
    }
}

pub(crate) async fn client_config(
    site: &Site,
    sessions: &Sessions,
    extra_scopes: &str,
) -> Result<ClientConfig, StartError> {
    let callback = site.url(CALLBACK_PATH);
    let scope = format!("{SCOPE} {extra_scopes}");
    if !site.is_https() {
        return Ok(ClientConfig::loopback(callback, scope.trim())?);
    }
    let key = sessions.client_key().await.map_err(StartError::ClientKey)?;
    let config =
        ClientConfig::hosted(site.url(CLIENT_METADATA_PATH), callback, scope.trim(), "socialweb.computer", key)?;
    Ok(config.with_former_client_id(site.url(FORMER_CLIENT_METADATA_PATH)))
}

/// Returns the metadata document at `path`, with the links that a consent page shows.
pub(crate) fn client_metadata(gateway: &Gateway, path: &str) -> serde_json::Value {
    let mut metadata = gateway.oauth.config().metadata();
    if !gateway.site.is_https() {
        return metadata;
    }
    metadata["client_id"] = json!(gateway.site.url(path));
    metadata["client_uri"] = json!(gateway.site.url("/"));
    let operator = &gateway.options.operator_info;
    for (field, url) in [("tos_uri", &operator.terms_url), ("policy_uri", &operator.privacy_url)] {
        // A PDS refuses the whole client for a link without HTTPS.
        if let Some(url) = url.as_ref().filter(|url| url.scheme() == "https") {
            metadata[field] = json!(url);
        }
    }
    metadata
}

/// Resolves the handle or DID that a user typed, and checks that the account may sign in.
pub(crate) async fn resolve_login(gateway: &Gateway, address: IpAddr, input: &str) -> Result<Identity> {
    let identifier = AtIdentifier::from_input(input).map_err(Error::invalid)?;
    gateway.address_rates.check(address_key(address), LOGIN_COST, Instant::now())?;
    let identity = gateway.resolver.resolve(&identifier).await.map_err(|error| start_error(error.into()))?;
    check_admitted(gateway, &identity.did, identity.handle.as_ref()).await?;
    Ok(identity)
}

/// Fails unless the operator's policy allows the user, and the account is unblocked or blocked only by its owner.
async fn check_admitted(gateway: &Gateway, did: &Did, handle: Option<&Handle>) -> Result<()> {
    check_not_denied(gateway, did).await?;
    gateway.policy.check(did, handle).await
}

/// Fails if the account has a denial that a sign-in does not lift.
pub(crate) async fn check_not_denied(gateway: &Gateway, did: &Did) -> Result<()> {
    match gateway.control_plane.denial(did).await? {
        None | Some(Denial::User) => Ok(()),
        Some(reason) => Err(denied(reason)),
    }
}

fn start_error(error: oauth::Error) -> Error {
    match error {
        oauth::Error::Resolve(ResolveError::Unavailable { .. }) | oauth::Error::Http(_) => {
            ErrorKind::ClusterUnavailable.with(error)
        }
        error => Error::invalid(error),
    }
}

/// The cookie that binds the pending sign-ins of a browser to it.
pub(crate) struct BrowserBinding(String);

impl BrowserBinding {
    /// Reusing the cookie keeps the sign-ins of the browser's other tabs valid.
    pub(crate) fn new(gateway: &Gateway, headers: &HeaderMap) -> Self {
        Self(gateway.site.cookie(headers, CookieKind::SignIn).unwrap_or_else(atproto::random_token))
    }

    pub(crate) fn hash(&self) -> [u8; 32] {
        atproto::sha256(&self.0)
    }

    /// Returns the response of `POST /oauth/login`.
    pub(crate) fn respond(&self, gateway: &Gateway, authorization_url: &Url) -> Response {
        let set_cookie = gateway.site.set_cookie(CookieKind::SignIn, &self.0, LOGIN_TIMEOUT);
        ([(header::SET_COOKIE, set_cookie)], Json(json!({"url": authorization_url}))).into_response()
    }

    /// Fails unless a request comes from the browser whose cookie has this hash.
    pub(crate) fn check(gateway: &Gateway, headers: &HeaderMap, hash: [u8; 32]) -> Result<()> {
        let presented = gateway.site.cookie(headers, CookieKind::SignIn).map(atproto::sha256);
        if presented == Some(hash) { Ok(()) } else { Err(not_pending()) }
    }
}

/// Serves `POST /oauth/login`, which returns the URL of the account's or the issuer's authorization page. The
/// operator's link needs no such page.
pub(crate) async fn start(AnonymousCall { gateway, address, input }: AnonymousCall, parts: &Parts) -> Result<Response> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Login {
        handle: Option<String>,
        issuer: Option<String>,
        link: Option<Secret>,
        return_to: Option<String>,
    }
    let Login { handle, issuer, link, return_to } = input.parse()?;
    let return_url = gateway.site_of(&parts.headers).return_url(return_to.as_deref().unwrap_or("/"));
    let return_url = return_url.ok_or_else(|| Error::invalid("returnTo must be a short path on this gateway"))?;
    let headers = &parts.headers;
    let handle = match (handle, issuer, link) {
        (Some(handle), None, None) => handle,
        (None, None, Some(secret)) => return console_link::redeem(&gateway, parts, &secret, &return_url).await,
        (None, Some(name), None) => return flow::start(&gateway, address, headers, &name, return_url).await,
        _ => return Err(Error::invalid("give one of handle, issuer and link")),
    };
    let identity = resolve_login(&gateway, address, &handle).await?;
    let identifier = identity.handle.map_or(identity.did.into(), AtIdentifier::from);
    let (url, authorization) = gateway.oauth.authorize(&identifier).await.map_err(start_error)?;
    let binding = BrowserBinding::new(&gateway, headers);
    let state = authorization.state.clone();
    let pending = PendingSignIn { authorization, cookie_hash: binding.hash(), return_url };
    gateway.sign_ins.insert(&state, address, pending).await?;
    Ok(binding.respond(&gateway, &url))
}

/// Serves the redirect URIs. A failure redirects to the console with a fixed error code.
pub(crate) async fn callback(gateway: &Gateway, address: IpAddr, parts: &Parts) -> Response {
    if parts.uri.path().starts_with(CALLBACK_PREFIX) {
        return Box::pin(flow::callback(gateway, address, parts)).await;
    }
    let (pending, params) = match take_pending(gateway, parts).await {
        Ok(found) => found,
        Err(error) => return redirect_after_error(None, &error),
    };
    let lifetime = gateway.options.limits.browser_session_lifetime;
    match complete(gateway, parts, pending.authorization, &params).await {
        Ok(token) => redirect_with_session(gateway, &token, lifetime, &pending.return_url),
        Err(error) => redirect_after_error(Some(&pending.return_url), &error),
    }
}

pub(crate) fn not_pending() -> Error {
    ErrorKind::LoginNotFound.with("this browser has no such pending sign-in")
}

pub(crate) fn callback_params(parts: &Parts) -> Result<CallbackParams> {
    CallbackParams::from_query(parts.uri.query().unwrap_or_default()).map_err(|_| not_pending())
}

async fn take_pending(gateway: &Gateway, parts: &Parts) -> Result<(PendingSignIn, CallbackParams)> {
    let params = callback_params(parts)?;
    let pending = gateway.sign_ins.remove(&params.state).await?.ok_or_else(not_pending)?;
    BrowserBinding::check(gateway, &parts.headers, pending.cookie_hash)?;
    Ok((pending, params))
}

pub(crate) fn redirect_with_session(
    gateway: &Gateway,
    token: &Secret,
    lifetime: Duration,
    return_url: &Url,
) -> Response {
    let (set_cookie, url) = hand_over(gateway, token, lifetime, return_url);
    ([(header::SET_COOKIE, set_cookie)], Redirect::to(url.as_str())).into_response()
}

/// Returns the Set-Cookie header of a new session, and the URL that the browser must open next.
pub(crate) fn hand_over(gateway: &Gateway, token: &Secret, lifetime: Duration, return_url: &Url) -> (String, Url) {
    let (cookie, url) = session_key::split(&gateway.site, token, return_url);
    (gateway.site.set_cookie(CookieKind::Session, cookie, lifetime), url)
}

pub(crate) fn redirect_after_error(return_url: Option<&Url>, error: &Error) -> Response {
    let code = match error.kind {
        ErrorKind::LoginNotFound => "SignInExpired",
        ErrorKind::LoginDeclined => "SignInDeclined",
        ErrorKind::Forbidden => "Forbidden",
        ErrorKind::IdentityRevoked => "IdentityRevoked",
        _ => "SignInFailed",
    };
    if error.kind != ErrorKind::LoginNotFound {
        tracing::info!(%error, "a sign-in failed");
    }
    redirect_with_code(return_url, code)
}

pub(crate) fn redirect_with_code(return_url: Option<&Url>, code: &str) -> Response {
    Redirect::to(&error_location(return_url, code)).into_response()
}

/// Keeps the console's page on which the sign-in started, so that another attempt has the same destination.
fn error_location(return_url: Option<&Url>, code: &str) -> String {
    let Some(url) = return_url.filter(|url| console::is_page(url.path())) else {
        return format!("/?error={code}");
    };
    let query = url.query().map(|query| format!("&{query}")).unwrap_or_default();
    let fragment = url.fragment().map(|fragment| format!("#{fragment}")).unwrap_or_default();
    format!("{}?error={code}{query}{fragment}", url.path())
}

/// Verifies the callback of an atproto account, and returns the new session's token.
async fn complete(
    gateway: &Gateway,
    parts: &Parts,
    authorization: PendingAuthorization,
    params: &CallbackParams,
) -> Result<Secret> {
    let could_not_rent = match &gateway.options.renting {
        Some(renting) => renting.needs_sign_in(&authorization.did).await,
        None => false,
    };
    let verified = gateway.oauth.callback(authorization, params).await.map_err(|error| match error {
        oauth::Error::Denied => ErrorKind::LoginDeclined.with(error),
        error => Error::invalid(error),
    })?;
    let token = admit(gateway, &verified.did, verified.handle.as_ref()).await;
    if token.is_err() {
        gateway.finish_sign_out(&verified.did).await?;
    }
    let token = token?;
    if could_not_rent && let Err(error) = gateway.retry_renting(&verified.did).await {
        tracing::warn!(did = %verified.did, %error, "the account's clusters rent only after their backoff");
    }
    crate::audit::set_account(parts, &verified.did);
    Ok(token)
}

async fn admit(gateway: &Gateway, did: &Did, handle: Option<&Handle>) -> Result<Secret> {
    check_admitted(gateway, did, handle).await?;
    let account = gateway.ensure_account(did, handle).await?;
    check_not_deleting(&account)?;
    create_session(gateway, &account, gateway.options.limits.browser_session_lifetime).await
}

/// Creates the browser session of an admitted account, and returns its token.
pub(crate) async fn create_session(gateway: &Gateway, account: &Account, lifetime: Duration) -> Result<Secret> {
    let did = &account.did;
    let _lock = gateway.lock_account(did).await;
    if gateway.control_plane.denial(did).await? == Some(Denial::User) {
        // A crash during the revocation can have left sessions behind.
        gateway.sessions.delete_sign_ins(did).await?;
        gateway.control_plane.lift_user_denial(did).await?;
    }
    let limits = Limits { browser_session_lifetime: lifetime, ..gateway.options.limits.clone() };
    let (token, _) = gateway.sessions.create(account, SessionKind::Browser, &limits).await?;
    tracing::info!(%did, "signed in");
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_sign_in_keeps_its_destination_in_the_console() {
        for (path, expected) in [
            ("/", "/?error=A"),
            ("/?return=%2Fa#/invitations/b", "/?error=A&return=%2Fa#/invitations/b"),
            ("/device?code=B", "/device?error=A&code=B"),
            ("//other.test", "/?error=A"),
        ] {
            let url: Url = format!("https://gateway.test{path}").parse().unwrap();
            assert_eq!(error_location(Some(&url), "A"), expected);
        }
    }
}
