//! The headers that pass between visitors and subscribers, and their form in a frame.

use crate::frame::Headers;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use serde_json::Value;
use std::net::IpAddr;
use transport::proxy::{self, remove_if};

/// Marks a response that the relay itself has produced. Its value is the error's name.
pub(crate) const RELAY_ERROR: &str = "x-ingress-relay-error";
/// The limit on the header values of one request or response frame.
const MAX_FRAME_HEADERS: usize = 100;

/// Response headers that act on more than the subscriber's origin, or that only the relay may set.
const RESERVED: [&str; 6] =
    ["alt-svc", "clear-site-data", "set-cookie2", "strict-transport-security", "x-sendfile", RELAY_ERROR];

/// Removes the headers that describe a single connection (RFC 9110, section 7.6.1).
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    proxy::remove_hop_by_hop(headers);
    remove_if(headers, |name| name == "trailer" || name.starts_with("proxy-"));
}

pub(crate) fn is_websocket_upgrade(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

pub(crate) fn add_websocket_upgrade(headers: &mut HeaderMap) {
    proxy::set_upgrade(headers, HeaderValue::from_static("websocket"));
}

/// Prepares a visitor's request headers for the subscriber. The visitor's claims about its own address are replaced.
pub(crate) fn filter_request(headers: &mut HeaderMap, scheme: &str, host: &str, visitor: IpAddr) {
    remove_hop_by_hop(headers);
    proxy::remove_forwarding_headers(headers);
    headers.remove(header::EXPECT);
    let visitor = visitor.to_canonical().to_string();
    for (name, value) in
        [("host", host), ("x-forwarded-host", host), ("x-forwarded-proto", scheme), ("x-forwarded-for", &visitor)]
    {
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(name, value);
        }
    }
}

/// Prepares a subscriber's response headers for the visitor, so that they affect only the subscriber's own origin.
pub(crate) fn filter_response(headers: &mut HeaderMap, scheme: &str, host: &str) {
    remove_hop_by_hop(headers);
    // A reverse proxy in front of the relay would obey the `x-accel-` headers.
    remove_if(headers, |name| RESERVED.contains(&name) || name.starts_with("x-accel-"));
    let cookies: Vec<_> = headers.get_all(header::SET_COOKIE).iter().filter_map(without_domain).collect();
    headers.remove(header::SET_COOKIE);
    for cookie in cookies {
        headers.append(header::SET_COOKIE, cookie);
    }
    // The local server receives plain HTTP, and may build its redirects from that.
    let location = headers.get(header::LOCATION).and_then(|value| value.to_str().ok());
    if let Some(path) = location.and_then(|url| url.strip_prefix("http://")?.strip_prefix(host)?.strip_prefix('/'))
        && let Ok(location) = HeaderValue::try_from(format!("{scheme}://{host}/{path}"))
    {
        headers.insert(header::LOCATION, location);
    }
    // This disables `document.domain`, with which a script could join the origin of another subdomain.
    headers.insert("origin-agent-cluster", HeaderValue::from_static("?1"));
}

/// Removes the `Domain` attribute, so that the browser returns the cookie only to the host that set it.
fn without_domain(cookie: &HeaderValue) -> Option<HeaderValue> {
    let is_domain = |attribute: &[u8]| {
        attribute.split(|&c| c == b'=').next().is_some_and(|name| name.trim_ascii().eq_ignore_ascii_case(b"domain"))
    };
    let mut parts = cookie.as_bytes().split(|&c| c == b';');
    let kept: Vec<_> = parts.next().into_iter().chain(parts.filter(|attribute| !is_domain(attribute))).collect();
    HeaderValue::from_bytes(&kept.join(&b';')).ok()
}

/// Converts headers for a frame. Each name gets one string, because some peers do not accept lists.
pub(crate) fn to_frame(headers: &HeaderMap) -> Headers {
    let join = |name: &HeaderName| {
        let values: Vec<_> = headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect();
        match name.as_str() {
            // Several cookies cannot share one header line.
            "set-cookie" => values.last().copied().unwrap_or_default().to_owned(),
            "cookie" => values.join("; "),
            _ => values.join(", "),
        }
    };
    headers.keys().map(|name| (name.to_string(), join(name).into())).collect()
}

/// Converts the headers of a frame. It omits invalid ones, and those that describe the connection or the body's length.
pub(crate) fn from_frame(headers: &Headers) -> HeaderMap {
    let pairs = headers.iter().flat_map(|(name, value)| {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        values.iter().filter_map(Value::as_str).map(move |value| (name, value))
    });
    let valid = pairs.filter_map(|(name, value)| Some((name.parse::<HeaderName>().ok()?, value.parse().ok()?)));
    let mut headers: HeaderMap = valid.take(MAX_FRAME_HEADERS).collect();
    remove_hop_by_hop(&mut headers);
    headers.remove(header::CONTENT_LENGTH);
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_affect_only_their_own_origin() {
        for (name, value, expected) in [
            ("set-cookie", "a=b; Domain=relay.test; Path=/", Some("a=b; Path=/")),
            ("set-cookie", "a=b;\tdOmAiN =.relay.test;domain=test", Some("a=b")),
            ("set-cookie", "domain=x; Secure", Some("domain=x; Secure")),
            ("clear-site-data", "\"cookies\"", None),
            ("x-accel-redirect", "/internal", None),
            (RELAY_ERROR, "NotFound", None),
            ("location", "http://a.relay.test/x?y", Some("https://a.relay.test/x?y")),
            ("location", "http://a.relay.test.example/", Some("http://a.relay.test.example/")),
            ("content-security-policy", "default-src 'self'", Some("default-src 'self'")),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(value));
            filter_response(&mut headers, "https", "a.relay.test");
            assert_eq!(headers.get(name).map(|value| value.to_str().unwrap()), expected, "{value}");
        }
    }
}
