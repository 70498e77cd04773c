//! Sends a member back to a private site with a one-time code. `api::access::tickets` describes the whole exchange.

use crate::auth::{Access, authorize};
use crate::methods::Input;
use crate::service::Gateway;
use crate::sessions::{Session, SessionKind};
use crate::site::CookieKind;
use crate::{Error, ErrorKind, Result};
use api::Cluster;
use api::access::tickets::{Audience, CALLBACK_PATH, Callback, SIGN_IN_PATH, SignInRequest, Subject};
use api::account::workspace_of;
use axum::response::{Html, IntoResponse, Redirect, Response};
use http::request::Parts;
use jiff::{SignedDuration, Timestamp};

const CODE_LIFETIME: SignedDuration = SignedDuration::from_mins(1);

/// Serves [`SIGN_IN_PATH`]. A person reads the response, so an error is plain text.
pub(crate) async fn serve(gateway: &Gateway, parts: &Parts) -> Response {
    match respond(gateway, parts).await {
        Ok(response) => response,
        Err(error) => {
            let text = format!("{error}\n");
            (error.into_response().status(), text).into_response()
        }
    }
}

async fn respond(gateway: &Gateway, parts: &Parts) -> Result<Response> {
    let request: SignInRequest = Input::query(parts).parse()?;
    let Some(session) = browser_session(gateway, parts).await? else {
        return ask_for_session(gateway, parts, &request);
    };
    let invalid = || Error::invalid("this sign-in has expired, or the site no longer exists; open the site again");
    let cluster = find_cluster(gateway, &request).await?.ok_or_else(invalid)?;
    let SignInRequest { origin, state, ticket, .. } = request;
    let key = gateway.control_plane.visitor_key().await?;
    // Only the proxy knows the cluster's host names, and it has signed this one.
    key.verify(&cluster, Audience::SignIn(&origin, &state), &ticket, Timestamp::now()).ok_or_else(invalid)?;
    gateway.admit_visitor(&session, &cluster).await?;
    let claim = Subject::Session(session.path).to_string();
    let code = key.sign(&cluster, Audience::Code(&origin, &state), &claim, Timestamp::now() + CODE_LIFETIME);
    let query = serde_urlencoded::to_string(Callback { state, code }).map_err(Error::internal)?;
    Ok(Redirect::to(&format!("{origin}{CALLBACK_PATH}?{query}")).into_response())
}

/// Returns `None` if the browser has sent no session, or one that has ended.
async fn browser_session(gateway: &Gateway, parts: &Parts) -> Result<Option<Session>> {
    let Some(token) = gateway.site.cookie(&parts.headers, CookieKind::Session) else { return Ok(None) };
    let session = gateway.sessions.find(&token).await?;
    let Some(session) = session.filter(|session| session.kind == SessionKind::Browser) else { return Ok(None) };
    match authorize(gateway, &session.did, Some(&session), Access::Full).await {
        Ok(_) => Ok(Some(session)),
        Err(error) if error.kind == ErrorKind::Unauthorized => Ok(None),
        Err(error) => Err(error),
    }
}

fn ask_for_session(gateway: &Gateway, parts: &Parts, request: &SignInRequest) -> Result<Response> {
    // Encoding the query again leaves no character that has a meaning in HTML, except `&`.
    let own_path = format!("{SIGN_IN_PATH}?{}", serde_urlencoded::to_string(request).map_err(Error::internal)?);
    // The session cookie is `SameSite=Strict`, so a browser may send it only after a page of the gateway has navigated.
    if parts.headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin") {
        let url = own_path.replace('&', "&amp;");
        let page =
            format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0; url={url}\"><title>Sign in</title>");
        return Ok(Html(page).into_response());
    }
    let query = serde_urlencoded::to_string([("return", own_path)]).map_err(Error::internal)?;
    Ok(Redirect::to(&format!("{}/?{query}", gateway.site.origin)).into_response())
}

#[expect(clippy::disallowed_methods, reason = "the visitor may be a stranger, who must cost the account nothing")]
async fn find_cluster(gateway: &Gateway, request: &SignInRequest) -> Result<Option<Cluster>> {
    let control_plane = &gateway.control_plane;
    let Some(owner) = control_plane.cluster_owner(&request.cluster).await? else { return Ok(None) };
    let Some(account) = control_plane.account(&owner).await? else { return Ok(None) };
    if !apimachinery::validation::dns1123_label(&request.name).is_empty() {
        return Ok(None);
    }
    let workspace = control_plane.workspace_client(&account).cluster(workspace_of(&request.cluster));
    Ok(workspace.get("", &request.name).await?)
}
