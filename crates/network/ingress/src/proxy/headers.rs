//! Validates the target of a proxied request, and rewrites the headers of requests and responses.

use crate::error::Error;
use crate::listener::Connection;
use http::header::{CONNECTION, COOKIE, HOST, TE, UPGRADE};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use transport::proxy::{self, has_token};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const INVALID_HOST: Error = Error::BadRequest("the request needs exactly one valid Host header");

/// Returns the host and port that a request names.
pub(crate) fn authority_of(uri: &Uri, headers: &HeaderMap) -> Option<Authority> {
    let from_header = || Authority::try_from(headers.get(HOST)?.as_bytes()).ok();
    uri.authority().cloned().or_else(from_header)
}

/// The host and path that a request addresses.
pub(super) struct Target {
    /// Lowercase, without a port or a trailing dot.
    pub(super) host: String,
    /// Percent-decoded and without repeated slashes. It is used only for routing.
    pub(super) path: String,
    /// This and `path_and_query` are as the client sent them, until an HTTPRoute rewrites them.
    pub(super) authority: Authority,
    pub(super) path_and_query: PathAndQuery,
}

impl Target {
    pub(super) fn parse(head: &Parts) -> Result<Self, Error> {
        let authority = authority_of(&head.uri, &head.headers).ok_or(INVALID_HOST)?;
        if head.headers.get_all(HOST).iter().count() > 1 || authority.as_str().contains(['@', '*']) {
            return Err(INVALID_HOST);
        }
        let original = head.uri.path_and_query().filter(|original| original.path().starts_with('/'));
        let Some(original) = original.filter(|_| head.method != http::Method::CONNECT) else {
            return Err(Error::BadRequest("the request target must be a path, and CONNECT is not supported"));
        };
        let mut path: Vec<u8> = percent_encoding::percent_decode_str(original.path()).collect();
        path.dedup_by(|next, previous| *next == b'/' && *previous == b'/');
        let path = String::from_utf8_lossy(&path).into_owned();
        // The application would resolve `/public/../admin` to a path that no rule exposes. Some servers also accept a
        // backslash as the separator, or ignore `;` and the rest of a segment.
        if path.split(['/', '\\']).any(|segment| matches!(segment.split(';').next(), Some("." | ".."))) {
            return Err(Error::BadRequest("the path must not contain `.` or `..` segments"));
        }
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        Ok(Self { host, path, authority, path_and_query: original.clone() })
    }

    /// The port in the `Host` header.
    pub(super) fn port(&self) -> Option<u16> {
        self.authority.port_u16()
    }

    /// The URI for an HTTP/1 backend.
    pub(super) fn relative_uri(&self) -> Uri {
        self.path_and_query.clone().into()
    }

    /// The URI for an HTTP/2 backend.
    pub(super) fn absolute_uri(&self) -> Result<Uri, Error> {
        let origin = Uri::builder().scheme("http").authority(self.authority.clone());
        origin.path_and_query(self.path_and_query.clone()).build().map_err(|_| INVALID_HOST)
    }
}

/// Removes the headers that apply to one connection only. Keeps a WebSocket upgrade, and returns whether there is one.
/// Other upgrades are dropped, because `h2c` would let the client send further requests past the path rules.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let is_websocket = has_token(headers, &CONNECTION, "upgrade") && has_token(headers, &UPGRADE, "websocket");
    let accepts_trailers = has_token(headers, &TE, "trailers");
    proxy::remove_hop_by_hop(headers);
    // A CGI server would turn `Proxy` into the variable `HTTP_PROXY`.
    headers.remove("proxy");
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if is_websocket {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
    is_websocket
}

/// Sets `Host` and the headers that describe the client. Existing values are kept only if the peer `is_trusted`.
pub(super) fn set_forwarding_headers(
    headers: &mut HeaderMap,
    target: &Target,
    connection: &Connection,
    is_trusted: bool,
) -> Result<(), Error> {
    if !is_trusted {
        proxy::remove_forwarding_headers(headers);
    }
    let host = header_value(target.authority.as_str().as_bytes())?;
    let peer = header_value(connection.peer.to_string().as_bytes())?;
    let scheme = if connection.tls_cluster.get().is_some() { "https" } else { "http" };
    headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
    headers.entry(FORWARDED_HOST).or_insert(host.clone());
    headers.entry(REAL_IP).or_insert(peer.clone());
    headers.insert(HOST, host);
    headers.append(FORWARDED_FOR, peer);
    join_values(headers, FORWARDED_FOR, b", ")?;
    // HTTP/2 clients may split their cookies over several headers, which HTTP/1 does not allow.
    join_values(headers, COOKIE, b"; ")
}

fn join_values(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) -> Result<(), Error> {
    if headers.get_all(&name).iter().count() > 1 {
        let values: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
        let joined = header_value(&values.join(separator))?;
        headers.insert(name, joined);
    }
    Ok(())
}

fn header_value(bytes: &[u8]) -> Result<HeaderValue, Error> {
    HeaderValue::from_bytes(bytes).map_err(|_| Error::BadRequest("a header has an invalid value"))
}
