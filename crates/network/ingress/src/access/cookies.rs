//! Reads, writes and removes the proxy's own cookies.
//!
//! On a server with HTTPS, their names have the prefix `__Host-`, so that no other host can set them. Browsers refuse
//! that prefix on plain HTTP.

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};

const HOST_PREFIX: &str = "__Host-";
/// The start of all names.
const OWN_PREFIX: &str = "socialweb-access";
/// The ticket of a member.
pub(crate) const MEMBER: &str = "socialweb-access";
/// The ticket of a share link. It has its own name, so that a member who opens a link stays signed in.
pub(crate) const LINK: &str = "socialweb-access-link";
/// The start of the name of a sign-in's nonce. Each attempt has its own cookie, so that several tabs can sign in.
pub(crate) const ATTEMPT_PREFIX: &str = "socialweb-access-attempt-";

fn all(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).map(<[u8]>::trim_ascii)
}

fn is_own(cookie: &[u8]) -> bool {
    cookie.strip_prefix(HOST_PREFIX.as_bytes()).unwrap_or(cookie).starts_with(OWN_PREFIX.as_bytes())
}

/// Returns the names, without `__Host-`, and the values of the proxy's cookies.
pub(crate) fn own(headers: &HeaderMap, uses_https: bool) -> impl Iterator<Item = (&str, &str)> {
    let prefix = if uses_https { HOST_PREFIX } else { "" };
    let texts = all(headers).filter(|cookie| is_own(cookie)).filter_map(|cookie| str::from_utf8(cookie).ok());
    texts.filter_map(move |cookie| cookie.strip_prefix(prefix)?.split_once('='))
}

/// Removes the proxy's cookies from a request.
pub(crate) fn remove_own(headers: &mut HeaderMap) {
    if !all(headers).any(is_own) {
        return;
    }
    let others: Vec<&[u8]> = all(headers).filter(|cookie| !cookie.is_empty() && !is_own(cookie)).collect();
    let line = others.join(&b"; "[..]);
    headers.remove(COOKIE);
    if !line.is_empty()
        && let Ok(value) = HeaderValue::from_bytes(&line)
    {
        headers.insert(COOKIE, value);
    }
}

/// Returns the value of a `Set-Cookie` header. A lifetime of zero deletes the cookie.
pub(crate) fn set(name: &str, value: &str, lifetime_seconds: i64, uses_https: bool) -> String {
    // A link from another site, and the return from the gateway, must carry the cookie.
    let attributes = format!("Path=/; Max-Age={lifetime_seconds}; HttpOnly; SameSite=Lax");
    if uses_https {
        format!("{HOST_PREFIX}{name}={value}; {attributes}; Secure")
    } else {
        format!("{name}={value}; {attributes}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_cookies(lines: &[&str]) -> HeaderMap {
        lines.iter().map(|line| (COOKIE, HeaderValue::from_bytes(line.as_bytes()).unwrap())).collect()
    }

    #[test]
    fn with_https_only_a_host_cookie_counts() {
        let headers = with_cookies(&[
            "socialweb-access=planted; \u{2000}__Host-socialweb-access=planted",
            "a=__Host-socialweb-access=planted; __Host-socialweb-access=own",
        ]);
        assert_eq!(own(&headers, true).collect::<Vec<_>>(), [(MEMBER, "own")]);
    }

    #[test]
    fn only_the_proxys_cookies_are_removed() {
        let mut headers = with_cookies(&["a=1; __Host-socialweb-access-link=x", "socialweb-access=y;b=2"]);
        remove_own(&mut headers);
        assert_eq!(headers, with_cookies(&["a=1; b=2"]));
        let mut headers = with_cookies(&["__Host-socialweb-access-attempt-0a=x"]);
        remove_own(&mut headers);
        assert!(headers.is_empty());
    }
}
