//! What a proxy changes in the headers of requests and answers. Pure.

use http::Request;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// Headers of one connection, besides those that `Connection` names.
const HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    HeaderName::from_static("proxy-connection"),
    HeaderName::from_static("keep-alive"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];
/// Headers that say who a request is from, by how their names begin.
const IDENTITY: [&str; 2] = ["impersonate-", "x-remote-"];
/// A bearer token as browsers send it with a WebSocket: as a subprotocol.
pub(crate) const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// The protocol that a request or an answer changes to.
pub(super) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let asks = tokens(headers, &header::CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    headers.get(header::UPGRADE).filter(|_| asks).cloned()
}

/// The elements of a header that is a list.
pub(crate) fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|token| !token.is_empty())
}

/// The host that a client asked, which HTTP/2 has in the URI.
pub(super) fn host<B>(request: &Request<B>) -> String {
    let named = request.headers().get(header::HOST).and_then(|value| value.to_str().ok());
    named.or(request.uri().authority().map(|authority| authority.as_str())).unwrap_or("localhost").to_owned()
}

/// Leaves the headers that are for the other end, and the change of the protocol.
pub(super) fn end_to_end(headers: &mut HeaderMap) {
    let upgrade = upgrade(headers);
    let named: Vec<HeaderName> =
        tokens(headers, &header::CONNECTION).filter_map(|token| HeaderName::try_from(token).ok()).collect();
    for name in named.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
}

/// Takes out what the client proves its identity with, which is for this server only.
pub(super) fn without_credentials(headers: &mut HeaderMap) {
    headers.remove(header::AUTHORIZATION);
    let identity = |name: &HeaderName| IDENTITY.iter().any(|prefix| name.as_str().starts_with(prefix));
    let named: Vec<HeaderName> = headers.keys().filter(|name| identity(name)).cloned().collect();
    for name in named {
        headers.remove(name);
    }
    if tokens(headers, &header::SEC_WEBSOCKET_PROTOCOL).any(|protocol| protocol.starts_with(TOKEN_PROTOCOL)) {
        let kept: Vec<&str> = tokens(headers, &header::SEC_WEBSOCKET_PROTOCOL)
            .filter(|protocol| !protocol.starts_with(TOKEN_PROTOCOL))
            .collect();
        let kept = HeaderValue::try_from(kept.join(", ")).ok().filter(|kept| !kept.is_empty());
        headers.remove(header::SEC_WEBSOCKET_PROTOCOL);
        if let Some(kept) = kept {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, kept);
        }
    }
}

/// Takes out what a backend says about other origins: behind the proxy it has the API server's.
pub(super) fn without_origins(headers: &mut HeaderMap) {
    for name in [
        header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        header::ACCESS_CONTROL_ALLOW_METHODS,
        header::ACCESS_CONTROL_ALLOW_ORIGIN,
    ] {
        headers.remove(name);
    }
}

/// A `Location` for clients of the proxy, which serves the backend's `/` at `prefix`. `client` is the host
/// that the client asked, `backend` the one that was asked for it; other hosts' locations stay.
pub(super) fn location(text: &str, prefix: &str, client: &str, backend: &str) -> String {
    let scheme = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let from_host = match text.split_once("//") {
        Some(("", rest)) => Some(rest),
        Some((before, rest)) if before.strip_suffix(':').is_some_and(scheme) => Some(rest),
        _ => None,
    };
    let (host, path) = match from_host {
        Some(rest) => rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len())),
        None => ("", text),
    };
    if !path.starts_with('/') || !(host.is_empty() || host == client || host == backend) {
        return text.to_owned();
    }
    let origin = if host.is_empty() || host != client { "" } else { text.strip_suffix(path).unwrap_or_default() };
    let prefix = if path.starts_with(prefix) { "" } else { prefix };
    format!("{origin}{prefix}{path}")
}

#[cfg(test)]
mod tests {
    //! Which headers pass, and where redirects go.

    use super::*;

    fn map(headers: &[(&'static str, &'static str)]) -> HeaderMap {
        headers.iter().map(|(n, v)| (HeaderName::from_static(n), HeaderValue::from_static(v))).collect()
    }

    #[test]
    fn headers_of_the_connection_stay_behind() {
        let mut headers = map(&[
            ("connection", "close, x-own"),
            ("x-own", "1"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "h2c"),
            ("accept", "*/*"),
        ]);
        end_to_end(&mut headers);
        assert_eq!(headers, map(&[("accept", "*/*")]));
        let mut headers = map(&[("connection", "keep-alive, upgrade"), ("upgrade", "websocket"), ("keep-alive", "5")]);
        end_to_end(&mut headers);
        assert_eq!(headers, map(&[("connection", "Upgrade"), ("upgrade", "websocket")]));
    }

    #[test]
    fn credentials_stay_behind() {
        let mut headers = map(&[
            ("authorization", "Bearer t"),
            ("impersonate-user", "a"),
            ("x-remote-group", "system:masters"),
            ("cookie", "own=1"),
            ("sec-websocket-protocol", "base64url.bearer.authorization.k8s.io.dA, chat"),
        ]);
        without_credentials(&mut headers);
        assert_eq!(headers, map(&[("cookie", "own=1"), ("sec-websocket-protocol", "chat")]));
    }

    #[test]
    fn redirects_stay_behind_the_proxy() {
        let prefix = "/api/v1/namespaces/a/services/b/proxy";
        for (given, expected) in [
            ("/x/?a=b#c", "/api/v1/namespaces/a/services/b/proxy/x/?a=b#c"),
            ("/", "/api/v1/namespaces/a/services/b/proxy/"),
            ("x/y", "x/y"),
            ("?a=//b", "?a=//b"),
            ("http://10.1.0.1:80/x", "/api/v1/namespaces/a/services/b/proxy/x"),
            ("https://client/x", "https://client/api/v1/namespaces/a/services/b/proxy/x"),
            ("//client/x", "//client/api/v1/namespaces/a/services/b/proxy/x"),
            ("https://example.com/x", "https://example.com/x"),
            ("https://client", "https://client"),
            ("/api/v1/namespaces/a/services/b/proxy/x", "/api/v1/namespaces/a/services/b/proxy/x"),
        ] {
            assert_eq!(location(given, prefix, "client", "10.1.0.1:80"), expected, "{given}");
        }
    }
}
