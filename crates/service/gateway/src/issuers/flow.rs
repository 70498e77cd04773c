//! Signs a browser in through an issuer.
//!
//! The callback is visited twice. At the first visit, any replica exchanges the code and learns the person's account. It
//! stores the result under a new `state`, and redirects. `forwarding` sends the second visit to the replica of that
//! account, which creates the session.

use super::failure::{Failure, Problem};
use super::{AccessLevel, Attempt, CALLBACK_PREFIX, Issuer, Person};
use crate::auth::check_not_deleting;
use crate::limits::address_key;
use crate::methods::{AnonymousCall, omit_nulls};
use crate::service::Gateway;
use crate::sign_in::{self, BrowserBinding};
use crate::{Error, ErrorKind, Result};
use api::Workspace;
use api::account::{HANDLE_ANNOTATION, workspace_name};
use atproto::oauth::CallbackParams;
use atproto::{Did, Secret, Url};
use axum::response::{IntoResponse, Redirect, Response};
use controller_runtime::Patch;
use http::HeaderMap;
use http::request::Parts;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::Instant;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PendingIssuerSignIn {
    /// The ID of the issuer to which the browser was sent.
    issuer: String,
    cookie_hash: [u8; 32],
    return_url: Url,
    stage: Stage,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Stage {
    Authorizing(Attempt),
    Verified(Person),
}

impl PendingIssuerSignIn {
    /// The account that is signing in, once it is known.
    pub(crate) fn did(&self) -> Option<&Did> {
        match &self.stage {
            Stage::Authorizing(_) => None,
            Stage::Verified(person) => Some(&person.did),
        }
    }
}

/// `describeSignIn`: the ways to sign in, and the message for the `error` of a failed callback.
pub(crate) async fn describe(AnonymousCall { gateway, input, .. }: AnonymousCall) -> Result<Value> {
    #[derive(Deserialize)]
    struct Query {
        error: Option<String>,
    }
    let Query { error } = input.parse()?;
    let problem: Option<Problem> = serde_json::from_value(json!(error)).ok();
    let mut issuers = Vec::new();
    for issuer in &gateway.options.issuers.0 {
        issuers.push(json!({"name": issuer.settings.name, "label": issuer.settings.label}));
    }
    Ok(omit_nulls(json!({
        "issuers": issuers,
        "atproto": gateway.policy.rules().admits_atproto_accounts(),
        "operatorOrigin": gateway.own_operator_site.as_ref().map(|site| &site.origin),
        "errorMessage": problem.map(Problem::message),
    })))
}

/// Returns the URL of the issuer's authorization page.
pub(crate) async fn start(
    gateway: &Gateway,
    address: IpAddr,
    headers: &HeaderMap,
    name: &str,
    return_url: Url,
) -> Result<Response> {
    let issuer =
        gateway.options.issuers.named(name).ok_or_else(|| Error::invalid("this gateway has no such issuer"))?;
    gateway.address_rates.check(address_key(address), sign_in::LOGIN_COST, Instant::now())?;
    let state = atproto::random_token();
    let attempt =
        Attempt { nonce: Secret::new(atproto::random_token()), code_verifier: Secret::new(atproto::random_token()) };
    let redirect_uri = gateway.site.url(&issuer.callback_path());
    let url = match issuer.authorization_url(&redirect_uri, &state, &attempt).await {
        Ok(url) => url,
        Err(failure) => {
            log_failure(issuer, &failure);
            return Err(ErrorKind::ClusterUnavailable.with(failure.problem.message()));
        }
    };
    let binding = BrowserBinding::new(gateway, headers);
    let pending = PendingIssuerSignIn {
        issuer: issuer.settings.id().to_owned(),
        cookie_hash: binding.hash(),
        return_url,
        stage: Stage::Authorizing(attempt),
    };
    gateway.issuer_sign_ins.insert(&state, address, pending).await?;
    Ok(binding.respond(gateway, &url))
}

/// Serves an issuer's redirect URI.
pub(crate) async fn callback(gateway: &Gateway, address: IpAddr, parts: &Parts) -> Response {
    let (pending, params) = match take_pending(gateway, parts).await {
        Ok(found) => found,
        Err(error) => return sign_in::redirect_after_error(None, &error),
    };
    let return_url = pending.return_url.clone();
    let result = match &pending.stage {
        Stage::Authorizing(attempt) => verify(gateway, address, parts, &pending, &params, attempt).await,
        Stage::Verified(person) => finish(gateway, parts, person, &return_url).await,
    };
    result.unwrap_or_else(|error| sign_in::redirect_after_error(Some(&return_url), &error))
}

async fn take_pending(gateway: &Gateway, parts: &Parts) -> Result<(PendingIssuerSignIn, CallbackParams)> {
    let params = sign_in::callback_params(parts)?;
    let pending = gateway.issuer_sign_ins.remove(&params.state).await?.ok_or_else(sign_in::not_pending)?;
    BrowserBinding::check(gateway, &parts.headers, pending.cookie_hash)?;
    Ok((pending, params))
}

/// Serves the first visit of the callback.
async fn verify(
    gateway: &Gateway,
    address: IpAddr,
    parts: &Parts,
    pending: &PendingIssuerSignIn,
    params: &CallbackParams,
    attempt: &Attempt,
) -> Result<Response> {
    let fail = |problem: Problem| sign_in::redirect_with_code(Some(&pending.return_url), &problem.code());
    let name = parts.uri.path().strip_prefix(CALLBACK_PREFIX).unwrap_or_default();
    let issuer = match gateway.options.issuers.named(name) {
        Some(issuer) if issuer.settings.id() == pending.issuer => issuer,
        _ => return Ok(fail(Problem::WrongIssuer)),
    };
    let mut redirect_uri = gateway.site.url(&issuer.callback_path());
    let profile = match issuer.identify(&redirect_uri, params, attempt).await {
        Ok(profile) => profile,
        Err(failure) => {
            log_failure(issuer, &failure);
            return Ok(fail(failure.problem));
        }
    };
    let refusal = profile.refusal;
    let person = issuer.person(profile, Timestamp::now());
    if !issuer.settings.admits(&person.evidence) {
        tracing::info!(person = %person.name, subject = ?person.evidence.subject, ?refusal, "refused a sign-in");
        // The issuer has dropped the person, so their earlier sign-in no longer counts.
        if gateway.policy.people.get(&person.did).await?.is_some() {
            gateway.policy.people.save(&person).await?;
        }
        return Ok(fail(refusal));
    }
    let verified = PendingIssuerSignIn {
        issuer: pending.issuer.clone(),
        cookie_hash: pending.cookie_hash,
        return_url: pending.return_url.clone(),
        stage: Stage::Verified(person),
    };
    let state = atproto::random_token();
    gateway.issuer_sign_ins.insert(&state, address, verified).await?;
    redirect_uri.query_pairs_mut().append_pair("state", &state);
    Ok(Redirect::to(redirect_uri.as_str()).into_response())
}

/// Serves the second visit of the callback.
async fn finish(gateway: &Gateway, parts: &Parts, person: &Person, return_url: &Url) -> Result<Response> {
    let issuers = &gateway.options.issuers;
    // The settings of this replica may be newer than those of the first visit.
    if issuers.access_level(person, Timestamp::now()) < AccessLevel::Sessions {
        return Err(sign_in::not_pending());
    }
    sign_in::check_not_denied(gateway, &person.did).await?;
    let account = gateway.ensure_account(&person.did, None).await?;
    check_not_deleting(&account)?;
    gateway.policy.people.save(person).await?;
    record_name(gateway, person).await?;
    let max_age = issuers.end_of(person, AccessLevel::Sessions).duration_since(person.signed_in_at).unsigned_abs();
    let lifetime = gateway.options.limits.browser_session_lifetime.min(max_age);
    let token = sign_in::create_session(gateway, &account, lifetime).await?;
    crate::audit::set_account(parts, &person.did);
    Ok(sign_in::redirect_with_session(gateway, &token, lifetime, return_url))
}

/// The operator's commands and reports show this annotation beside the DID.
#[expect(clippy::disallowed_methods, reason = "only the server and the operator write this Workspace")]
async fn record_name(gateway: &Gateway, person: &Person) -> Result<()> {
    let root = gateway.control_plane.root_client();
    let patch = Patch::Merge(json!({"metadata": {"annotations": {HANDLE_ANNOTATION: person.name}}}));
    root.patch::<Workspace>("", &workspace_name(person.did.as_str()), &patch).await?;
    Ok(())
}

fn log_failure(issuer: &Issuer, failure: &Failure) {
    if failure.problem != Problem::SignInDeclined {
        tracing::warn!(issuer = %issuer.settings.name, error = %failure, fix = failure.problem.fix(), "a sign-in failed");
    }
}
