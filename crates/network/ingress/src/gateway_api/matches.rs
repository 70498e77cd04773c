//! Matches a request against host names, and against the entries of a rule's `matches`.

use super::objects::{Problem, check_fields, decode, parse_list};
use crate::copies::{Copies, relative_name};
use http::{HeaderMap, HeaderName, Method};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// The limits of the standard CRDs.
const MAX_PATH_BYTES: usize = 1024;
const MAX_CONDITIONS: usize = 16;

/// The parts of a request that select a listener and a rule.
pub(crate) struct Request {
    pub(crate) host: RequestedHost,
    /// The port in the `Host` header.
    pub(crate) port: Option<u16>,
    pub(crate) is_https: bool,
    pub(crate) method: Method,
    /// Percent-decoded and without repeated slashes.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) query: Query,
}

/// A query string, which is decoded on first use.
pub(crate) struct Query {
    text: String,
    parameters: OnceLock<BTreeMap<String, String>>,
}

impl Query {
    pub(crate) fn new(text: &str) -> Self {
        Self { text: text.to_owned(), parameters: OnceLock::new() }
    }

    fn first_value(&self, name: &str) -> Option<&str> {
        let parameters = self.parameters.get_or_init(|| {
            let pairs: Vec<(String, String)> = serde_urlencoded::from_str(&self.text).unwrap_or_default();
            let mut parameters = BTreeMap::new();
            for (name, value) in pairs {
                parameters.entry(name).or_insert(value);
            }
            parameters
        });
        parameters.get(name).map(String::as_str)
    }
}

/// The kind of a host pattern, from the least to the most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HostKind {
    Any,
    Wildcard,
    Exact,
}

impl HostKind {
    pub(crate) fn of(pattern: &str) -> Self {
        match pattern.as_bytes().first() {
            None => Self::Any,
            Some(b'*') => Self::Wildcard,
            Some(_) => Self::Exact,
        }
    }
}

/// The precedence of a pattern that matches a host, which compares the fields in this order. The greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostRank {
    pub(super) kind: HostKind,
    /// False if only the relative names match.
    is_literal: bool,
    length: usize,
}

/// The lowercase host name that a client has requested.
pub(crate) struct RequestedHost {
    pub(super) name: String,
    /// Set if the cluster is a copy, and the name is in its subdomain.
    relative_name: Option<String>,
}

impl RequestedHost {
    pub(crate) fn new(copies: &Copies, cluster: &str, name: &str) -> Self {
        Self { name: name.to_owned(), relative_name: copies.relative_pattern(cluster, name) }
    }

    /// Returns `None` if the pattern does not match.
    pub(super) fn rank(&self, pattern: &str) -> Option<HostRank> {
        let kind = HostKind::of(pattern);
        if covers(pattern, &self.name) {
            return Some(HostRank { kind, is_literal: true, length: pattern.len() });
        }
        let (name, pattern) = (self.relative_name.as_ref()?, relative_name(pattern));
        covers(&pattern, name).then_some(HostRank { kind, is_literal: false, length: pattern.len() })
    }

    pub(super) fn is_exactly(&self, pattern: &str) -> bool {
        self.rank(pattern).is_some_and(|rank| rank.kind == HostKind::Exact)
    }
}

/// Whether `pattern` matches a host name, or every name of a wildcard. Unlike that of an Ingress, a wildcard stands for
/// any number of labels. The empty pattern matches all names.
pub(super) fn covers(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => host.len() > suffix.len() && host.ends_with(suffix),
        None => pattern.is_empty() || pattern == host,
    }
}

/// Whether some host name matches both patterns.
pub(super) fn intersects(first: &str, second: &str) -> bool {
    covers(first, second) || covers(second, first)
}

/// The precedence of a match, which compares the fields in this order. The greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MatchRank {
    is_exact: bool,
    path_length: usize,
    has_method: bool,
    header_count: usize,
    parameter_count: usize,
}

/// One entry of `matches`. The default matches every request.
#[derive(Default)]
pub(super) struct Match {
    /// Percent-decoded. A prefix has no trailing slash.
    path: Box<str>,
    is_exact: bool,
    method: Option<Method>,
    headers: Box<[(HeaderName, Box<str>)]>,
    parameters: Box<[(Box<str>, Box<str>)]>,
}

impl Match {
    pub(super) fn parse(entry: &Value) -> Result<Self, Problem> {
        #[derive(Default, Deserialize)]
        struct Path {
            r#type: Option<String>,
            value: Option<String>,
        }
        check_fields(entry, &["path", "method", "headers", "queryParams"])?;
        let path = decode::<Option<Path>>(&entry["path"])?.unwrap_or_default();
        let is_exact = match path.r#type.as_deref() {
            None | Some("PathPrefix") => false,
            Some("Exact") => true,
            Some(other) => {
                return Err(Problem::unsupported(format!("{other} paths are not supported; use Exact or PathPrefix")));
            }
        };
        let path = path.value.as_deref().unwrap_or("/");
        if !path.starts_with('/') || path.len() > MAX_PATH_BYTES {
            return Err(Problem::unsupported(format!("a path starts with / and has at most {MAX_PATH_BYTES} bytes")));
        }
        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        let method = decode::<Option<String>>(&entry["method"])?.map(|method| method.parse::<Method>());
        Ok(Self {
            path: if is_exact { &*path } else { path.trim_end_matches('/') }.into(),
            is_exact,
            method: method.transpose().map_err(|_| Problem::unsupported("the method is invalid"))?,
            headers: parse_conditions(entry, "headers", parse_header_name)?,
            parameters: parse_conditions(entry, "queryParams", |name| Ok(name.into()))?,
        })
    }

    pub(super) fn rank(&self) -> MatchRank {
        MatchRank {
            is_exact: self.is_exact,
            path_length: self.path.len(),
            has_method: self.method.is_some(),
            header_count: self.headers.len(),
            parameter_count: self.parameters.len(),
        }
    }

    /// A prefix matches whole segments. Of a repeated header or query parameter, the first value counts.
    pub(super) fn accepts(&self, request: &Request) -> bool {
        let Some(rest) = request.path.strip_prefix(&*self.path) else { return false };
        (rest.is_empty() || (!self.is_exact && rest.starts_with('/')))
            && self.method.as_ref().is_none_or(|method| *method == request.method)
            && self.headers.iter().all(|(name, value)| request.headers.get(name).is_some_and(|sent| sent == &**value))
            && self.parameters.iter().all(|(name, value)| request.query.first_value(name) == Some(&**value))
    }

    /// The number of path segments that the match consumes.
    pub(super) fn segment_count(&self) -> usize {
        self.path.split('/').filter(|segment| !segment.is_empty()).count()
    }
}

pub(super) fn parse_header_name(name: &str) -> Result<HeaderName, Problem> {
    name.parse().map_err(|_| Problem::unsupported("the header name is invalid"))
}

type Conditions<N> = Box<[(N, Box<str>)]>;

/// Decodes the names and values in `headers` or `queryParams`. Of entries with the same name, the first counts.
fn parse_conditions<N: PartialEq>(
    entry: &Value,
    field: &str,
    parse_name: fn(&str) -> Result<N, Problem>,
) -> Result<Conditions<N>, Problem> {
    #[derive(Deserialize)]
    struct Condition {
        r#type: Option<String>,
        name: String,
        value: Box<str>,
    }
    let mut conditions: Vec<(N, Box<str>)> = Vec::new();
    parse_list(entry, field, MAX_CONDITIONS, |condition| {
        let Condition { r#type, name, value } = decode(condition)?;
        if let Some(other) = r#type.filter(|r#type| r#type != "Exact") {
            return Err(Problem::unsupported(format!("the type {other} is not supported; use Exact")));
        }
        let name = parse_name(&name)?;
        if conditions.iter().all(|(earlier, _)| *earlier != name) {
            conditions.push((name, value));
        }
        Ok(())
    })?;
    Ok(conditions.into())
}
