//! The gateway's public identity: its origin, DID, cookies and security headers.
//!
//! In the AT Protocol, a service is identified by a DID (decentralized identifier). The gateway's is `did:web:HOST`,
//! and clients use it as the audience of the JWTs that they send.

use crate::{ErrorKind, Result, foreign_cookies};
use atproto::Url;
use cookie::{Cookie, SameSite};
use http::{HeaderMap, HeaderValue, header};
use serde_json::{Value, json};
use std::time::Duration;

const SERVICE_ID: &str = "#socialweb_gateway";
pub(crate) const MAX_RETURN_PATH_BYTES: usize = 4096;
const SECURITY_HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "strict-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

#[derive(Clone, Copy)]
pub(crate) enum CookieKind {
    Session,
    /// Binds a pending OAuth sign-in to the browser that started it.
    SignIn,
}

pub(crate) struct Site {
    url: Url,
    pub(crate) origin: String,
    /// The host and port of the did:web. On loopback it is `localhost`, because a did:web cannot be an IP address.
    did_authority: String,
}

impl Site {
    pub(crate) fn new(url: Url) -> Self {
        let host = url.host_str().filter(|_| url.scheme() == "https").unwrap_or("localhost");
        let did_authority = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        Self { origin: atproto::http::origin(&url), did_authority, url }
    }

    pub(crate) fn is_https(&self) -> bool {
        self.url.scheme() == "https"
    }

    pub(crate) fn url(&self, path: &str) -> Url {
        atproto::http::append_path(&self.url, path)
    }

    pub(crate) fn did(&self) -> String {
        format!("did:web:{}", self.did_authority.replace(':', "%3A"))
    }

    pub(crate) fn audiences(&self) -> Vec<String> {
        vec![self.did(), self.did() + SERVICE_ID]
    }

    pub(crate) fn did_document(&self) -> Value {
        json!({
            "@context": ["https://www.w3.org/ns/did/v1"],
            "id": self.did(),
            "service": [{"id": SERVICE_ID, "type": "SocialwebComputerGateway", "serviceEndpoint": self.origin}],
        })
    }

    /// Whether the Host header is that of the public URL.
    pub(crate) fn is_canonical_host(&self, headers: &HeaderMap) -> bool {
        Url::parse(&format!("{}://{}", self.url.scheme(), host(headers))).is_ok_and(|url| url == self.url)
    }

    /// Rejects other host names, which prevents DNS rebinding.
    pub(crate) fn check_host(&self, headers: &HeaderMap) -> Result<()> {
        if self.is_canonical_host(headers) || host(headers).eq_ignore_ascii_case(&self.did_authority) {
            return Ok(());
        }
        Err(ErrorKind::InvalidHost
            .with(format!("this gateway is at {}; a proxy must preserve the Host header", self.origin)))
    }

    /// Rejects a request that a browser sent for a page of another origin.
    pub(crate) fn check_origin(&self, headers: &HeaderMap) -> Result<()> {
        if headers.get(header::ORIGIN).is_some_and(|origin| *origin != self.origin)
            || headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none")
        {
            return Err(ErrorKind::Forbidden.with(format!("browser requests must come from {}", self.origin)));
        }
        Ok(())
    }

    /// Resolves the path to open after a sign-in. Returns `None` if it leads to another origin.
    pub(crate) fn return_url(&self, path: &str) -> Option<Url> {
        let url = self.url.join(path).ok()?;
        (path.len() <= MAX_RETURN_PATH_BYTES && url.as_str().starts_with(self.url.as_str())).then_some(url)
    }

    pub(crate) fn add_security_headers(&self, headers: &mut HeaderMap) {
        for (name, value) in SECURITY_HEADERS {
            headers.entry(name).or_insert(HeaderValue::from_static(value));
        }
        if self.is_https() {
            headers.insert(header::STRICT_TRANSPORT_SECURITY, HeaderValue::from_static("max-age=31536000"));
        }
    }

    /// The name includes the port, because browsers share cookies between the ports of a host. The API server's proxy
    /// recognizes these names, and keeps the cookies from tenants' backends.
    fn cookie_name(&self, kind: CookieKind) -> String {
        let prefix = if self.is_https() { "__Host-" } else { "" };
        let purpose = match kind {
            CookieKind::Session => "session",
            CookieKind::SignIn => "sign-in",
        };
        format!("{prefix}socialweb-{purpose}-{}", self.url.port_or_known_default().unwrap_or_default())
    }

    pub(crate) fn cookie_names(&self) -> [String; 2] {
        [CookieKind::Session, CookieKind::SignIn].map(|kind| self.cookie_name(kind))
    }

    /// Returns the value of a cookie. With two different values, one is from another site, so it returns neither.
    pub(crate) fn cookie(&self, headers: &HeaderMap, kind: CookieKind) -> Option<String> {
        let name = self.cookie_name(kind);
        let cookies =
            headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';'));
        let mut values = cookies.filter_map(|cookie| foreign_cookies::value_of(cookie, &name));
        let value = values.next()?;
        values.all(|other| other == value).then(|| String::from_utf8_lossy(value).into_owned())
    }

    /// Returns the value of a Set-Cookie header.
    pub(crate) fn set_cookie(&self, kind: CookieKind, value: &str, lifetime: Duration) -> String {
        let same_site = match kind {
            CookieKind::Session => SameSite::Strict,
            // The callback is a cross-site navigation.
            CookieKind::SignIn => SameSite::Lax,
        };
        Cookie::build((self.cookie_name(kind), value))
            .path("/")
            .http_only(true)
            .secure(self.is_https())
            .same_site(same_site)
            .max_age(lifetime.try_into().unwrap_or_default())
            .to_string()
    }
}

pub(crate) fn host(headers: &HeaderMap) -> &str {
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site() -> Site {
        Site::new("https://gateway.test".parse().unwrap())
    }

    #[test]
    fn a_return_path_cannot_leave_the_origin() {
        assert_eq!(site().return_url("/device?code=A#b").unwrap().as_str(), "https://gateway.test/device?code=A#b");
        for path in ["//a.test", "/\\a.test", "/\t/a.test", "https://gateway.test.a.test/", "javascript:a()"] {
            assert_eq!(site().return_url(path), None, "{path}");
        }
    }

    #[test]
    fn only_the_public_host_is_accepted() {
        let check = |host| site().check_host(&HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(host))]));
        check("Gateway.test:443").unwrap();
        for host in ["", "localhost", "gateway.test:444", "a@gateway.test"] {
            assert_eq!(check(host).unwrap_err().kind, ErrorKind::InvalidHost, "{host}");
        }
    }

    #[test]
    fn a_subdomain_cannot_supply_the_session_cookie() {
        for (line, expected) in [
            ("a=\"; NAME=own; b", Some("own")),
            ("\u{2000}NAME=forged; \u{85}NAME=forged; NAME=own", Some("own")),
            ("\u{a0}NAME=forged", None),
            ("=NAME=forged; a=NAME=forged; NAME2=forged", None),
            ("NAME=forged; NAME=own", None),
        ] {
            let value = HeaderValue::from_bytes(line.replace("NAME", "__Host-socialweb-session-443").as_bytes());
            let headers = HeaderMap::from_iter([(header::COOKIE, value.unwrap())]);
            assert_eq!(site().cookie(&headers, CookieKind::Session).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn a_subdomain_is_another_origin() {
        for (name, value) in [("origin", "https://a.gateway.test"), ("sec-fetch-site", "same-site")] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), HeaderValue::from_static(value))]);
            assert_eq!(site().check_origin(&headers).unwrap_err().kind, ErrorKind::Forbidden, "{name}");
        }
    }

    #[test]
    fn https_cookies_are_secure_and_host_only() {
        assert_eq!(
            site().set_cookie(CookieKind::Session, "a", Duration::from_secs(5)),
            "__Host-socialweb-session-443=a; HttpOnly; SameSite=Strict; Secure; Path=/; Max-Age=5"
        );
    }
}
