//! Pushed authorization requests (RFC 9126), and the form on which the user approves them.
//!
//! Every approval needs the password and the server sets no cookie, so the form needs no CSRF token.

use super::{Form, client, invalid_request, page};
use crate::error::{Error, Result};
use crate::pds::sessions::ClientBinding;
use crate::pds::{Pds, PdsState};
use crate::web::Params;
use atproto::oauth::scope::{self, Scope};
use atproto::{Did, Secret, Url, random_token};
use axum::Json;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use lru::LruCache;
use serde_json::json;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The time from pushing a request to redeeming its code.
const LIFETIME: Duration = Duration::from_secs(600);
const CAPACITY: NonZeroUsize = NonZeroUsize::new(1024).expect("1024 is not zero");

#[derive(Clone)]
pub(super) struct AuthorizationRequest {
    pub(super) client: ClientBinding,
    pub(super) redirect_uri: Url,
    pub(super) scope: String,
    pub(super) code_challenge: String,
    login_hint: String,
    state: Option<String>,
    respond_in_fragment: bool,
    created: Instant,
}

/// Sign-ins in progress. They are kept in memory, so a restart cancels them.
pub(in crate::pds) struct Authorizations {
    /// By request URI.
    pending: Mutex<LruCache<String, AuthorizationRequest>>,
    /// By authorization code.
    approved: Mutex<LruCache<String, (AuthorizationRequest, Did)>>,
}

#[derive(serde::Deserialize)]
pub(super) struct PageParams {
    client_id: String,
    request_uri: String,
}

impl Authorizations {
    pub(in crate::pds) fn new() -> Self {
        Self { pending: Mutex::new(LruCache::new(CAPACITY)), approved: Mutex::new(LruCache::new(CAPACITY)) }
    }

    /// Consumes an authorization code.
    pub(super) async fn redeem(&self, code: &str) -> Option<(AuthorizationRequest, Did)> {
        self.approved.lock().await.pop(code).filter(|(request, _)| request.created.elapsed() < LIFETIME)
    }

    async fn find_pending(&self, params: &PageParams) -> Option<AuthorizationRequest> {
        let request = self.pending.lock().await.get(&params.request_uri).cloned();
        request.filter(|request| request.client.client_id == params.client_id && request.created.elapsed() < LIFETIME)
    }
}

pub(super) async fn push(pds: PdsState, parts: Parts, form: Form) -> Result<Response> {
    let (metadata, client) = client::authenticate(&pds, &parts, &form).await?;
    if form.required("response_type")? != "code" || form.required("code_challenge_method")? != "S256" {
        return Err(invalid_request("response_type must be code, and code_challenge_method must be S256"));
    }
    let redirect_uri = form.required("redirect_uri")?.parse().ok().filter(|uri| metadata.allows_redirect(uri));
    let request = AuthorizationRequest {
        client,
        redirect_uri: redirect_uri
            .ok_or_else(|| invalid_request("the client metadata does not allow this redirect_uri"))?,
        scope: grantable_scope(form.required("scope")?, &metadata.scope)?,
        code_challenge: form.required("code_challenge")?.into(),
        login_hint: form.optional("login_hint").unwrap_or_default().into(),
        state: form.optional("state").map(String::from),
        respond_in_fragment: match form.optional("response_mode") {
            None | Some("query") => false,
            Some("fragment") => true,
            Some(_) => return Err(invalid_request("response_mode must be query or fragment")),
        },
        created: Instant::now(),
    };
    let request_uri = format!("urn:ietf:params:oauth:request_uri:{}", random_token());
    pds.authorizations.pending.lock().await.put(request_uri.clone(), request);
    Ok((StatusCode::CREATED, Json(json!({"request_uri": request_uri, "expires_in": LIFETIME.as_secs()})))
        .into_response())
}

/// Checks the requested scopes against the client's metadata, and drops those that this server does not know.
fn grantable_scope(requested: &str, declared: &str) -> Result<String> {
    if !scope::includes(requested, "atproto") {
        return Err(Error::bad_request("invalid_scope", "the scope must include atproto"));
    }
    if let Some(extra) = requested.split(' ').find(|scope| !scope::includes(declared, scope)) {
        return Err(Error::bad_request(
            "invalid_scope",
            format!("the client metadata does not declare the scope {extra}"),
        ));
    }
    Ok(requested.split(' ').filter(|scope| Scope::parse(scope).is_some()).collect::<Vec<_>>().join(" "))
}

pub(super) async fn show_form(pds: PdsState, Params(params): Params<PageParams>) -> Response {
    match pds.authorizations.find_pending(&params).await {
        Some(request) => page::sign_in(&request, &request.login_hint, None),
        None => page::expired(),
    }
}

pub(super) async fn submit_form(pds: PdsState, Params(params): Params<PageParams>, form: Form) -> Response {
    let Some(request) = pds.authorizations.find_pending(&params).await else { return page::expired() };
    let [username, password, decision] =
        ["username", "password", "decision"].map(|name| form.optional(name).unwrap_or_default());
    let approved_by = match decision {
        "approve" => match pds.check_password(username, Secret::new(password)).await {
            Ok(account) => Some(account.did),
            Err(error) => return page::sign_in(&request, username, Some(&error)),
        },
        _ => None,
    };
    if pds.authorizations.pending.lock().await.pop(&params.request_uri).is_none() {
        return page::expired();
    }
    let Some(did) = approved_by else { return redirect(&pds, &request, ("error", "access_denied")) };
    let code = random_token();
    let response = redirect(&pds, &request, ("code", &code));
    pds.authorizations.approved.lock().await.put(code, (request, did));
    response
}

fn redirect(pds: &Pds, request: &AuthorizationRequest, outcome: (&str, &str)) -> Response {
    let mut url = request.redirect_uri.clone();
    let issuer = pds.origin();
    let mut params = vec![outcome, ("iss", &issuer)];
    params.extend(request.state.as_deref().map(|state| ("state", state)));
    if request.respond_in_fragment {
        url.set_fragment(Some(&serde_urlencoded::to_string(params).expect("pairs of strings can be URL-encoded")));
    } else {
        url.query_pairs_mut().extend_pairs(params);
    }
    Redirect::to(url.as_str()).into_response()
}
