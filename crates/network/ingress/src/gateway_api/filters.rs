//! Decodes the filters of a rule or a backend, and applies them to headers and paths.

use super::cors::Cors;
use super::matches::parse_header_name;
use super::objects::{Problem, check_fields, decode, parse_hostname, parse_list};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;

/// The limits of the standard CRDs.
const MAX_FILTERS: usize = 16;
const MAX_HEADERS: usize = 16;
const MAX_VALUE_BYTES: usize = 4096;
const MAX_PATH_BYTES: usize = 1024;
/// The headers that address or frame a message. A reverse proxy sends all tenants' traffic over the same connections,
/// so a wrong length could corrupt another tenant's response.
const PROTECTED_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// The characters that cannot appear in a path.
const PATH_ESCAPES: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>').add(b'?').add(b'`');

#[derive(Default)]
pub(crate) struct Filters {
    pub(crate) request_headers: Option<Box<HeaderChanges>>,
    pub(crate) response_headers: Option<Box<HeaderChanges>>,
    pub(crate) redirect: Option<Box<Redirect>>,
    pub(crate) rewrite: Option<Box<UrlChange>>,
    pub(crate) cors: Option<Box<Cors>>,
}

impl Filters {
    /// Decodes the `filters` of a rule or a backend.
    pub(super) fn parse(parent: &Value) -> Result<Self, Problem> {
        let mut filters = Self::default();
        parse_list(parent, "filters", MAX_FILTERS, |filter| filters.add(filter))?;
        if filters.redirect.is_some() && filters.rewrite.is_some() {
            return Err(Problem::new("IncompatibleFilters", "RequestRedirect and URLRewrite exclude each other"));
        }
        Ok(filters)
    }

    fn add(&mut self, filter: &Value) -> Result<(), Problem> {
        let is_repeated = match filter["type"].as_str().unwrap_or_default() {
            "RequestHeaderModifier" => {
                self.request_headers.replace(HeaderChanges::parse(&filter["requestHeaderModifier"])?.into()).is_some()
            }
            "ResponseHeaderModifier" => {
                self.response_headers.replace(HeaderChanges::parse(&filter["responseHeaderModifier"])?.into()).is_some()
            }
            "RequestRedirect" => self.redirect.replace(Redirect::parse(&filter["requestRedirect"])?.into()).is_some(),
            "URLRewrite" => {
                check_fields(&filter["urlRewrite"], &["hostname", "path"])?;
                self.rewrite.replace(UrlChange::parse(&filter["urlRewrite"])?.into()).is_some()
            }
            "CORS" => self.cors.replace(Cors::parse(&filter["cors"])?.into()).is_some(),
            other => return Err(Problem::unsupported(format!("the filter {other:?} is not supported; remove it"))),
        };
        if is_repeated { Err(Problem::new("IncompatibleFilters", "a filter may appear only once")) } else { Ok(()) }
    }
}

pub(crate) struct HeaderChanges {
    set: Box<[(HeaderName, HeaderValue)]>,
    add: Box<[(HeaderName, HeaderValue)]>,
    remove: Box<[HeaderName]>,
}

impl HeaderChanges {
    fn parse(modifier: &Value) -> Result<Self, Problem> {
        let parse_name = |name: &Value| {
            let name = parse_header_name(name.as_str().unwrap_or_default())?;
            if PROTECTED_HEADERS.contains(&name.as_str()) {
                let hint = if name == "host" { "; use URLRewrite" } else { "" };
                return Err(Problem::unsupported(format!("a filter cannot change the header {name}{hint}")));
            }
            Ok(name)
        };
        let parse_header = |header: &Value| {
            let value = header["value"].as_str().filter(|value| value.len() <= MAX_VALUE_BYTES);
            let value = value.and_then(|value| HeaderValue::from_str(value).ok());
            Ok((parse_name(&header["name"])?, value.ok_or_else(|| Problem::unsupported("the value is invalid"))?))
        };
        check_fields(modifier, &["set", "add", "remove"])?;
        Ok(Self {
            set: parse_list(modifier, "set", MAX_HEADERS, parse_header)?,
            add: parse_list(modifier, "add", MAX_HEADERS, parse_header)?,
            remove: parse_list(modifier, "remove", MAX_HEADERS, parse_name)?,
        })
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        // Of entries with the same name, the first counts.
        for (name, value) in self.set.iter().rev() {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
    }
}

pub(crate) struct Redirect {
    pub(crate) url: UrlChange,
    /// `None` keeps the request's scheme.
    pub(crate) is_https: Option<bool>,
    pub(crate) port: Option<u16>,
    pub(crate) status: StatusCode,
}

impl Redirect {
    fn parse(redirect: &Value) -> Result<Self, Problem> {
        check_fields(redirect, &["scheme", "hostname", "path", "port", "statusCode"])?;
        let is_https = match decode::<Option<String>>(&redirect["scheme"])?.as_deref() {
            None => None,
            Some("http") => Some(false),
            Some("https") => Some(true),
            Some(_) => return Err(Problem::unsupported("the scheme must be http or https")),
        };
        let status = match decode::<Option<u16>>(&redirect["statusCode"])? {
            Some(301) => StatusCode::MOVED_PERMANENTLY,
            Some(302) | None => StatusCode::FOUND,
            Some(303) => StatusCode::SEE_OTHER,
            Some(307) => StatusCode::TEMPORARY_REDIRECT,
            Some(308) => StatusCode::PERMANENT_REDIRECT,
            Some(_) => return Err(Problem::unsupported("the status code must be 301, 302, 303, 307 or 308")),
        };
        Ok(Self { url: UrlChange::parse(redirect)?, is_https, port: decode(&redirect["port"])?, status })
    }
}

/// The new host name and path of a redirect or a rewrite.
pub(crate) struct UrlChange {
    pub(crate) hostname: Option<Box<str>>,
    pub(crate) path: Option<PathChange>,
}

impl UrlChange {
    fn parse(filter: &Value) -> Result<Self, Problem> {
        let field = |name: &str| Some(&filter[name]).filter(|value| !value.is_null());
        let hostname = field("hostname").map(parse_hostname).transpose()?;
        if hostname.as_ref().is_some_and(|hostname| hostname.starts_with('*')) {
            return Err(Problem::unsupported("the host name must not be a wildcard"));
        }
        Ok(Self { hostname, path: field("path").map(PathChange::parse).transpose()? })
    }
}

/// Both forms are percent-encoded, and start with a slash.
pub(crate) enum PathChange {
    Full(Box<str>),
    Prefix(Box<str>),
}

impl PathChange {
    fn parse(modifier: &Value) -> Result<Self, Problem> {
        let path = |field: &str| {
            let invalid = || Problem::unsupported(format!("{field} must be a path of at most {MAX_PATH_BYTES} bytes"));
            let path = modifier[field].as_str().filter(|path| path.len() <= MAX_PATH_BYTES).ok_or_else(invalid)?;
            Ok(format!("/{}", utf8_percent_encode(path.strip_prefix('/').unwrap_or(path), PATH_ESCAPES)).into())
        };
        match modifier["type"].as_str() {
            Some("ReplaceFullPath") => path("replaceFullPath").map(Self::Full),
            Some("ReplacePrefixMatch") => path("replacePrefixMatch").map(Self::Prefix),
            _ => Err(Problem::unsupported("the path's type must be ReplaceFullPath or ReplacePrefixMatch")),
        }
    }

    /// Returns the new path. `path` is as the client sent it, and the rule has matched its first `matched_segments`.
    pub(crate) fn apply(&self, path: &str, matched_segments: usize) -> String {
        let prefix = match self {
            Self::Full(full) => return full.to_string(),
            Self::Prefix(prefix) => prefix.trim_end_matches('/'),
        };
        let mut rest = path;
        for _ in 0..matched_segments {
            rest = trim_slashes(rest);
            let end = rest.char_indices().find(|(index, _)| strip_slash(&rest[*index..]).is_some());
            rest = end.map_or("", |(index, _)| &rest[index..]);
        }
        if rest.is_empty() && !prefix.is_empty() {
            prefix.to_owned()
        } else {
            format!("{prefix}/{}", trim_slashes(rest))
        }
    }
}

/// Matching decodes the path first, so an encoded slash also ends a segment.
fn strip_slash(path: &str) -> Option<&str> {
    ["/", "%2F", "%2f"].into_iter().find_map(|slash| path.strip_prefix(slash))
}

fn trim_slashes(mut path: &str) -> &str {
    while let Some(rest) = strip_slash(path) {
        path = rest;
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_new_prefix_keeps_the_encoding_of_the_rest() {
        for (path, matched_segments, prefix, expected) in [
            ("/shop/cart", 1, "/v2", "/v2/cart"),
            ("/shop/cart", 1, "v2/", "/v2/cart"),
            ("/shop", 1, "/v2/", "/v2"),
            ("/shop/", 1, "/v2", "/v2/"),
            ("/shop", 1, "", "/"),
            ("/shop/cart", 0, "/v2", "/v2/shop/cart"),
            ("//%73hop%2fcart//a%2Fb", 2, "/", "/a%2Fb"),
            ("/shop/cart", 1, "/a b?", "/a%20b%3F/cart"),
        ] {
            let change = PathChange::parse(&json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": prefix}));
            assert_eq!(change.unwrap().apply(path, matched_segments), expected, "{path} with {prefix}");
        }
    }
}
