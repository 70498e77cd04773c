//! Applies the rule of an HTTPRoute to a request: picks a backend, redirects, rewrites, and sets headers.

use super::headers::Target;
use super::https::{self, HTTP_PORT, HTTPS_PORT};
use super::{ProxyResponse, RequestGuard, forward};
use crate::context::Context;
use crate::error::{Error, Recipient};
use crate::gateway_api::{self, Filters, MatchedRule, PathChange, Query, Redirect, RequestedHost};
use crate::listener::Connection;
use crate::timeouts::Timeouts;
use http::header::{HOST, ORIGIN};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use std::sync::Arc;

/// Returns the parts of a request that HTTPRoutes match.
pub(super) fn describe(
    host: RequestedHost,
    head: &Parts,
    target: &Target,
    connection: &Connection,
    is_trusted: bool,
) -> gateway_api::Request {
    let mut headers = head.headers.clone();
    crate::access::headers::remove_credentials(&mut headers);
    if !is_trusted {
        transport::proxy::remove_forwarding_headers(&mut headers);
    }
    gateway_api::Request {
        host,
        port: target.port(),
        is_https: https::is_https(&head.headers, connection, is_trusted),
        method: head.method.clone(),
        path: target.path.clone(),
        headers,
        query: Query::new(head.uri.query().unwrap_or_default()),
    }
}

/// The changes that a rule makes to a request that it forwards. The default changes nothing.
#[derive(Default)]
pub(super) struct Changes<'a> {
    /// Those of the rule, and then those of the backend.
    filters: [Option<&'a Filters>; 2],
    matched_segments: usize,
    pub(super) timeouts: Timeouts,
}

impl Changes<'_> {
    fn filters(&self) -> impl DoubleEndedIterator<Item = &Filters> {
        self.filters.iter().flatten().copied()
    }

    /// Call this after the forwarding headers are set. They describe the original request, and a filter can change
    /// them.
    pub(super) fn apply_to_request(&self, headers: &mut HeaderMap, target: &mut Target) -> Result<(), Error> {
        self.filters()
            .filter_map(|filters| filters.request_headers.as_ref())
            .for_each(|changes| changes.apply(headers));
        let rewrites = || self.filters().rev().filter_map(|filters| filters.rewrite.as_ref());
        let invalid = || Error::InvalidRule("the rewritten URL is invalid".to_owned());
        if let Some(hostname) = rewrites().find_map(|rewrite| rewrite.hostname.as_deref()) {
            headers.insert(HOST, HeaderValue::from_str(hostname).map_err(|_| invalid())?);
            target.authority = hostname.parse().map_err(|_| invalid())?;
        }
        if let Some(change) = rewrites().find_map(|rewrite| rewrite.path.as_ref()) {
            target.path_and_query = self.path_and_query(target, Some(change)).parse().map_err(|_| invalid())?;
        }
        Ok(())
    }

    fn apply_to_response(&self, headers: &mut HeaderMap) {
        self.filters()
            .filter_map(|filters| filters.response_headers.as_ref())
            .for_each(|changes| changes.apply(headers));
    }

    fn path_and_query(&self, target: &Target, change: Option<&PathChange>) -> String {
        let Some(change) = change else { return target.path_and_query.to_string() };
        let path = change.apply(target.path_and_query.path(), self.matched_segments);
        match target.path_and_query.query() {
            Some(query) => format!("{path}?{query}"),
            None => path,
        }
    }
}

/// Responds to a request that matches `rule`.
pub(super) async fn serve(
    context: &Context,
    guard: RequestGuard,
    cluster: &Arc<str>,
    rule: &MatchedRule,
    target: Target,
    request: Request<Incoming>,
) -> Result<ProxyResponse, Error> {
    let action = rule.action.as_ref().map_err(|problem| Error::InvalidRule(problem.to_string()))?;
    let picked = action.pick_backend(rand::random());
    let changes = Changes {
        filters: [Some(&action.filters), picked.map(|backend| &backend.filters)],
        matched_segments: rule.matched_segments,
        timeouts: action.timeouts,
    };
    let cors = changes.filters().rev().find_map(|filters| filters.cors.as_deref());
    if let Some(headers) = cors.and_then(|cors| cors.preflight(request.method(), request.headers())) {
        // The connection stays open for the request that follows.
        guard.connection.assign(context, cluster)?;
        let mut response = Response::new(Either::Right(Full::default()));
        *response.status_mut() = StatusCode::NO_CONTENT;
        *response.headers_mut() = headers;
        changes.apply_to_response(response.headers_mut());
        return Ok(response);
    }
    let origin = request.headers().get(ORIGIN).cloned();
    let recipient = Recipient::of(request.uri(), request.headers());
    let redirect = changes.filters().find_map(|filters| filters.redirect.as_ref());
    let result = match (redirect, picked) {
        (Some(redirect), _) => {
            let origin = redirect_origin(context, &guard.connection, request.headers(), &target, redirect);
            let location = origin + changes.path_and_query(&target, redirect.url.path.as_ref()).as_str();
            let response = https::redirect_to(redirect.status, &location).map(|response| response.map(Either::Right));
            response.ok_or_else(|| Error::InvalidRule("the URL of the redirect is invalid".to_owned()))
        }
        (None, Some(picked)) => match rule.backend(context, &picked.service) {
            Ok(backend) => {
                let response = forward(context, guard, cluster, backend, target, request, &changes).await;
                response.map(|response| response.map(Either::Left))
            }
            Err(problem) => Err(Error::InvalidRule(problem.to_string())),
        },
        (None, None) => Err(Error::InvalidRule("it has no backend".to_owned())),
    };
    let is_error = result.is_err();
    let mut response = result.unwrap_or_else(|error| error.into_response(&recipient).map(Either::Right));
    // Without these headers, a script could not read the status of the proxy's own errors.
    if let Some(cors) = cors {
        cors.apply(origin.as_ref(), response.headers_mut());
    }
    if !is_error {
        changes.apply_to_response(response.headers_mut());
    }
    Ok(response)
}

/// Returns the scheme, host and port of a redirect.
///
/// A Gateway does not listen on the ports that it declares. For a host that this proxy serves, the scheme's default
/// port therefore stands for the port at which the client reaches the proxy.
fn redirect_origin(
    context: &Context,
    connection: &Connection,
    headers: &HeaderMap,
    target: &Target,
    redirect: &Redirect,
) -> String {
    let is_trusted = context.options.trusted_proxies.contains(&connection.peer);
    let was_https = https::is_https(headers, connection, is_trusted);
    let is_https = redirect.is_https.unwrap_or(was_https);
    let (scheme, default_port) = if is_https { ("https", HTTPS_PORT) } else { ("http", HTTP_PORT) };
    let host = redirect.url.hostname.as_deref().unwrap_or(&target.host);
    let port = match redirect.port.filter(|port| *port != default_port) {
        Some(port) => Some(port),
        None if context.hosts.owner(host).is_none() => None,
        None if is_https == was_https => target.port(),
        None if is_trusted => context.public_port.filter(|_| is_https),
        // Each of this proxy's ports accepts both schemes.
        None => target.port().filter(|port| ![HTTP_PORT, HTTPS_PORT].contains(port)),
    };
    match port.filter(|port| *port != default_port) {
        Some(port) => format!("{scheme}://{host}:{port}"),
        None => format!("{scheme}://{host}"),
    }
}
