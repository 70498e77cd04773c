//! Sends a member back to a private site with a one-time code. `api::access::tickets` describes the whole exchange.
//!
//! Without HTTPS, a navigation lacks the [session key](crate::session_key). The console then repeats the request with its
//! script, and gets a URL in which the code stands for the session.

use crate::auth::{Access, authorize};
use crate::methods::Input;
use crate::service::Gateway;
use crate::sessions::{Session, SessionKind};
use crate::site::CookieKind;
use crate::{Error, ErrorKind, Result, session_key};
use api::Cluster;
use api::access::tickets::{Audience, CALLBACK_PATH, Callback, Key, SIGN_IN_PATH, SignInRequest, Subject};
use api::account::workspace_of;
use axum::Json;
use axum::response::{Html, IntoResponse, Redirect, Response};
use http::StatusCode;
use http::request::Parts;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::json;
use visitor_page::{Format, Link, Page};

const CODE_LIFETIME: SignedDuration = SignedDuration::from_mins(1);

/// Serves [`SIGN_IN_PATH`].
pub(crate) async fn serve(gateway: &Gateway, parts: &Parts) -> Response {
    let attempt = Attempt::verify(gateway, parts).await;
    if session_key::is_present(&parts.headers) {
        return continue_url(attempt, parts).await.map(|url| Json(json!({"url": url}))).into_response();
    }
    let format = Format::accepted_by(&parts.headers);
    match attempt {
        Ok(Some(attempt)) => attempt.respond().await.unwrap_or_else(|error| fail(error, attempt.site(), format)),
        Ok(None) => Page::SIGN_IN_EXPIRED.respond(StatusCode::BAD_REQUEST, format).into_response(),
        Err(error) => fail(error, None, format),
    }
}

fn fail(error: Error, site: Option<&str>, format: Format) -> Response {
    let message = error.to_string();
    let page = if super::is_refusal(&error) { Page::PRIVATE } else { Page::UNAVAILABLE };
    let status = error.into_response().status();
    Page { site, detail: Some(&message), ..page }.respond(status, format).into_response()
}

/// Returns the path that the console opens next.
async fn continue_url(attempt: Result<Option<Attempt<'_>>>, parts: &Parts) -> Result<String> {
    // That path shows that the sign-in has expired.
    let Some(attempt) = attempt? else { return Ok(parts.uri.to_string()) };
    let session = attempt.session().await?.ok_or_else(|| ErrorKind::Unauthorized.with("sign in to open this site"))?;
    let code = serde_urlencoded::to_string([("code", attempt.code_for(&session))]).map_err(Error::internal)?;
    Ok(format!("{}&{code}", attempt.own_path()?))
}

/// A request that the proxy has signed.
struct Attempt<'a> {
    gateway: &'a Gateway,
    parts: &'a Parts,
    request: SignInRequest,
    cluster: Cluster,
    key: Key,
}

impl<'a> Attempt<'a> {
    /// Returns `None` if the request is invalid or has expired, or its site no longer exists.
    async fn verify(gateway: &'a Gateway, parts: &'a Parts) -> Result<Option<Self>> {
        let Ok(request) = Input::query(parts).parse::<SignInRequest>() else { return Ok(None) };
        let Some(cluster) = find_cluster(gateway, &request).await? else { return Ok(None) };
        let key = gateway.control_plane.visitor_key().await?;
        // Only the proxy knows the cluster's host names, and it has signed this one.
        let audience = Audience::SignIn(&request.origin, &request.state);
        let is_valid = key.verify(&cluster, audience, &request.ticket, Timestamp::now()).is_some();
        Ok(is_valid.then_some(Self { gateway, parts, request, cluster, key }))
    }

    /// The site's host name.
    fn site(&self) -> Option<&str> {
        let (_, authority) = self.request.origin.split_once("://")?;
        authority.split(':').next()
    }

    /// Encoding the query again leaves no character that has a meaning in HTML, except `&`.
    fn own_path(&self) -> Result<String> {
        Ok(format!("{SIGN_IN_PATH}?{}", serde_urlencoded::to_string(&self.request).map_err(Error::internal)?))
    }

    fn code_audience(&self) -> Audience<'_> {
        Audience::Code(&self.request.origin, &self.request.state)
    }

    fn code_for(&self, session: &Session) -> String {
        let claim = Subject::Session(session.reference().to_owned()).to_string();
        self.key.sign(&self.cluster, self.code_audience(), &claim, Timestamp::now() + CODE_LIFETIME)
    }

    /// Returns the reference of the session that the parameter `code` stands for.
    fn session_of_code(&self) -> Option<String> {
        #[derive(Deserialize)]
        struct Query {
            code: String,
        }
        let Query { code } = Input::query(self.parts).parse().ok()?;
        match Subject::parse(self.key.verify(&self.cluster, self.code_audience(), &code, Timestamp::now())?)? {
            Subject::Session(reference) => Some(reference),
            Subject::Credential(_) | Subject::Server => None,
        }
    }

    /// Returns `None` if the browser has sent no session, or one that has ended.
    async fn session(&self) -> Result<Option<Session>> {
        let gateway = self.gateway;
        let Some(token) = session_key::join(&gateway.site, &self.parts.headers) else { return Ok(None) };
        let session = match self.session_of_code() {
            Some(reference) if !gateway.site.is_https() => gateway.sessions.find_referenced(&reference).await?,
            _ => gateway.sessions.find(&token).await?,
        };
        let Some(session) = session.filter(|session| session.kind == SessionKind::Browser) else { return Ok(None) };
        match authorize(gateway, &session.did, Some(&session), Access::Full).await {
            Ok(_) => Ok(Some(session)),
            Err(error) if error.kind == ErrorKind::Unauthorized => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn respond(&self) -> Result<Response> {
        let Some(session) = self.session().await? else { return self.ask_for_session() };
        if let Err(error) = self.gateway.admit_visitor(&session, &self.cluster).await {
            return if error.kind == ErrorKind::Forbidden { Ok(self.refuse_stranger(&session)) } else { Err(error) };
        }
        let SignInRequest { origin, state, .. } = &self.request;
        let callback = Callback { state: state.clone(), code: self.code_for(&session) };
        let query = serde_urlencoded::to_string(callback).map_err(Error::internal)?;
        Ok(Redirect::to(&format!("{origin}{CALLBACK_PATH}?{query}")).into_response())
    }

    fn refuse_stranger(&self, session: &Session) -> Response {
        let next_step = format!("Ask the site's owner to add {} as a member, or for a share link.", session.did);
        let link = Some(Link { label: "Try again", url: &self.request.origin });
        self.show(Page { next_step: &next_step, link, ..Page::NOT_A_MEMBER }, StatusCode::FORBIDDEN)
    }

    fn ask_for_session(&self) -> Result<Response> {
        let headers = &self.parts.headers;
        let own_path = self.own_path()?;
        // The session cookie is `SameSite=Strict`, so a browser may send it only after a page of the gateway has navigated.
        if headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin") {
            let url = visitor_page::escape(&own_path);
            let page =
                format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0; url={url}\"><title>Sign in</title>");
            return Ok(Html(page).into_response());
        }
        let site = self.gateway.site_of(headers);
        let query = serde_urlencoded::to_string([("return", own_path)]).map_err(Error::internal)?;
        let console_url = format!("{}/?{query}", site.origin);
        if !site.is_https() && site.cookie(headers, CookieKind::Session).is_some() {
            return Ok(Redirect::to(&console_url).into_response());
        }
        let link = Some(Link { label: "Sign in", url: &console_url });
        Ok(self.show(Page { link, ..Page::PRIVATE }, StatusCode::FORBIDDEN))
    }

    fn show(&self, page: Page<'_>, status: StatusCode) -> Response {
        Page { site: self.site(), ..page }.respond(status, Format::accepted_by(&self.parts.headers)).into_response()
    }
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
