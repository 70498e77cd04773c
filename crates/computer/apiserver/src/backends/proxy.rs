//! The `proxy` subresources of Services, Pods and Nodes.

use super::forward::{forward, unreachable};
use super::tls::{self, Trust};
use super::{Destination, Port, dial, headers, locate};
use crate::registry::{LogicalClusterRecord, Registry};
use crate::request::{ResourceRequest, proxied};
use crate::respond;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use controller_runtime::{Body, BoxError};
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt as _;

/// The subresource.
pub(crate) const SUBRESOURCE: &str = "proxy";
/// The kinds that have it.
pub(crate) const RESOURCES: [&str; 3] = ["nodes", "pods", "services"];

/// The path that the client asked for.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// Where a node's agent answers as a kubelet does.
const KUBELET: &str = "/kubelet";

/// What a client calls an object here: `name`, `name:port` or `scheme:name:port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Id<'a> {
    secure: bool,
    name: &'a str,
    /// May be empty.
    port: &'a str,
}

impl<'a> Id<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<&str> = text.splitn(4, ':').collect();
        let (scheme, name, port) = match *parts.as_slice() {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme, name, port] => (scheme, name, port),
            _ => return None,
        };
        let valid = matches!(scheme, "" | "http" | "https") && !name.is_empty();
        valid.then_some(Self { secure: scheme == "https", name, port })
    }

    fn number(&self) -> Result<u16, ApiError> {
        self.port.parse().map_err(|_| unreachable(format!("dial tcp: lookup tcp/{}: unknown port", self.port)))
    }

    /// What it is of a kind; `None` is the kubelet of a node.
    fn destination(&self, resource: &'a ResourceRequest) -> Result<Option<Destination<'a>>, ApiError> {
        let (name, namespace) = (self.name, resource.namespace.as_deref().unwrap_or_default());
        Ok(match resource.resource.as_str() {
            "services" => Some(Destination::Service { namespace, name, port: Port::parse(self.port) }),
            "pods" => {
                let port = if self.port.is_empty() { None } else { Some(self.number()?) };
                Some(Destination::Pod { namespace, name, port, otherwise: if self.secure { 443 } else { 80 } })
            }
            _ if self.port.is_empty() => None,
            _ => Some(Destination::Node { name, port: self.number()? }),
        })
    }
}

/// Answers a request that has been authorized with what the object of its path answers.
///
/// # Errors
/// When there is no such object, or it cannot be reached.
pub(crate) async fn answer(
    registry: &Registry,
    record: &LogicalClusterRecord,
    resource: &ResourceRequest,
    mut request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let uri = request.uri().clone();
    let (prefix, path) = proxied(uri.path()).ok_or_else(ApiError::no_such_path)?;
    let text = resource.name.as_deref().unwrap_or_default();
    let kind = resource.resource.trim_end_matches('s');
    let id = Id::parse(text).ok_or_else(|| ApiError::bad_request(format!("invalid {kind} request {text:?}")))?;
    let destination = id.destination(resource)?;
    let client = headers::host(&request);
    prepare(&mut request, &client, &uri)?;
    let nodes = registry.options().nodes.as_ref().ok_or_else(ApiError::no_such_path)?;
    let Some(destination) = destination else {
        let nodes_kind = GroupResource { group: String::new(), resource: "nodes".into() };
        let node = registry.get(&record.name, &nodes_kind, None, id.name).await?;
        node.ok_or_else(|| ApiError::not_found("", "nodes", id.name))?;
        aim(&mut request, &format!("{KUBELET}{path}"), uri.query())?;
        let answer = nodes.send(&record.name, id.name, request).await?;
        return Ok(answer.map(|body| body.map_err(BoxError::from).boxed_unsync()));
    };
    let place = locate(registry, record, &destination).await?;
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    if path.is_empty() && reads && headers::upgrade(request.headers()).is_none() {
        return redirect(&uri);
    }
    aim(&mut request, path, uri.query())?;
    let connection = dial(registry, record, &place).await.map_err(|error| unreachable(error.message))?;
    let limits = nodes.options;
    let mut response = if id.secure {
        let name = place.address.ip().into();
        let secured = tls::secure(connection, name, Trust::Anybody, None, limits.answer_timeout).await;
        forward(secured.map_err(unreachable)?, request, limits.idle_timeout).await?
    } else {
        forward(connection, request, limits.idle_timeout).await?
    };
    headers::without_origins(response.headers_mut());
    if let Some(location) = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok()) {
        let location = headers::location(location, prefix, &client, &place.address.to_string());
        response.headers_mut().insert(header::LOCATION, value(&location)?);
    }
    Ok(response)
}

/// The headers for the backend, which learns who was asked for what, but not who asked.
fn prepare(request: &mut Request<Body>, host: &str, uri: &Uri) -> Result<(), ApiError> {
    let host = value(host)?;
    let headers = request.headers_mut();
    headers::without_credentials(headers);
    headers.insert(header::HOST, host);
    headers.insert(FORWARDED_URI, value(uri.path())?);
    Ok(())
}

/// The root of a backend ends in a slash, so that its relative links hold.
fn redirect(uri: &Uri) -> Result<Response<Body>, ApiError> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(respond::whole(""));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(header::LOCATION, value(&format!("{}/{query}", uri.path()))?);
    Ok(response)
}

/// Makes a request one for a path and a query of its next server, whichever protocol it came by.
pub(super) fn aim(request: &mut Request<Body>, path: &str, query: Option<&str>) -> Result<(), ApiError> {
    let path = if path.is_empty() { "/" } else { path };
    let both = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    *request.uri_mut() = both.parse::<PathAndQuery>().map_err(ApiError::internal)?.into();
    *request.version_mut() = Version::HTTP_11;
    Ok(())
}

fn value(text: &str) -> Result<HeaderValue, ApiError> {
    HeaderValue::try_from(text).map_err(ApiError::internal)
}

#[cfg(test)]
mod tests {
    //! How objects are called.

    use super::*;

    #[test]
    fn names_may_have_a_scheme_and_a_port() {
        let id = |secure, name, port| Some(Id { secure, name, port });
        for (text, expected) in [
            ("a", id(false, "a", "")),
            ("a:80", id(false, "a", "80")),
            ("a:web", id(false, "a", "web")),
            ("http:a:80", id(false, "a", "80")),
            ("https:a:", id(true, "a", "")),
            (":a:80", id(false, "a", "80")),
            ("ftp:a:80", None),
            ("http::80", None),
            ("http:a:80:1", None),
            ("", None),
        ] {
            assert_eq!(Id::parse(text), expected, "{text}");
        }
    }
}
