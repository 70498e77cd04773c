//! Parses a method and a URI into a `RequestInfo`, with the same rules as kube-apiserver.
//!
//! The server hosts many *logical clusters* (isolated Kubernetes APIs). The prefix `/clusters/<name>` selects one, and
//! `/clusters/*` selects all.

pub(super) mod export;

use super::{ClusterScope, RequestInfo, ResourceRequest};
use api::kcp::tenancy::is_path;
use apimachinery::status::ApiError;
use http::{Method, Uri};

/// A parsed request whose logical cluster may still have to come from its credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParsedRequest {
    /// The scope that the path names.
    pub(crate) cluster: Option<ClusterScope>,
    /// Set for a request to a node endpoint.
    pub(crate) node: Option<NodePath>,
    /// Set for a request to the API for initializers. `cluster` is then the path of the initializer's WorkspaceType.
    pub(crate) initializer: Option<Box<InitializerPath>>,
    pub(crate) verb: String,
    path: String,
    pub(crate) resource: Option<ResourceRequest>,
    query: Vec<(String, String)>,
}

/// `/clusters/<cluster>/nodes/<node>/<endpoint>`, which is outside the Kubernetes API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodePath {
    pub(crate) node: String,
    pub(crate) endpoint: String,
}

/// `/services/initializingworkspaces/<initializer>/clusters/<target>`, which an API path follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InitializerPath {
    /// `<path>:<name>` of a WorkspaceType.
    pub(crate) initializer: String,
    pub(crate) target: ClusterScope,
}

impl ParsedRequest {
    /// Completes the request, using `cluster` if the path did not name one.
    pub(crate) fn resolve(self, cluster: &str) -> RequestInfo {
        RequestInfo {
            cluster: self.cluster.unwrap_or_else(|| ClusterScope::One(cluster.to_owned())),
            verb: self.verb,
            path: self.path,
            resource: self.resource,
            query: self.query,
        }
    }
}

/// Parses a request line.
pub(crate) fn parse(method: &Method, uri: &Uri) -> Result<ParsedRequest, ApiError> {
    if let Some(parsed) = export::parse(method, uri)? {
        return Ok(parsed);
    }
    let path = split_proxy_path(uri.path()).map_or(uri.path(), |(api_path, _)| api_path);
    let segments: Vec<String> = decode_segments(path)?;
    let query = parse_query(uri.query().unwrap_or_default());
    let mut initializer = None;
    let (cluster, rest) = match segments.split_first() {
        Some((first, [second, rest @ ..])) if first == "services" && second == "initializingworkspaces" => {
            let (path, workspace, rest) = parse_initializer_path(rest).ok_or_else(ApiError::no_such_path)?;
            initializer = Some(Box::new(path));
            (Some(ClusterScope::One(workspace.to_owned())), rest)
        }
        Some((first, rest)) if first == "clusters" => match rest.split_first() {
            Some((name, rest)) if name == "*" => (Some(ClusterScope::Every), rest),
            Some((name, rest)) => (Some(ClusterScope::One(name.clone())), rest),
            None => return Err(ApiError::no_such_path()),
        },
        _ => (None, &segments[..]),
    };
    let node = match (&cluster, rest) {
        (Some(ClusterScope::One(_)), [nodes, node, endpoint]) if nodes == "nodes" && initializer.is_none() => {
            Some(NodePath { node: node.clone(), endpoint: endpoint.clone() })
        }
        _ => None,
    };
    let path = format!("/{}", rest.join("/"));
    let (verb, resource) = match parse_resource(method, rest, &query)? {
        Some((verb, resource)) => (verb, Some(resource)),
        None => (method.as_str().to_lowercase(), None),
    };
    Ok(ParsedRequest { cluster, node, initializer, verb, path, resource, query })
}

/// Parses `<initializer>/clusters/<target>`. Also returns the path of the type's workspace and the remaining segments.
fn parse_initializer_path(segments: &[String]) -> Option<(InitializerPath, &str, &[String])> {
    let [initializer, clusters, target, rest @ ..] = segments else { return None };
    let (workspace, _) = initializer.rsplit_once(':').filter(|_| clusters == "clusters" && is_path(initializer))?;
    let target = if target == "*" { ClusterScope::Every } else { ClusterScope::One(target.clone()) };
    Some((InitializerPath { initializer: initializer.clone(), target }, workspace, rest))
}

/// Splits the path of a `proxy` subresource after that segment. The remainder is passed to the backend unchanged.
pub(crate) fn split_proxy_path(path: &str) -> Option<(&str, &str)> {
    let parts: Vec<&str> = path.split('/').take(10).collect();
    let start = if matches!(parts.as_slice(), ["", "clusters", ..]) { 3 } else { 1 };
    let end = match parts.get(start..)? {
        ["api", "v1", "namespaces", _, "pods" | "services", _, "proxy", ..] => start + 7,
        ["api", "v1", "nodes", _, "proxy", ..] => start + 5,
        _ => return None,
    };
    let length = parts.iter().take(end).map(|part| part.len() + 1).sum::<usize>() - 1;
    path.split_at_checked(length)
}

/// Splits a path into percent-decoded segments, ignoring a trailing slash.
fn decode_segments(path: &str) -> Result<Vec<String>, ApiError> {
    let path = path.strip_prefix('/').unwrap_or(path);
    let path = path.strip_suffix('/').unwrap_or(path);
    if path.is_empty() {
        return Ok(Vec::new());
    }
    path.split('/')
        .map(|segment| match percent_decode(segment, false) {
            Some(decoded) if !decoded.is_empty() && !decoded.contains('/') && decoded != ".." && decoded != "." => {
                Ok(decoded)
            }
            _ => Err(ApiError::no_such_path()),
        })
        .collect()
}

fn parse_resource(
    method: &Method,
    segments: &[String],
    query: &[(String, String)],
) -> Result<Option<(String, ResourceRequest)>, ApiError> {
    let (group, version, mut rest) = match segments {
        [api, version, rest @ ..] if api == "api" && !rest.is_empty() => ("", version, rest),
        [apis, group, version, rest @ ..] if apis == "apis" && !rest.is_empty() => (group.as_str(), version, rest),
        _ => return Ok(None),
    };
    let mut verb = match *method {
        Method::POST => "create",
        Method::GET | Method::HEAD => "get",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        // Proxies forward OPTIONS. It has no Kubernetes verb, so only the RBAC verb `*` allows it.
        Method::OPTIONS if segments.last().is_some_and(|last| last == "proxy") => "",
        _ => {
            return Err(ApiError::new(
                405,
                "MethodNotAllowed",
                "the server does not allow this method on the requested resource",
            ));
        }
    };
    let is_watch = query.iter().find(|(k, _)| k == "watch").is_some_and(|(_, v)| is_truthy(v));
    // The legacy form `/api/v1/watch/pods`, which can also name one object.
    if let [first, after @ ..] = rest
        && first == "watch"
        && !after.is_empty()
    {
        rest = after;
        verb = if verb == "get" { "watch" } else { verb };
    }
    let mut namespace = None;
    if let [namespaces, name, after @ ..] = rest
        && namespaces == "namespaces"
        && after.first().is_some_and(|next| next != "status" && next != "finalize")
    {
        namespace = Some(name.clone());
        rest = after;
    }
    let (resource, name, subresource) = match rest {
        [resource] => (resource, None, None),
        [resource, name] => (resource, Some(name.clone()), None),
        [resource, name, subresource] => (resource, Some(name.clone()), Some(subresource.clone())),
        // Only extension API servers have subresources with several segments.
        [resource, name, parts @ ..] if !group.is_empty() => (resource, Some(name.clone()), Some(parts.join("/"))),
        _ => return Err(ApiError::no_such_path()),
    };
    if name.is_none() {
        verb = match verb {
            "get" if is_watch => "watch",
            "get" => "list",
            "delete" => "deletecollection",
            other => other,
        };
    }
    Ok(Some((
        verb.to_owned(),
        ResourceRequest {
            group: group.to_owned(),
            version: version.clone(),
            resource: resource.clone(),
            namespace,
            name,
            subresource,
        },
    )))
}

/// Parses a boolean query parameter like Kubernetes: any value other than `false` and `0` is true.
pub(crate) fn is_truthy(value: &str) -> bool {
    !value.eq_ignore_ascii_case("false") && value != "0"
}

fn parse_query(query: &str) -> Vec<(String, String)> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((percent_decode(name, true)?, percent_decode(value, true)?))
        })
        .collect()
}

/// Decodes `%XX`, and `+` as a space in queries; `None` when it is malformed or not UTF-8.
pub(crate) fn percent_decode(text: &str, plus_as_space: bool) -> Option<String> {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        out.push(match byte {
            b'%' => {
                let high = char::from(bytes.next()?).to_digit(16)?;
                let low = char::from(bytes.next()?).to_digit(16)?;
                u8::try_from(high * 16 + low).ok()?
            }
            b'+' if plus_as_space => b' ',
            other => other,
        });
    }
    String::from_utf8(out).ok()
}

#[cfg(test)]
mod tests;
