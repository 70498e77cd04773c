//! Admits or refuses a request to a private cluster or a private route. This precedes the wake of a sleeping cluster, and the
//! loading of a hibernated private one.

mod other_hosts;
mod page;
mod sign_in;

use super::headers::Target;
use super::{find_route, https};
use crate::access::{Grant, Site, Visit, cookies, headers, origins};
use crate::context::Context;
use crate::error::{Error, text_response};
use crate::listener::Connection;
use crate::private_routes::Destination;
use api::access::tickets::{Audience, CALLBACK_PATH, Subject, Visitor};
use api::access::{CredentialKind, LINK_PATH, SECRET_HEADER};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, Uri, header};
use http_body_util::Full;
use k8s_openapi::jiff::Timestamp;
use std::ops::ControlFlow;

/// Limits the work for one request. A browser has two cookies, unless another site has added some over plain HTTP.
const MAX_TICKETS: usize = 4;
const NO_CREDENTIAL: Error =
    Error::Unauthorized("the request has no session, and no secret in the header Socialweb-Access");
const INVALID_SECRET: Error =
    Error::Unauthorized("the secret in the header Socialweb-Access is unknown, has expired or was revoked");
const INVALID_URL: Error = Error::BadRequest("the URL is invalid");

type OwnResponse = Response<Full<Bytes>>;
/// The proxy's own response, or the admitted request.
type Decision = ControlFlow<OwnResponse, Visit>;

/// Whether the proxy itself responds to a path, to give a browser its cookie.
pub(super) fn is_sign_in_path(path: &str) -> bool {
    path == LINK_PATH || path == CALLBACK_PATH
}

/// Decides on a request, and removes its credentials. A public route has no `site`. `is_plain` is set if the client is known
/// to use plain HTTP.
pub(super) async fn admit(
    context: &Context,
    connection: &Connection,
    site: Option<Site>,
    head: &mut Parts,
    target: &Target,
    is_plain: bool,
) -> Result<Decision, Error> {
    let decision = match site {
        Some(site) => {
            let request = Request { context, connection, site, head, target, is_plain };
            Box::pin(request.decide()).await?
        }
        // A link keeps working while its cluster is public, and its token must not reach the Pod.
        None if is_sign_in_path(&target.path) => ControlFlow::Break(redirect(&sign_in::LinkQuery::of(head).path, &[])?),
        None => ControlFlow::Continue(Visit { grant: Grant::Public, visitor: Visitor::default() }),
    };
    headers::remove_credentials(&mut head.headers);
    if matches!(decision, ControlFlow::Continue(Visit { grant: Grant::ExemptPath(_), .. })) {
        headers::remove_path_overrides(&mut head.headers);
    }
    Ok(decision)
}

/// A request to a private cluster.
struct Request<'a> {
    context: &'a Context,
    connection: &'a Connection,
    site: Site,
    head: &'a Parts,
    target: &'a Target,
    is_plain: bool,
}

impl Request<'_> {
    async fn decide(&self) -> Result<Decision, Error> {
        let needs_https = self.is_plain && self.context.access.uses_https();
        match self.target.path.as_str() {
            LINK_PATH | CALLBACK_PATH if needs_https => return self.redirect_to_https().map(ControlFlow::Break),
            LINK_PATH => return self.open_link().await.map(ControlFlow::Break),
            CALLBACK_PATH if self.head.method == Method::POST => {
                return self.accept_posted_code().await.map(ControlFlow::Break);
            }
            CALLBACK_PATH => return self.finish_sign_in().await.map(ControlFlow::Break),
            _ => {}
        }
        let identified = match self.head.headers.get(SECRET_HEADER) {
            Some(secret) => self.identify_by_header(secret).await.map(Some),
            None => self.identify_by_cookie().await,
        };
        let path = self.head.uri.path();
        match identified {
            Ok(Some(visit)) if self.is_opened_by(&visit.grant).await? => return Ok(ControlFlow::Continue(visit)),
            _ if self.site.rules.is_exempt(path) => {
                let grant = Grant::ExemptPath(path.to_owned());
                return Ok(ControlFlow::Continue(Visit { grant, visitor: Visitor::default() }));
            }
            Err(error) => return Err(error),
            Ok(_) => {}
        }
        if let Some(response) = self.own_preflight() {
            return Ok(ControlFlow::Break(response));
        }
        if !origins::is_page_load(self.head) {
            return Err(NO_CREDENTIAL);
        }
        if needs_https {
            return self.redirect_to_https().map(ControlFlow::Break);
        }
        self.start_sign_in().await.map(ControlFlow::Break)
    }

    /// Whether a valid grant opens the request's route. Only the share link of another host name needs the route for that.
    async fn is_opened_by(&self, grant: &Grant) -> Result<bool, Error> {
        let Grant::Subject(subject) = grant else { return Ok(false) };
        let host = &self.target.host;
        if self.site.opens_private_routes(subject, host) {
            return Ok(true);
        }
        let cluster = &self.site.cluster;
        let route = find_route(self.context, cluster, self.head, self.target, self.connection).await?;
        Ok(self.is_private_only_by_cluster(&Destination::new(cluster, host, route.as_ref())))
    }

    fn is_private_only_by_cluster(&self, destination: &Destination) -> bool {
        self.site.object.is_private() && !self.context.private_routes.covers(destination)
    }

    async fn identify_by_header(&self, value: &HeaderValue) -> Result<Visit, Error> {
        let Site { object, rules, .. } = &self.site;
        let token = value.to_str().unwrap_or_default();
        let now = Timestamp::now();
        let subject = if token.starts_with(CredentialKind::Secret.prefix()) {
            let credential = rules.find(object, CredentialKind::Secret, token, now);
            credential.map(|credential| Subject::Credential(credential.id.clone()))
        } else {
            self.context.access.key().await?.verify(object, Audience::Header, token, now).and_then(Subject::parse)
        };
        self.visit_of(subject.ok_or(INVALID_SECRET)?).await?.ok_or(INVALID_SECRET)
    }

    async fn identify_by_cookie(&self) -> Result<Option<Visit>, Error> {
        let access = &self.context.access;
        let mut tickets: Vec<(&str, &str)> = cookies::own(&self.head.headers, access.uses_https())
            .filter(|(name, _)| [cookies::MEMBER, cookies::LINK].contains(name))
            .take(MAX_TICKETS)
            .collect();
        if tickets.is_empty() {
            return Ok(None);
        }
        if origins::is_foreign(self.head, |url| self.is_own_url(url)) {
            return Err(Error::Forbidden("a private site accepts no requests from the pages of other sites"));
        }
        tickets.sort_by_key(|(name, _)| *name != cookies::MEMBER);
        let key = access.key().await?;
        let scope = self.cookie_scope().await;
        for (_, ticket) in tickets {
            let claim = key.verify(&self.site.object, Audience::Cookie(&scope), ticket, Timestamp::now());
            let Some(subject) = claim.and_then(Subject::parse) else { continue };
            if let Some(visit) = self.visit_of(subject).await? {
                return Ok(Some(visit));
            }
        }
        Ok(None)
    }

    /// The host name for which a cookie is signed, and the [user](crate::access::local_user) who may send it.
    async fn cookie_scope(&self) -> String {
        let host = &self.target.host;
        let Some(client) = &self.connection.local_client else { return host.to_string() };
        match client.uid().await {
            Some(uid) => format!("{uid}@{host}"),
            None => format!("unknown@{host}"),
        }
    }

    async fn visit_of(&self, subject: Subject) -> Result<Option<Visit>, Error> {
        let visitor = self.context.access.check(&self.site, &subject).await?;
        Ok(visitor.map(|visitor| Visit { grant: Grant::Subject(subject), visitor }))
    }

    /// Whether this proxy serves a URL for the same cluster. Another port of the same host name can be the LoadBalancer
    /// of another tenant.
    fn is_own_url(&self, url: &Uri) -> bool {
        let has_own_scheme = match url.scheme_str() {
            Some("https") => true,
            Some("http") => !self.context.access.uses_https(),
            _ => false,
        };
        let owner = url.host().and_then(|host| self.context.hosts.owner(host));
        has_own_scheme && url.port_u16() == self.target.port() && owner.as_ref() == Some(&self.site.cluster)
    }

    /// Returns the `Origin` header, if it names a host of the same cluster.
    fn own_origin(&self) -> Option<&HeaderValue> {
        let origin = self.head.headers.get(header::ORIGIN)?;
        let url = Uri::try_from(origin.as_bytes()).ok()?;
        self.is_own_url(&url).then_some(origin)
    }

    /// Responds to a CORS preflight from another host name of the cluster. A preflight has no cookie, and any client can
    /// claim its origin, so it must not reach the Pod. The application's response to the next request still applies.
    fn own_preflight(&self) -> Option<OwnResponse> {
        let request_headers = &self.head.headers;
        let method = request_headers.get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
        if self.head.method != Method::OPTIONS {
            return None;
        }
        let mut response = cors_response(self.own_origin()?);
        let response_headers = response.headers_mut();
        response_headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, method.clone());
        if let Some(names) = request_headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            response_headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
        Some(response)
    }

    fn redirect_to_https(&self) -> Result<OwnResponse, Error> {
        redirect(&format!("{}{}", self.context.access.origin_of(&self.target.host), self.target.path_and_query), &[])
    }
}

/// Returns an empty response to a request with cookies from a page of `origin`.
fn cors_response(origin: &HeaderValue) -> OwnResponse {
    let mut response = text_response(StatusCode::NO_CONTENT, String::new());
    let response_headers = response.headers_mut();
    response_headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    response_headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    response
}

fn redirect(location: &str, set_cookies: &[String]) -> Result<OwnResponse, Error> {
    finish_response(https::redirect_to(StatusCode::SEE_OTHER, location).ok_or(INVALID_URL)?, set_cookies)
}

/// Adds cookies to a response, and marks it so that no probe takes it for the application's.
fn finish_response(mut response: OwnResponse, set_cookies: &[String]) -> Result<OwnResponse, Error> {
    let response_headers = response.headers_mut();
    response_headers.insert("proxy-status", HeaderValue::from_static(api::ingress::PROXY_STATUS));
    response_headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers::repel_crawlers(response_headers);
    for cookie in set_cookies {
        response_headers.append(header::SET_COOKIE, HeaderValue::from_str(cookie).map_err(|_| INVALID_URL)?);
    }
    Ok(response)
}
