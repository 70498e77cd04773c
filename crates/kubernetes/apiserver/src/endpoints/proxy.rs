//! The `proxy` subresources of Services, Pods and Nodes.
//!
//! All traffic goes through *tunnels*: the connections that nodes keep open to this server.

mod html;

use super::sleep::counts_as_activity;
use crate::backends::forward::{forward, unreachable};
use crate::backends::tls::{self, ServerVerification};
use crate::backends::{Destination, Port, locate};
use crate::http_util::{headers, respond};
use crate::registry::Registry;
use crate::request::{ResourceRequest, split_proxy_path};
use crate::storage::LogicalClusterRecord;
use apimachinery::auth::UserInfo;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use controller_runtime::{Body, BoxError};
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt as _;
use node_api::stats::KUBELET_PORT;

pub(crate) const SUBRESOURCE: &str = "proxy";
/// The resources that have a `proxy` subresource.
pub(crate) const RESOURCES: [&str; 3] = ["nodes", "pods", "services"];

/// Carries the original request path to the backend.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// The path prefix under which a node agent serves the kubelet API.
const KUBELET_PATH_PREFIX: &str = "/kubelet";

/// The name segment of a proxy URL: `name`, `name:port` or `scheme:name:port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProxyTarget<'a> {
    use_tls: bool,
    name: &'a str,
    /// May be empty.
    port: &'a str,
}

impl<'a> ProxyTarget<'a> {
    fn parse(segment: &'a str) -> Option<Self> {
        let parts: Vec<&str> = segment.splitn(4, ':').collect();
        let (scheme, name, port) = match *parts.as_slice() {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme, name, port] => (scheme, name, port),
            _ => return None,
        };
        let valid = matches!(scheme, "" | "http" | "https") && !name.is_empty();
        valid.then_some(Self { use_tls: scheme == "https", name, port })
    }

    fn port_number(&self) -> Result<u16, ApiError> {
        self.port.parse().map_err(|_| unreachable(format!("dial tcp: lookup tcp/{}: unknown port", self.port)))
    }

    /// The destination for this target, or `None` for a node's kubelet API.
    fn destination(&self, resource: &'a ResourceRequest) -> Result<Option<Destination<'a>>, ApiError> {
        let (name, namespace) = (self.name, resource.namespace.as_deref().unwrap_or_default());
        Ok(match resource.resource.as_str() {
            "services" => Some(Destination::Service { namespace, name, port: Port::parse(self.port) }),
            "pods" => {
                let port = if self.port.is_empty() { None } else { Some(self.port_number()?) };
                Some(Destination::Pod { namespace, name, port, default_port: if self.use_tls { 443 } else { 80 } })
            }
            _ if self.port.is_empty() || self.port.parse() == Ok(KUBELET_PORT) => None,
            _ => Some(Destination::Node { name, port: self.port_number()? }),
        })
    }
}

/// Proxies an authorized request to the object in its path.
pub(crate) async fn serve(
    registry: &Registry,
    cluster_record: &LogicalClusterRecord,
    resource: &ResourceRequest,
    user: &UserInfo,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let uri = request.uri().clone();
    let (prefix, path) = split_proxy_path(uri.path()).ok_or_else(ApiError::no_such_path)?;
    let segment = resource.name.as_deref().unwrap_or_default();
    let kind = resource.resource.trim_end_matches('s');
    let target = ProxyTarget::parse(segment)
        .ok_or_else(|| ApiError::bad_request(format!("invalid {kind} request {segment:?}")))?;
    let destination = target.destination(resource)?;
    let client_host = headers::host(&request);
    set_forwarding_headers(&mut request, &client_host, &uri)?;
    let tunnels = registry.options().nodes.as_ref().ok_or_else(ApiError::no_such_path)?;
    let Some(destination) = destination else {
        let nodes_kind = GroupResource { group: String::new(), resource: "nodes".into() };
        let node = registry.get(&cluster_record.name, &nodes_kind, None, target.name).await?;
        node.ok_or_else(|| ApiError::not_found("", "nodes", target.name))?;
        set_path_and_query(&mut request, &format!("{KUBELET_PATH_PREFIX}{path}"), uri.query())?;
        let response = tunnels.send(&cluster_record.name, target.name, request).await?;
        return Ok(response.map(|body| body.map_err(BoxError::from).boxed_unsync()));
    };
    // An owner can open the proxy to anonymous clients, and so serve a site through it.
    if registry.is_out_of_traffic(&cluster_record.name).await? {
        return Err(unreachable("the account has reached its monthly limit on traffic"));
    }
    let _awake = if counts_as_activity(user) { tunnels.wake_if_suspended(&cluster_record.name).await } else { None };
    let backend = locate(registry.reader(), cluster_record, &destination).await?;
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if path.is_empty() && is_read && headers::upgrade_protocol(request.headers()).is_none() {
        return redirect(&uri);
    }
    set_path_and_query(&mut request, path, uri.query())?;
    let connection = tunnels.connect_with_resets(&cluster_record.name, &backend.node, backend.address).await;
    let connection = connection.map_err(|error| unreachable(error.message))?;
    let stream_options = tunnels.options;
    let stream_guard = counts_as_activity(user).then(|| tunnels.begin_stream(&cluster_record.name)).flatten();
    let mut response = if target.use_tls {
        let name = backend.address.ip().into();
        let tls_stream =
            tls::handshake(connection, name, ServerVerification::SkipVerification, None, stream_options.answer_timeout)
                .await;
        forward(tls_stream.map_err(unreachable)?, request, stream_options.idle_timeout, stream_guard).await?
    } else {
        forward(connection, request, stream_options.idle_timeout, stream_guard).await?
    };
    headers::remove_cors_headers(response.headers_mut());
    let backend_host = backend.address.to_string();
    let rewrite_url = |url: &str| headers::rewrite_location(url, prefix, &client_host, &backend_host);
    if let Some(location) = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok()) {
        let location = rewrite_url(location);
        response.headers_mut().insert(header::LOCATION, header_value(&location)?);
    }
    html::rewrite_response(response, rewrite_url).await
}

/// Passes the original host and path to the backend, and removes the client's credentials.
fn set_forwarding_headers(request: &mut Request<Body>, host: &str, uri: &Uri) -> Result<(), ApiError> {
    let host = header_value(host)?;
    let headers = request.headers_mut();
    headers::remove_credentials(headers);
    // The links of a compressed page could not be rewritten.
    if respond::media_ranges(headers).any(|media_range| media_range.starts_with("text/html")) {
        headers.remove(header::ACCEPT_ENCODING);
    }
    headers.insert(header::HOST, host);
    headers.insert(FORWARDED_URI, header_value(uri.path())?);
    Ok(())
}

/// Redirects to the path with a trailing slash, so that the backend's relative links work.
fn redirect(uri: &Uri) -> Result<Response<Body>, ApiError> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(respond::full_body(""));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(header::LOCATION, header_value(&format!("{}/{query}", uri.path()))?);
    Ok(response)
}

/// Rewrites a request as an HTTP/1.1 request for `path` and `query`.
pub(super) fn set_path_and_query(request: &mut Request<Body>, path: &str, query: Option<&str>) -> Result<(), ApiError> {
    let path = if path.is_empty() { "/" } else { path };
    let path_and_query = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    *request.uri_mut() = path_and_query.parse::<PathAndQuery>().map_err(ApiError::internal)?.into();
    *request.version_mut() = Version::HTTP_11;
    Ok(())
}

fn header_value(segment: &str) -> Result<HeaderValue, ApiError> {
    HeaderValue::try_from(segment).map_err(ApiError::internal)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn names_may_have_a_scheme_and_a_port() {
        let target = |use_tls, name, port| Some(ProxyTarget { use_tls, name, port });
        for (segment, expected) in [
            ("a", target(false, "a", "")),
            ("a:80", target(false, "a", "80")),
            ("a:web", target(false, "a", "web")),
            ("http:a:80", target(false, "a", "80")),
            ("https:a:", target(true, "a", "")),
            (":a:80", target(false, "a", "80")),
            ("ftp:a:80", None),
            ("http::80", None),
            ("http:a:80:1", None),
            ("", None),
        ] {
            assert_eq!(ProxyTarget::parse(segment), expected, "{segment}");
        }
    }
}
