//! The one-time link that signs the operator account in to the console.
//!
//! Its secret is in the URL's fragment, which a browser sends to no server. The console posts it after a click, so a
//! preview of the link does not spend it.

use crate::methods::{Call, datetime, omit_nulls};
use crate::pending::LOGIN_TIMEOUT;
use crate::service::Gateway;
use crate::{Error, ErrorKind, Result, sign_in};
use atproto::{Did, Secret, Url};
use axum::Json;
use axum::response::{IntoResponse, Response};
use http::header;
use http::request::Parts;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::net::Ipv4Addr;

/// A link ends with its origin, because another program may have received it after the server stopped.
fn link_key(gateway: &Gateway, secret: &str) -> String {
    format!("{} {secret}", gateway.operator_site().origin)
}

/// `createConsoleLink`.
pub(crate) async fn create(Call { caller, .. }: Call) -> Result<Value> {
    // Otherwise a stolen session could renew itself indefinitely.
    if !caller.uses_socket() {
        return Err(ErrorKind::Forbidden.with("only `socialweb-computer console` on the server can create a link"));
    }
    let gateway = &caller.gateway;
    let secret = atproto::random_token();
    let expires_at = Timestamp::now() + LOGIN_TIMEOUT;
    gateway.console_links.insert(&link_key(gateway, &secret), Ipv4Addr::LOCALHOST.into(), ()).await?;
    let mut url = gateway.operator_site().url("/");
    url.set_fragment(Some(&format!("sign-in={secret}")));
    let apps_port = gateway.options.ingress_listener.as_ref().map(|listener| listener.address.port());
    Ok(omit_nulls(json!({"url": url, "expiresAt": datetime(expires_at), "appsPort": apps_port})))
}

/// Exchanges a link's secret for a session. Returns the response of `POST /oauth/login`.
pub(crate) async fn redeem(gateway: &Gateway, parts: &Parts, secret: &Secret, return_url: &Url) -> Result<Response> {
    gateway.console_links.remove(&link_key(gateway, secret.expose())).await?.ok_or_else(|| {
        ErrorKind::LoginNotFound
            .with("the link was used or has expired; run `socialweb-computer console` on the server for a new one")
    })?;
    let did = Did::operator();
    let account = gateway.control_plane.account(&did).await?;
    let account = account.ok_or_else(|| Error::internal("the operator account is missing"))?;
    let lifetime = gateway.options.limits.browser_session_lifetime;
    let token = sign_in::create_session(gateway, &account, lifetime).await?;
    crate::audit::set_account(parts, &did);
    let (set_cookie, url) = sign_in::hand_over(gateway, &token, lifetime, return_url);
    Ok(([(header::SET_COOKIE, set_cookie)], Json(json!({"url": url}))).into_response())
}
