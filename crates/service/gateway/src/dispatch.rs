//! Applies the checks that all requests to the gateway (the public API and web console) share, and calls the route's
//! handler.
//!
//! API methods follow XRPC, the AT Protocol's HTTP convention: they are served at `/xrpc/NSID`, where the NSID is the
//! method's name. Concurrent calls are counted per user ID (`Did`) in `Leases`. Methods with `Access::Revoke` revoke
//! credentials, and must work even when the account is at its limit for other calls.

use crate::auth::{Access, Caller};
use crate::limits::Leases;
use crate::methods::{AnonymousCall, Call, Input};
use crate::routes::{self, Handler, MAX_BODY_BYTES};
use crate::service::Gateway;
use crate::{
    Error, ErrorKind, Result, atproto_relay, audit, console, forwarding, operator_site, output, proxy, renting,
    sign_in, ssh, subscription, token_proof, transfers,
};
use atproto::Did;
use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use gateway_protocol::{version, wire_messages};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use tower_service::Service as _;
use transport::owners::Upstreams;

/// Serves a request, or forwards it. `upstreams` is set if the server has replicas.
pub(crate) async fn handle(
    gateway: Arc<Gateway>,
    peer: IpAddr,
    upstreams: Option<Arc<Upstreams<Body>>>,
    request: Request,
) -> Response {
    let address = client_address(peer, request.headers(), &gateway.options.trusted_proxies);
    let Some(upstreams) = upstreams else { return serve(gateway, address, request).await };
    match Box::pin(forwarding::route(&gateway, &upstreams, address, request)).await {
        Ok(ControlFlow::Continue(request)) => serve(gateway, address, request).await,
        Ok(ControlFlow::Break(response)) => response,
        Err(error) => {
            let mut response = error.into_response();
            gateway.site.add_security_headers(response.headers_mut());
            response
        }
    }
}

async fn serve(gateway: Arc<Gateway>, address: IpAddr, mut request: Request) -> Response {
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let reporter = audit::Reporter::start(&gateway.control_plane, address, &mut request);
    let mut response = route(gateway.clone(), address, request).await.into_response();
    if let Some(reporter) = reporter {
        reporter.finish(response.status());
    }
    gateway.site.add_security_headers(response.headers_mut());
    // A forwarded response keeps the version of the replica that served it.
    response.headers_mut().insert(version::HEADER, HeaderValue::from_static(env!("CARGO_PKG_VERSION")));
    // The query is omitted, because it can contain an authorization code.
    tracing::debug!(%address, %method, path = uri.path(), status = response.status().as_u16(), "request");
    response
}

async fn route(gateway: Arc<Gateway>, address: IpAddr, request: Request) -> Result<Response> {
    let (mut parts, body) = request.into_parts();
    crate::session_key::move_to_header(&mut parts);
    if let Some(downloads) = &gateway.options.agent_downloads
        && parts.uri.path().starts_with(renting::AGENT_PATH)
    {
        gateway.check_rate(address, &parts)?;
        let Ok(response) = downloads.clone().call(Request::from_parts(parts, Body::empty())).await;
        return Ok(response);
    }
    // Other hosts call these routes when nodes are rented from them. They use no cookies.
    if let Some(handler) = gateway.options.renting.as_deref().filter(|_| renting::is_route(parts.uri.path())) {
        gateway.check_rate(address, &parts)?;
        return renting::serve(&gateway, handler, parts, body).await;
    }
    if atproto_relay::is_route(&gateway, parts.uri.path()) {
        gateway.check_rate(address, &parts)?;
        return atproto_relay::serve(&gateway, address, Request::from_parts(parts, body)).await;
    }
    if ssh::is_route(parts.uri.path()) {
        gateway.check_rate(address, &parts)?;
        return ssh::serve(&gateway, parts, body).await;
    }
    if token_proof::is_route(&gateway, parts.uri.path()) {
        return token_proof::serve(&gateway, &parts).await;
    }
    if image_registry::api::is_route(parts.uri.path()) {
        return Ok(crate::registry::serve(&gateway, address, parts, body).await);
    }
    let route = routes::find(parts.uri.path()).ok_or_else(not_found)?;
    let is_page = matches!(route.handler, Handler::Console | Handler::VisitorSignIn);
    if !matches!(route.handler, Handler::Health) {
        gateway.check_rate(address, &parts)?;
        if is_page && let Some(redirect) = gateway.redirect_from_earlier_site(&parts) {
            return Ok(redirect);
        }
        gateway.check_host(&parts)?;
    }
    if route.nsid().is_none() && parts.uri.path().starts_with("/xrpc/") {
        return Err(ErrorKind::MethodNotImplemented.with(wire_messages::NO_SUCH_METHOD));
    }
    if route.nsid().is_some() {
        check_client_version(&gateway, &parts.headers)?;
    }
    if parts.method != route.method && (&parts.method, &route.method) != (&Method::HEAD, &Method::GET) {
        let error = ErrorKind::MethodNotAllowed.with(format!("this path needs a {} request", route.method));
        return Ok(([(header::ALLOW, route.method.as_str())], error).into_response());
    }
    if route.is_authenticated() || route.method == Method::POST {
        gateway.site_of(&parts.headers).check_origin(&parts.headers)?;
    }
    if matches!(route.handler, Handler::Terminal | Handler::Exec | Handler::Export | Handler::Import) {
        audit::set_target(&parts, &Input::query(&parts));
    }
    if is_page && let Some(redirect) = gateway.redirect_to_default_site(&parts) {
        return Ok(redirect);
    }
    let limits = &gateway.options.limits;
    match route.handler {
        Handler::Method { access, max_body_bytes, run } => {
            let caller = Caller::authenticate(&gateway, &parts, route.nsid(), access).await?;
            let acquire = |calls: &Leases<Did>, did: &Did| caller.lease(calls, did, limits.calls_per_account, "calls");
            // Revocations are counted separately and after the body arrives, so that stalled calls cannot block them.
            let permit =
                (access != Access::Revoke).then(|| acquire(&gateway.calls, &caller.account.did)).transpose()?;
            let (input, reservation) =
                Input::read_charged(&parts, body, max_body_bytes, limits.read_timeout, &caller.budget).await?;
            audit::set_target(&parts, &input);
            // A member's own revocations cannot block the member's removal.
            let permit = permit.map_or_else(|| acquire(&gateway.revocations, caller.user()), Ok)?;
            // The credential may have been revoked while the body arrived.
            if parts.method == Method::POST {
                caller.revalidate().await?;
            }
            // A separate task finishes the call's writes even if the client disconnects.
            let budget = caller.budget.clone();
            let call = async move {
                let _reservation = reservation;
                let budget = caller.budget.clone();
                let output = run(Call { caller, input }).await?;
                Ok(output::respond(&output, &budget, permit))
            };
            let task = runtime::spawn(async move { budget.run(Box::pin(call)).await });
            task.await.map_err(Error::internal)?
        }
        Handler::AnonymousMethod(run) => {
            let input = Input::read(&parts, body, MAX_BODY_BYTES, limits.read_timeout).await?;
            Ok(Json(run(AnonymousCall { gateway, address, input }).await?).into_response())
        }
        Handler::StartSignIn => {
            let input = Input::read(&parts, body, MAX_BODY_BYTES, limits.read_timeout).await?;
            sign_in::start(AnonymousCall { gateway, address, input }, &parts).await
        }
        Handler::SignInCallback => Ok(sign_in::callback(&gateway, address, &parts).await),
        Handler::VisitorSignIn => Ok(crate::private_sites::sign_in::serve(&gateway, &parts).await),
        Handler::Subscription => subscription::serve(&gateway, parts, route.nsid()).await,
        Handler::KubernetesProxy => proxy::serve(&gateway, parts).await,
        Handler::Terminal => crate::terminal::serve(&gateway, parts, route.nsid()).await,
        Handler::Exec => crate::exec::serve(&gateway, parts, route.nsid()).await,
        Handler::Export => transfers::export(&gateway, &parts, route.nsid()).await,
        Handler::ExportLink => crate::export_links::serve(&gateway, &parts).await,
        Handler::Import => transfers::import(&gateway, &parts, route.nsid(), body).await,
        Handler::ClientMetadata => Ok(Json(sign_in::client_metadata(&gateway, route.path)).into_response()),
        Handler::DidDocument => Ok(Json(gateway.site.did_document()).into_response()),
        Handler::Health => Ok("ok".into_response()),
        Handler::Download => crate::downloads::serve(&gateway, address, parts.uri.path()).await,
        Handler::Console => serve_asset(&gateway, &parts),
    }
}

fn check_client_version(gateway: &Gateway, headers: &HeaderMap) -> Result<()> {
    let user_agent = headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match version::refusal(user_agent, || atproto::http::origin(&gateway.site.url("/"))) {
        Some(message) => Err(ErrorKind::ClientTooOld.with(message)),
        None => Ok(()),
    }
}

fn not_found() -> Error {
    ErrorKind::NotFound.with(wire_messages::NO_SUCH_PATH)
}

fn serve_asset(gateway: &Gateway, parts: &Parts) -> Result<Response> {
    let asset = console::asset(parts.uri.path()).ok_or_else(not_found)?;
    // Cookies and the OAuth callback work only at a site's own URL.
    if !gateway.site_of(&parts.headers).is_canonical_host(&parts.headers) {
        return Ok(operator_site::redirect(&gateway.site, parts));
    }
    let etag = format!("\"{}\"", atproto::sha256_base64url(asset.body));
    let headers =
        [(header::CONTENT_TYPE, asset.content_type), (header::CACHE_CONTROL, "no-cache"), (header::ETAG, &etag)];
    if parts.headers.get(header::IF_NONE_MATCH).is_some_and(|cached| *cached == etag) {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    Ok((headers, asset.body).into_response())
}

/// Follows `X-Forwarded-For` from right to left, for as long as the sender is a trusted proxy.
fn client_address(peer: IpAddr, headers: &HeaderMap, trusted_proxies: &[IpAddr]) -> IpAddr {
    let mut hops =
        headers.get_all("x-forwarded-for").iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let mut address = peer;
    while trusted_proxies.contains(&address)
        && let Some(sender) = hops.next_back().and_then(|hop| str::from_utf8(hop).ok()?.trim().parse().ok())
    {
        address = sender;
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_can_name_the_client() {
        let ip = |host: u8| IpAddr::from([192, 0, 2, host]);
        let mut headers = HeaderMap::new();
        headers.insert("x-forwarded-for", "192.0.2.4, 192.0.2.3,192.0.2.2".parse().unwrap());
        assert_eq!(client_address(ip(1), &headers, &[ip(2)]), ip(1));
        assert_eq!(client_address(ip(1), &headers, &[ip(1), ip(2)]), ip(3));
        assert_eq!(client_address(ip(1), &HeaderMap::new(), &[ip(1)]), ip(1));
    }
}
