//! Signs a browser in with atproto OAuth.
//!
//! The user enters their AT Protocol user name (handle) or permanent ID (DID). `start` sends them to their own
//! authorization server, and `callback` creates a session when they return. A *denial* blocks an account. If users
//! blocked themselves by revoking their credentials (`Denial::User`), signing in again lifts the block.

use crate::auth::{check_not_deleting, denied};
use crate::limits::address_key;
use crate::methods::AnonymousCall;
use crate::pending::LOGIN_TIMEOUT;
use crate::routes::{CALLBACK_PATH, CLIENT_METADATA_PATH, FORMER_CLIENT_METADATA_PATH};
use crate::service::Gateway;
use crate::sessions::{SessionKind, Sessions};
use crate::site::{CookieKind, Site};
use crate::{Error, ErrorKind, Result, StartError};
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
use std::time::Instant;

/// Proves the user's identity, and grants no access to their data.
const SCOPE: &str = "atproto";
/// The additional rate limit tokens that a login costs, because it causes outgoing requests.
const LOGIN_COST: u32 = 9;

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
    match gateway.control_plane.denial(did).await? {
        None | Some(Denial::User) => gateway.policy.check(did, handle).await,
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

/// Serves `POST /oauth/login`, which returns the URL of the account's authorization page.
pub(crate) async fn start(
    AnonymousCall { gateway, address, input }: AnonymousCall,
    headers: &HeaderMap,
) -> Result<Response> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Login {
        handle: String,
        return_to: Option<String>,
    }
    let Login { handle, return_to } = input.parse()?;
    let return_url = gateway.site.return_url(return_to.as_deref().unwrap_or("/"));
    let return_url = return_url.ok_or_else(|| Error::invalid("returnTo must be a short path on this gateway"))?;
    let identity = resolve_login(&gateway, address, &handle).await?;
    let identifier = identity.handle.map_or(identity.did.into(), AtIdentifier::from);
    let (url, authorization) = gateway.oauth.authorize(&identifier).await.map_err(start_error)?;
    // Reusing the cookie keeps the sign-ins of the browser's other tabs valid.
    let cookie = gateway.site.cookie(headers, CookieKind::SignIn).unwrap_or_else(atproto::random_token);
    let state = authorization.state.clone();
    let pending = PendingSignIn { authorization, cookie_hash: atproto::sha256(&cookie), return_url };
    gateway.sign_ins.insert(&state, address, pending).await?;
    let set_cookie = gateway.site.set_cookie(CookieKind::SignIn, &cookie, LOGIN_TIMEOUT);
    Ok(([(header::SET_COOKIE, set_cookie)], Json(json!({"url": url}))).into_response())
}

/// Serves the redirect URI. A failure redirects to the console with a fixed error code.
pub(crate) async fn callback(gateway: &Gateway, parts: &Parts) -> Response {
    match complete(gateway, parts).await {
        Ok((token, return_url)) => {
            let lifetime = gateway.options.limits.browser_session_lifetime;
            let set_cookie = gateway.site.set_cookie(CookieKind::Session, token.expose(), lifetime);
            ([(header::SET_COOKIE, set_cookie)], Redirect::to(return_url.as_str())).into_response()
        }
        Err(error) => {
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
            Redirect::to(&format!("/?error={code}")).into_response()
        }
    }
}

/// Verifies the OAuth callback, and returns the new session's token and the page to open.
async fn complete(gateway: &Gateway, parts: &Parts) -> Result<(Secret, Url)> {
    let unknown = || ErrorKind::LoginNotFound.with("this browser has no such pending sign-in");
    let params = CallbackParams::from_query(parts.uri.query().unwrap_or_default()).map_err(|_| unknown())?;
    let pending = gateway.sign_ins.remove(&params.state).await?.ok_or_else(unknown)?;
    if gateway.site.cookie(&parts.headers, CookieKind::SignIn).map(atproto::sha256) != Some(pending.cookie_hash) {
        return Err(unknown());
    }
    let could_not_rent = match &gateway.options.renting {
        Some(renting) => renting.needs_sign_in(&pending.authorization.did).await,
        None => false,
    };
    let verified = gateway.oauth.callback(pending.authorization, &params).await.map_err(|error| match error {
        oauth::Error::Denied => ErrorKind::LoginDeclined.with(error),
        error => Error::invalid(error),
    })?;
    let token = create_session(gateway, &verified.did, verified.handle.as_ref()).await;
    if token.is_err() {
        gateway.finish_sign_out(&verified.did).await?;
    }
    let token = token?;
    if could_not_rent && let Err(error) = gateway.retry_renting(&verified.did).await {
        tracing::warn!(did = %verified.did, %error, "the account's clusters rent only after their backoff");
    }
    crate::audit::set_account(parts, &verified.did);
    Ok((token, pending.return_url))
}

async fn create_session(gateway: &Gateway, did: &Did, handle: Option<&Handle>) -> Result<Secret> {
    check_admitted(gateway, did, handle).await?;
    let account = gateway.ensure_account(did, handle).await?;
    check_not_deleting(&account)?;
    let _lock = gateway.lock_account(did).await;
    if gateway.control_plane.denial(did).await? == Some(Denial::User) {
        // A crash during the revocation can have left sessions behind.
        gateway.sessions.delete_all(did).await?;
        gateway.control_plane.lift_user_denial(did).await?;
    }
    let (token, _) = gateway.sessions.create(&account, SessionKind::Browser, &gateway.options.limits).await?;
    tracing::info!(%did, "signed in");
    Ok(token)
}
