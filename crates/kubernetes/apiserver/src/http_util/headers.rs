//! Header rewriting for proxied requests and responses.

use http::Request;
use http::header::{self, HeaderMap, HeaderValue};
use transport::proxy;
pub(crate) use transport::proxy::{header_values, upgrade_protocol};

/// The name prefixes of headers that carry an identity.
const IDENTITY_PREFIXES: [&str; 2] = ["impersonate-", "x-remote-"];
/// The names of the web console's cookies contain one of these. Browsers send them to every port of the console's host.
const CONSOLE_COOKIES: [&str; 2] = ["socialweb-session-", "socialweb-sign-in-"];
/// The prefix of the WebSocket subprotocol in which browsers send a bearer token.
pub(crate) const TOKEN_PROTOCOL_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// The host that the client requested. HTTP/2 has it in the URI instead of a header.
pub(crate) fn host<B>(request: &Request<B>) -> String {
    let host_header = request.headers().get(header::HOST).and_then(|value| value.to_str().ok());
    host_header.or(request.uri().authority().map(|authority| authority.as_str())).unwrap_or("localhost").to_owned()
}

/// Removes the hop-by-hop headers, except for those of a protocol upgrade.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let upgrade = upgrade_protocol(headers);
    proxy::remove_hop_by_hop(headers);
    headers.remove(header::PROXY_AUTHENTICATE);
    if let Some(protocol) = upgrade {
        proxy::set_upgrade(headers, protocol);
    }
}

/// Removes credentials and identity headers, which must not reach a backend.
pub(crate) fn remove_credentials(headers: &mut HeaderMap) {
    headers.remove(header::AUTHORIZATION);
    remove_console_cookies(headers);
    proxy::remove_if(headers, |name| IDENTITY_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
    if header_values(headers, &header::SEC_WEBSOCKET_PROTOCOL)
        .any(|protocol| protocol.starts_with(TOKEN_PROTOCOL_PREFIX))
    {
        let remaining: Vec<&str> = header_values(headers, &header::SEC_WEBSOCKET_PROTOCOL)
            .filter(|protocol| !protocol.starts_with(TOKEN_PROTOCOL_PREFIX))
            .collect();
        let remaining = HeaderValue::try_from(remaining.join(", ")).ok().filter(|remaining| !remaining.is_empty());
        headers.remove(header::SEC_WEBSOCKET_PROTOCOL);
        if let Some(remaining) = remaining {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, remaining);
        }
    }
}

/// Removes the console's cookies from a request. Other cookies stay, because a backend's own sign-in needs them.
fn remove_console_cookies(headers: &mut HeaderMap) {
    if !headers.get_all(header::COOKIE).iter().any(|line| mentions_console_cookie(line.as_bytes())) {
        return;
    }
    let cookies = headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let others: Vec<&[u8]> =
        cookies.map(<[u8]>::trim_ascii).filter(|cookie| !mentions_console_cookie(cookie)).collect();
    let others = HeaderValue::from_bytes(&others.join(b"; ".as_slice())).ok().filter(|others| !others.is_empty());
    headers.remove(header::COOKIE);
    headers.extend(others.map(|others| (header::COOKIE, others)));
}

/// Removes the response headers with which a backend would replace the console's cookies.
pub(crate) fn remove_console_set_cookies(headers: &mut HeaderMap) {
    let lines = headers.get_all(header::SET_COOKIE).iter();
    let others: Vec<HeaderValue> = lines.filter(|line| !mentions_console_cookie(line.as_bytes())).cloned().collect();
    headers.remove(header::SET_COOKIE);
    for line in others {
        headers.append(header::SET_COOKIE, line);
    }
}

/// Checks the value too, because browsers send the value of a cookie without a name as if it were a whole cookie.
fn mentions_console_cookie(cookie: &[u8]) -> bool {
    let cookie = String::from_utf8_lossy(cookie);
    CONSOLE_COOKIES.iter().any(|name| cookie.contains(name))
}

/// Removes a backend's CORS headers, because a proxied response has the API server's origin.
pub(crate) fn remove_cors_headers(headers: &mut HeaderMap) {
    for name in [
        header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        header::ACCESS_CONTROL_ALLOW_METHODS,
        header::ACCESS_CONTROL_ALLOW_ORIGIN,
    ] {
        headers.remove(name);
    }
}

/// Rewrites a `Location` header for a proxy that serves the backend's `/` at `prefix`. `client_host` is the host that
/// the client requested, and `backend` is the backend's address. URLs of other hosts are unchanged.
pub(crate) fn rewrite_location(text: &str, prefix: &str, client_host: &str, backend: &str) -> String {
    let is_scheme = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let host_and_path = match text.split_once("//") {
        Some(("", rest)) => Some(rest),
        Some((before, rest)) if before.strip_suffix(':').is_some_and(is_scheme) => Some(rest),
        _ => None,
    };
    let (host, path) = match host_and_path {
        Some(rest) => rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len())),
        None => ("", text),
    };
    if !path.starts_with('/') || !(host.is_empty() || host == client_host || host == backend) {
        return text.to_owned();
    }
    let origin = if host.is_empty() || host != client_host { "" } else { text.strip_suffix(path).unwrap_or_default() };
    let prefix = if path.starts_with(prefix) { "" } else { prefix };
    format!("{origin}{prefix}{path}")
}

#[cfg(test)]
mod tests {

    use super::*;

    fn header_map(headers: &[(&'static str, &'static str)]) -> HeaderMap {
        headers.iter().map(|(n, v)| (header::HeaderName::from_static(n), HeaderValue::from_static(v))).collect()
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut headers = header_map(&[
            ("connection", "close, x-own"),
            ("x-own", "1"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "h2c"),
            ("accept", "*/*"),
        ]);
        remove_hop_by_hop(&mut headers);
        assert_eq!(headers, header_map(&[("accept", "*/*")]));
        let mut headers =
            header_map(&[("connection", "keep-alive, upgrade"), ("upgrade", "websocket"), ("keep-alive", "5")]);
        remove_hop_by_hop(&mut headers);
        assert_eq!(headers, header_map(&[("connection", "Upgrade"), ("upgrade", "websocket")]));
    }

    #[test]
    fn credentials_are_removed() {
        let mut headers = header_map(&[
            ("authorization", "Bearer t"),
            ("impersonate-user", "a"),
            ("x-remote-group", "system:masters"),
            ("cookie", "__Host-socialweb-session-443=s; own=1;socialweb-sign-in-80=t"),
            ("sec-websocket-protocol", "base64url.bearer.authorization.k8s.io.dA, chat"),
        ]);
        remove_credentials(&mut headers);
        assert_eq!(headers, header_map(&[("cookie", "own=1"), ("sec-websocket-protocol", "chat")]));
    }

    #[test]
    fn a_backend_cannot_set_the_cookies_of_the_console() {
        let mut headers = HeaderMap::new();
        for line in ["a=1", "__Host-socialweb-session-443=s; Secure", "=socialweb-session-80=s", "b=2; Path=/"] {
            headers.append(header::SET_COOKIE, HeaderValue::from_static(line));
        }
        remove_console_set_cookies(&mut headers);
        assert!(headers.get_all(header::SET_COOKIE).iter().eq(["a=1", "b=2; Path=/"]));
    }

    #[test]
    fn redirects_are_rewritten_to_the_proxy_path() {
        let prefix = "/api/v1/namespaces/a/services/b/proxy";
        for (original, expected) in [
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
            assert_eq!(rewrite_location(original, prefix, "client", "10.1.0.1:80"), expected, "{original}");
        }
    }
}
