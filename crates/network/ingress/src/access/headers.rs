//! Keeps the visitors' credentials from the Pods, and the responses of private clusters from caches and crawlers.

use super::cookies;
use api::access::LINK_PATH;
use api::access::tickets::CALLBACK_PATH;
use http::header::{CACHE_CONTROL, REFERER};
use http::{HeaderMap, HeaderName, HeaderValue};

/// Shared caches obey these before `Cache-Control`.
const SHARED_CACHE_HEADERS: [&str; 4] =
    ["cdn-cache-control", "cloudflare-cdn-cache-control", "surrogate-control", "x-accel-expires"];
/// Some frameworks take the path from these instead of the request line.
const PATH_OVERRIDE_HEADERS: [&str; 2] = ["x-original-url", "x-rewrite-url"];

/// Removes the proxy's credentials from a request, and a forged name of the user. This applies to public clusters too,
/// because a client does not know when a cluster stops being private, and an application may still trust the name.
pub(crate) fn remove_credentials(headers: &mut HeaderMap) {
    let reserved: Vec<HeaderName> = headers.keys().filter(|name| is_reserved(name.as_str())).cloned().collect();
    for name in reserved {
        headers.remove(name);
    }
    cookies::remove_own(headers);
    if headers.get_all(REFERER).iter().any(may_have_credential) {
        headers.remove(REFERER);
    }
}

/// Matches `socialweb-access` and `socialweb-user` with any separator, because CGI servers replace it with `_`.
fn is_reserved(name: &str) -> bool {
    let last_word = name.strip_prefix("socialweb").and_then(|rest| rest.get(1..));
    matches!(last_word, Some("access" | "user"))
}

fn may_have_credential(url: &HeaderValue) -> bool {
    let url = String::from_utf8_lossy(url.as_bytes());
    url.contains(LINK_PATH) || url.contains(CALLBACK_PATH)
}

/// Keeps a request for an exempt path from naming another path.
pub(crate) fn remove_path_overrides(headers: &mut HeaderMap) {
    for name in PATH_OVERRIDE_HEADERS {
        headers.remove(name);
    }
}

/// Forbids shared caches to store a response, and asks crawlers to ignore it.
pub(crate) fn mark_private(headers: &mut HeaderMap) {
    let lines = headers.get_all(CACHE_CONTROL).iter().filter_map(|line| line.to_str().ok());
    let mut directives = String::from("private");
    for directive in lines.flat_map(|line| line.split(',')).map(str::trim) {
        let name = directive.split('=').next().unwrap_or_default();
        if !["", "public", "private", "s-maxage"].iter().any(|dropped| name.eq_ignore_ascii_case(dropped)) {
            directives.push_str(", ");
            directives.push_str(directive);
        }
    }
    headers.insert(CACHE_CONTROL, HeaderValue::try_from(directives).unwrap_or(HeaderValue::from_static("no-store")));
    for name in SHARED_CACHE_HEADERS {
        headers.remove(name);
    }
    repel_crawlers(headers);
}

pub(crate) fn repel_crawlers(headers: &mut HeaderMap) {
    headers.insert(HeaderName::from_static("x-robots-tag"), HeaderValue::from_static("noindex, nofollow"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header_map(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse::<HeaderValue>().unwrap()))
            .collect()
    }

    #[test]
    fn a_request_loses_its_credentials_in_any_spelling() {
        let link = format!("https://shop.test{LINK_PATH}?token=swl_0a");
        let mut headers = header_map(&[
            (api::access::SECRET_HEADER, "swh_0a"),
            (api::access::USER_HEADER, "did:web:a.test"),
            ("socialweb_user", "did:web:a.test"),
            ("socialweb.user", "did:web:a.test"),
            ("referer", link.as_str()),
            ("authorization", "Bearer own"),
        ]);
        remove_credentials(&mut headers);
        assert_eq!(headers, header_map(&[("authorization", "Bearer own")]));
    }

    #[test]
    fn only_the_browser_may_cache_a_private_response() {
        for (original, expected) in [
            ("", "private"),
            ("Public, max-age=60, s-maxage=600", "private, max-age=60"),
            ("private=\"set-cookie\",no-store", "private, no-store"),
        ] {
            let mut headers = header_map(&[("cache-control", original), ("cdn-cache-control", "max-age=60")]);
            mark_private(&mut headers);
            assert_eq!(headers, header_map(&[("cache-control", expected), ("x-robots-tag", "noindex, nofollow")]));
        }
    }
}
