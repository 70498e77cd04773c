//! The CORS filter: responds to preflight requests, and sets the `Access-Control-*` headers of other responses.
//!
//! The decoded filter is smaller than the `Value` for which its account is charged.

use super::matches::covers;
use super::objects::{Problem, check_fields, decode, parse_list};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde_json::Value;

/// The limits and the default of the standard CRDs.
const MAX_ORIGINS: usize = 64;
const MAX_ORIGIN_BYTES: usize = 253;
const MAX_METHODS: usize = 9;
const MAX_HEADERS: usize = 64;
const MAX_NAME_BYTES: usize = 256;
const DEFAULT_MAX_AGE_SECONDS: u32 = 5;

const WILDCARD: &str = "*";
const RESPONSE_HEADERS: [HeaderName; 6] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS,
    ACCESS_CONTROL_MAX_AGE,
];

pub(crate) struct Cors {
    origins: Box<[AllowedOrigin]>,
    allows_credentials: bool,
    methods: Names,
    request_headers: Names,
    exposed_headers: Names,
    max_age_seconds: u32,
}

impl Cors {
    pub(super) fn parse(cors: &Value) -> Result<Self, Problem> {
        let fields = ["allowOrigins", "allowCredentials", "allowMethods", "allowHeaders", "exposeHeaders", "maxAge"];
        check_fields(cors, &fields)?;
        Ok(Self {
            origins: parse_list(cors, "allowOrigins", MAX_ORIGINS, AllowedOrigin::parse)?,
            allows_credentials: decode::<Option<bool>>(&cors["allowCredentials"])?.unwrap_or(false),
            methods: Names::parse(cors, "allowMethods", MAX_METHODS)?,
            request_headers: Names::parse(cors, "allowHeaders", MAX_HEADERS)?,
            exposed_headers: Names::parse(cors, "exposeHeaders", MAX_HEADERS)?,
            max_age_seconds: decode::<Option<u32>>(&cors["maxAge"])?.unwrap_or(DEFAULT_MAX_AGE_SECONDS),
        })
    }

    /// Returns the headers of the response to a preflight request, or `None` for any other request.
    pub(crate) fn preflight(&self, method: &Method, request: &HeaderMap) -> Option<HeaderMap> {
        let origin = request.get(ORIGIN)?;
        let requested_method = request.get(ACCESS_CONTROL_REQUEST_METHOD)?;
        if method != Method::OPTIONS {
            return None;
        }
        let mut response = HeaderMap::new();
        let inputs = "Origin, Access-Control-Request-Method, Access-Control-Request-Headers";
        response.insert(VARY, HeaderValue::from_static(inputs));
        if !self.allows(origin) {
            return Some(response);
        }
        self.share(origin, &mut response);
        response.insert(ACCESS_CONTROL_MAX_AGE, self.max_age_seconds.into());
        self.methods.write(ACCESS_CONTROL_ALLOW_METHODS, [requested_method], &mut response);
        let requested_headers = request.get_all(ACCESS_CONTROL_REQUEST_HEADERS);
        self.request_headers.write(ACCESS_CONTROL_ALLOW_HEADERS, requested_headers, &mut response);
        Some(response)
    }

    /// Replaces the application's CORS headers, which could allow other origins than the filter does.
    pub(crate) fn apply(&self, origin: Option<&HeaderValue>, response: &mut HeaderMap) {
        for name in RESPONSE_HEADERS {
            response.remove(name);
        }
        // A cache must not reuse a response without the headers either.
        response.append(VARY, HeaderValue::from_static("Origin"));
        if let Some(origin) = origin.filter(|origin| self.allows(origin)) {
            self.share(origin, response);
        }
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().ok().and_then(Origin::parse);
        self.origins.iter().any(|allowed| match allowed {
            AllowedOrigin::Any => true,
            AllowedOrigin::Pattern(pattern) => origin.as_ref().is_some_and(|origin| pattern.covers(origin)),
        })
    }

    /// Sets the headers that let a script of `origin` read a response.
    fn share(&self, origin: &HeaderValue, response: &mut HeaderMap) {
        let exposed = match &self.exposed_headers {
            Names::None => None,
            Names::Listed(names) => Some(names.clone()),
            // In a request with credentials, browsers read `*` as the name of a header.
            Names::All if self.allows_credentials => {
                let names: Vec<&str> = response.keys().map(HeaderName::as_str).collect();
                HeaderValue::try_from(names.join(", ")).ok()
            }
            Names::All => Some(HeaderValue::from_static(WILDCARD)),
        };
        if let Some(exposed) = exposed {
            response.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        }
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        if self.allows_credentials {
            response.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
    }
}

/// A list of methods or header names.
enum Names {
    None,
    All,
    /// Separated by commas.
    Listed(HeaderValue),
}

impl Names {
    fn parse(cors: &Value, field: &str, max_items: usize) -> Result<Self, Problem> {
        let names = parse_list(cors, field, max_items, |name| {
            let is_token = |name: &&str| name.len() <= MAX_NAME_BYTES && name.parse::<HeaderName>().is_ok();
            name.as_str().filter(is_token).map(str::to_owned).ok_or_else(|| Problem::unsupported("the name is invalid"))
        })?;
        if names.is_empty() {
            return Ok(Self::None);
        }
        if names.iter().any(|name| name == WILDCARD) {
            return Ok(Self::All);
        }
        Ok(Self::Listed(HeaderValue::from_str(&names.join(", ")).expect("tokens are valid in a header")))
    }

    /// The wildcard repeats the `requested` names, because `*` covers neither credentials nor `Authorization`.
    fn write<'a>(
        &self,
        header: HeaderName,
        requested: impl IntoIterator<Item = &'a HeaderValue>,
        response: &mut HeaderMap,
    ) {
        match self {
            Self::None => {}
            Self::All => response.extend(requested.into_iter().map(|names| (header.clone(), names.clone()))),
            Self::Listed(names) => drop(response.insert(header, names.clone())),
        }
    }
}

enum AllowedOrigin {
    Any,
    Pattern(Origin),
}

impl AllowedOrigin {
    fn parse(origin: &Value) -> Result<Self, Problem> {
        if origin == WILDCARD {
            return Ok(Self::Any);
        }
        let pattern = origin.as_str().filter(|text| text.len() <= MAX_ORIGIN_BYTES).and_then(Origin::parse);
        let invalid =
            || Problem::unsupported("an origin must be * or have the form https://HOST[:PORT], without a path");
        pattern.map(Self::Pattern).ok_or_else(invalid)
    }
}

struct Origin {
    is_https: bool,
    /// Lowercase. In a pattern, it can be `*` or start with `*.`.
    host: Box<str>,
    port: u16,
}

impl Origin {
    fn parse(text: &str) -> Option<Self> {
        let (scheme, authority) = text.split_once("://")?;
        let (is_https, default_port) = match scheme {
            "https" => (true, 443),
            "http" => (false, 80),
            _ => return None,
        };
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, default_port),
        };
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };
        if host != WILDCARD && !host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label) {
            return None;
        }
        Some(Self { is_https, host: host.to_ascii_lowercase().into(), port })
    }

    fn covers(&self, other: &Self) -> bool {
        self.is_https == other.is_https && self.port == other.port && covers(&self.host, &other.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_origin_matches_by_scheme_host_and_port() {
        for (pattern, origin, expected) in [
            ("https://App.example", "https://app.example", true),
            ("https://app.example:443", "https://app.example", true),
            ("https://app.example", "http://app.example", false),
            ("https://app.example", "https://app.example:8443", false),
            ("https://app.example", "https://app.example.evil.example", false),
            ("https://app.example", "null", false),
            ("https://*.app.example", "https://a.b.app.example", true),
            ("https://*.app.example", "https://app.example", false),
            ("https://*.app.example", "https://myapp.example", false),
            ("https://*.app.example", "https://evil.example/.app.example", false),
            ("http://*:3000", "http://localhost:3000", true),
            ("http://*:3000", "http://localhost", false),
            ("*", "https://any.example:1", true),
        ] {
            let cors = Cors::parse(&json!({"allowOrigins": [pattern]})).unwrap();
            assert_eq!(cors.allows(&HeaderValue::from_static(origin)), expected, "{origin} with {pattern}");
        }
    }

    #[test]
    fn a_malformed_filter_names_its_field() {
        for (cors, expected) in [
            (json!({"allowOrigins": ["https://app.example/"]}), "allowOrigins[0]: an origin must be"),
            (json!({"allowOrigins": ["https://*app.example"]}), "allowOrigins[0]: an origin must be"),
            (json!({"allowOrigins": vec!["*"; 65]}), "allowOrigins must be a list of at most 64"),
            (json!({"allowHeaders": ["a\r\nb: c"]}), "allowHeaders[0]: the name is invalid"),
            (json!({"exposeHeaders": ["a".repeat(257)]}), "exposeHeaders[0]: the name is invalid"),
            (json!({"denyOrigins": []}), "the field denyOrigins is not supported"),
        ] {
            let problem = Cors::parse(&cors).err().unwrap();
            assert!(problem.message.starts_with(expected), "{problem}");
        }
    }

    #[test]
    fn the_filter_replaces_the_headers_of_the_application() {
        let cors = json!({"allowOrigins": ["https://app.example"], "allowCredentials": true, "exposeHeaders": ["*"]});
        let cors = Cors::parse(&cors).unwrap();
        let response_for = |origin: &'static str| {
            let mut response = HeaderMap::new();
            response.insert("etag", HeaderValue::from_static("1"));
            response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            cors.apply(Some(&HeaderValue::from_static(origin)), &mut response);
            response
        };
        let allowed = response_for("https://app.example");
        assert_eq!(allowed[ACCESS_CONTROL_ALLOW_ORIGIN], "https://app.example");
        assert_eq!(allowed[ACCESS_CONTROL_EXPOSE_HEADERS], "etag, vary");
        assert_eq!(response_for("https://other.example").keys().collect::<Vec<_>>(), ["etag", "vary"]);
    }
}
