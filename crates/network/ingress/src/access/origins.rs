//! Decides whether a request may use the browser's cookie.
//!
//! The sites of all tenants are below one domain, so `SameSite` does not separate them. Another site may link to a
//! private one, but cannot embed it, post to it or open a WebSocket.

use http::request::Parts;
use http::{Method, Uri};

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    Some(head.headers.get(name)?.to_str().unwrap_or_default())
}

/// Whether a browser states that it opens the URL in a tab. A service worker passes that on without a destination.
fn is_navigation(head: &Parts) -> bool {
    head.method == Method::GET
        && header(head, "sec-fetch-mode") == Some("navigate")
        && matches!(header(head, "sec-fetch-dest"), Some("document" | "empty"))
}

/// Whether a person can follow a redirect to the sign-in. Browsers send no fetch metadata over plain HTTP.
pub(crate) fn is_page_load(head: &Parts) -> bool {
    if header(head, "sec-fetch-mode").is_some() {
        return is_navigation(head);
    }
    head.method == Method::GET && header(head, "accept").is_some_and(|types| types.contains("text/html"))
}

/// Whether a page of another site has made the request. `is_own` accepts the URLs of the same cluster.
pub(crate) fn is_foreign(head: &Parts, is_own: impl Fn(&Uri) -> bool) -> bool {
    let relation = header(head, "sec-fetch-site");
    if matches!(relation, Some("same-origin" | "none")) || is_navigation(head) {
        return false;
    }
    let page = match header(head, "origin") {
        Some(origin) => origin,
        // Browsers send the origin with each unsafe request, WebSocket and script's request to another origin.
        None if relation.is_none() => return false,
        None => header(head, "referer").unwrap_or_default(),
    };
    !page.parse::<Uri>().is_ok_and(|url| is_own(&url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_site_can_only_link_to_a_private_one() {
        let is_own = |url: &Uri| url.scheme_str() == Some("https") && url.host() == Some("api.shop.test");
        let sibling = "sec-fetch-site same-site";
        let navigation = "sec-fetch-mode navigate";
        for (method, headers, expected) in [
            ("POST", vec![], false),
            ("POST", vec!["sec-fetch-site same-origin", "origin null"], false),
            ("GET", vec![sibling, navigation, "sec-fetch-dest document"], false),
            ("POST", vec![sibling, "origin https://api.shop.test"], false),
            ("GET", vec![sibling, "sec-fetch-dest image", "referer https://api.shop.test/a?b"], false),
            ("POST", vec![sibling, navigation, "sec-fetch-dest document", "origin https://other.test"], true),
            ("POST", vec![sibling, "origin null", "referer https://api.shop.test/"], true),
            ("GET", vec![sibling, navigation, "sec-fetch-dest iframe", "referer https://other.test/"], true),
            ("GET", vec![sibling, "sec-fetch-dest script"], true),
            ("GET", vec!["upgrade websocket", "origin https://other.test"], true),
            ("GET", vec!["upgrade websocket", "origin https://api.shop.test.other.test"], true),
        ] {
            let mut request = http::Request::builder().method(method);
            for line in &headers {
                let (name, value) = line.split_once(' ').unwrap();
                request = request.header(name, value);
            }
            let (head, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(is_foreign(&head, is_own), expected, "{method} {headers:?}");
        }
    }
}
