//! Binds a browser's session to the console's origin, if the gateway has no HTTPS.
//!
//! Browsers send a host's cookies to all of its ports, and anyone on the host can listen on one. The cookie therefore
//! lacks the end of the session's token, the *session key*. The console keeps that in the storage of its origin, and
//! sends it with each request.

use crate::service::Gateway;
use crate::sessions::{Session, SessionKind};
use crate::site::{CookieKind, Site};
use atproto::{Secret, Url};
use gateway_protocol::tokens::SESSION_KEY_FRAGMENT;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

const HEADER: &str = "socialweb-session-key";
/// A browser cannot add a header to a WebSocket.
const PARAMETER: &str = "sessionKey=";
/// The key has 130 random bits, and the cookie the other 126.
const KEY_CHARACTERS: usize = 22;

/// Returns the cookie's value for a new session, and the URL that the browser must open next.
pub(crate) fn split<'a>(site: &Site, token: &'a Secret, return_url: &Url) -> (&'a str, Url) {
    let token = token.expose();
    if site.is_https() {
        return (token, return_url.clone());
    }
    // A browser keeps a fragment across redirects, and other paths can redirect to a tenant's site.
    let mut url = if crate::console::is_page(return_url.path()) { return_url.clone() } else { site.url("/") };
    let (cookie, key) = token.split_at(token.len() - KEY_CHARACTERS);
    let fragment = format!("{SESSION_KEY_FRAGMENT}{key};{}", url.fragment().unwrap_or_default());
    url.set_fragment(Some(&fragment));
    (cookie, url)
}

/// Returns the token that a browser presents, which need not be valid.
pub(crate) fn join(site: &Site, headers: &HeaderMap) -> Option<String> {
    let cookie = site.cookie(headers, CookieKind::Session)?;
    let key = headers.get(HEADER).and_then(|key| key.to_str().ok());
    Some(cookie + key.unwrap_or_default())
}

/// Whether a request has a key, which only the console's own script can send.
pub(crate) fn is_present(headers: &HeaderMap) -> bool {
    headers.contains_key(HEADER)
}

/// Moves the key from the query to the header. A query can reach a tenant's extension API server, and the audit log.
pub(crate) fn move_to_header(parts: &mut Parts) {
    let Some(query) = parts.uri.query() else { return };
    let Some(key) = query.split('&').find_map(|pair| pair.strip_prefix(PARAMETER)) else { return };
    let others: Vec<&str> = query.split('&').filter(|pair| !pair.starts_with(PARAMETER)).collect();
    if let Ok(key) = HeaderValue::from_str(key)
        && let Ok(uri) = format!("{}?{}", parts.uri.path(), others.join("&")).parse()
    {
        parts.headers.insert(HEADER, key);
        parts.uri = uri;
    }
}

/// Whether a session of the operator is older than the gateway's listener. Anyone on the host could take the port in the
/// meantime, and an open tab has sent both parts of the token there. Replicas keep their shared port open.
pub(crate) fn may_have_leaked(gateway: &Gateway, session: &Session) -> bool {
    let is_at_risk = session.kind == SessionKind::Browser && session.did.is_operator() && !gateway.site.is_https();
    is_at_risk && gateway.options.owners.is_none() && session.created_at < gateway.started_at
}

#[cfg(test)]
mod tests {
    use super::*;
    use gateway_protocol::tokens::session_key_in;

    #[test]
    fn the_key_goes_only_to_a_page_of_the_console() {
        let site = Site::new("http://127.0.0.1:8000".parse().unwrap());
        let token = Secret::new(format!("cookie{}", "k".repeat(KEY_CHARACTERS)));
        for (path, expected) in [
            ("/?account=a#/clusters", "/?account=a#session-key=KEY;/clusters"),
            ("/device?code=B", "/device?code=B#session-key=KEY;"),
            ("/access/authorize?code=B#a", "/#session-key=KEY;"),
        ] {
            let (cookie, url) = split(&site, &token, &site.return_url(path).unwrap());
            let key = session_key_in(url.as_str()).unwrap();
            assert_eq!(format!("{cookie}{key}"), token.expose());
            assert_eq!(url.as_str().replace(key, "KEY"), format!("http://127.0.0.1:8000{expected}"));
        }
    }

    #[test]
    fn the_key_does_not_stay_in_the_query() {
        let (mut parts, ()) = http::Request::get("/k8s/a/apis?b=%26&sessionKey=key&c").body(()).unwrap().into_parts();
        move_to_header(&mut parts);
        assert_eq!(parts.uri, "/k8s/a/apis?b=%26&c");
        assert_eq!(parts.headers[HEADER], "key");
    }
}
