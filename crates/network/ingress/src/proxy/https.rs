//! The proxy's own responses on plain HTTP: ACME challenges, redirects to HTTPS, and the host check of a reverse proxy
//! that obtains certificates.

use super::headers::Target;
use crate::context::Context;
use crate::error::{Error, text_response};
use crate::hosts::wildcard_for;
use crate::listener::Connection;
use crate::routes::tls_entries;
use crate::{certificates, stored_routes};
use bytes::Bytes;
use controller_runtime::ObjectKey;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::Full;
use k8s_openapi::api::networking::v1::Ingress;

/// Redirects if the host has a certificate. The default is whether `spec.tls` lists the host.
const REDIRECT_ANNOTATION: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
/// Redirects in any case, as when a reverse proxy terminates TLS.
const FORCE_REDIRECT_ANNOTATION: &str = "nginx.ingress.kubernetes.io/force-ssl-redirect";
/// The annotations of other controllers that this one honours.
pub(crate) const SUPPORTED_ANNOTATIONS: [&str; 2] = [REDIRECT_ANNOTATION, FORCE_REDIRECT_ANNOTATION];

const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";
const HOST_CHECK_PATH: &str = "/.well-known/socialweb-computer/host";
pub(super) const HTTP_PORT: u16 = 80;
pub(super) const HTTPS_PORT: u16 = 443;

/// Whether the client is known to use plain HTTP. Behind a trusted proxy, only `X-Forwarded-Proto` can show that. A
/// redirect without it could loop.
pub(super) fn is_plain(headers: &HeaderMap, connection: &Connection, is_trusted: bool) -> bool {
    if !is_trusted {
        return connection.tls_cluster.get().is_none();
    }
    forwarded_protocol(headers).is_some_and(|protocol| protocol.eq_ignore_ascii_case("http"))
}

/// Whether the client uses HTTPS, to this proxy or to a trusted one.
pub(super) fn is_https(headers: &HeaderMap, connection: &Connection, is_trusted: bool) -> bool {
    match forwarded_protocol(headers).filter(|_| is_trusted) {
        Some(protocol) => protocol.eq_ignore_ascii_case("https"),
        None => connection.tls_cluster.get().is_some(),
    }
}

fn forwarded_protocol(headers: &HeaderMap) -> Option<&str> {
    // The first entry is from the proxy that is nearest to the client.
    headers.get("x-forwarded-proto")?.to_str().ok()?.split(',').next().map(str::trim)
}

pub(super) fn is_challenge(target: &Target) -> bool {
    target.path.starts_with(CHALLENGE_PREFIX)
}

/// Responds to the HTTP-01 challenge of an order in progress.
pub(super) fn challenge(context: &Context, target: &Target) -> Option<Response<Full<Bytes>>> {
    let token = target.path.strip_prefix(CHALLENGE_PREFIX)?;
    let body = context.certificate_source.as_ref()?.challenge_response(&target.host, token)?;
    Some(text_response(StatusCode::OK, body))
}

/// Whether a trusted proxy's request is its own host check, and not one that it forwards for a visitor.
pub(super) fn is_host_check(headers: &HeaderMap, target: &Target) -> bool {
    target.path == HOST_CHECK_PATH && !headers.contains_key("x-forwarded-for")
}

/// Returns the name that a host check asks about.
pub(super) fn checked_host(target: &Target) -> Result<String, Error> {
    let uri = target.relative_uri();
    let host = uri.query().unwrap_or_default().split('&').find_map(|parameter| parameter.strip_prefix("domain="));
    Ok(host.ok_or(Error::BadRequest("the query needs the parameter `domain`"))?.to_ascii_lowercase())
}

/// Responds with 200 if the name in the query parameter `domain` may cause the order of a certificate.
pub(super) async fn check_host(context: &Context, target: &Target) -> Result<Response<Full<Bytes>>, Error> {
    let host = checked_host(target)?;
    let cluster = context.resolve(&host).filter(|_| !host.contains('*')).ok_or(Error::NotFound)?;
    context.takedowns.check_site(&host, Some(&cluster))?;
    let stored = stored_routes::of_hibernated(context, &cluster).await;
    if stored.is_none() {
        context.load(&cluster).await?;
    }
    if !certificates::may_order(context, stored.as_ref().unwrap_or(&context.routes), &cluster, &host).await {
        return Err(context.absence_error(&cluster, Error::NotFound));
    }
    Ok(text_response(StatusCode::OK, format!("{host}\n")))
}

/// Redirects a request for one of the server's own names.
pub(super) fn redirect_server_host(context: &Context, target: &Target) -> Option<Response<Full<Bytes>>> {
    redirect(target, context.hosts.server_port(&target.host)?)
}

/// Redirects a request if its Ingress asks for HTTPS.
pub(super) async fn redirect_ingress(
    context: &Context,
    ingress: &ObjectKey,
    target: &Target,
    is_trusted: bool,
) -> Option<Response<Full<Bytes>>> {
    let object = context.routes.ingresses.store().get(ingress)?;
    let setting = |key: &str| Some(object.metadata.annotations.as_ref()?.get(key)?.eq_ignore_ascii_case("true"));
    let prefers_https = setting(REDIRECT_ANNOTATION).unwrap_or_else(|| has_tls_entry(&object, &target.host));
    let is_wanted = setting(FORCE_REDIRECT_ANNOTATION) == Some(true)
        || (prefers_https && certificates::has_tls(context, &ingress.cluster, &target.host).await);
    // A tenant's own ACME client needs plain HTTP until it has a certificate.
    if !is_wanted || is_challenge(target) {
        return None;
    }
    // Each of this proxy's ports also accepts HTTPS, which need not hold for a reverse proxy.
    let port = if is_trusted { context.public_port } else { target.port().filter(|port| *port != HTTP_PORT) };
    redirect(target, port.unwrap_or(HTTPS_PORT))
}

/// An entry without hosts covers all hosts of its Ingress.
fn has_tls_entry(ingress: &Ingress, host: &str) -> bool {
    tls_entries(ingress).any(|entry| {
        let hosts = entry.hosts.as_deref().unwrap_or_default();
        hosts.is_empty() || hosts.iter().any(|listed| listed == host) || hosts.contains(&wildcard_for(host))
    })
}

fn redirect(target: &Target, port: u16) -> Option<Response<Full<Bytes>>> {
    let port = if port == HTTPS_PORT { String::new() } else { format!(":{port}") };
    redirect_to(StatusCode::PERMANENT_REDIRECT, &format!("https://{}{port}{}", target.host, target.relative_uri()))
}

pub(super) fn redirect_to(status: StatusCode, location: &str) -> Option<Response<Full<Bytes>>> {
    let header_value = HeaderValue::try_from(location).ok()?;
    let mut response = text_response(status, format!("{location}\n"));
    response.headers_mut().insert(header::LOCATION, header_value);
    Some(response)
}
