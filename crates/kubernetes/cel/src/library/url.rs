//! URL functions. Parsing follows Go's `net/url`.

use super::Function;
use super::cost::Cost;
use crate::error::Error;
use crate::value::{Entries, Key, Map, Opaque, OpaqueKind, Text, Value};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// An absolute URL or path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    source: String,
    scheme: String,
    /// Includes the port.
    host: String,
    /// The raw path, not percent-decoded.
    path: String,
    query: String,
}

impl Url {
    /// Reads a URL that has a scheme or starts with a slash.
    pub(super) fn parse(source: &str) -> Result<Self, Error> {
        let error_with = |message: &str| Error::new(format!("parse {source:?}: {message}"));
        if source.is_empty() {
            return Err(error_with("empty url"));
        }
        if source.bytes().any(|b| b.is_ascii_control()) {
            return Err(error_with("net/url: invalid control character in URL"));
        }
        let scheme_end = source.find(|c: char| !(c.is_ascii_alphanumeric() || "+-.".contains(c)));
        let (scheme, rest) = match scheme_end {
            Some(0) if source.starts_with(':') => return Err(error_with("missing protocol scheme")),
            Some(end) if source[end..].starts_with(':') && source.starts_with(|c: char| c.is_ascii_alphabetic()) => {
                (source[..end].to_ascii_lowercase(), &source[end + 1..])
            }
            _ => (String::new(), source),
        };
        let rest = rest.split('#').next().unwrap_or_default();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let build_url = |host: &str, path: &str| Self {
            source: source.to_owned(),
            scheme: scheme.clone(),
            host: host.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
        };
        if !rest.starts_with('/') {
            // `mailto:a@b` has no path.
            return if scheme.is_empty() { Err(error_with("invalid URI for request")) } else { Ok(build_url("", "")) };
        }
        let (host, path) = match rest.strip_prefix("//").filter(|_| !scheme.is_empty()) {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", rest),
        };
        let host = host.rsplit('@').next().unwrap_or_default();
        check_host(host).map_err(|message| error_with(&message))?;
        if percent_decode(path, false).is_none() {
            return Err(error_with("invalid URL escape"));
        }
        Ok(build_url(host, path))
    }

    /// The host without brackets, and the port.
    fn host_and_port(&self) -> (&str, &str) {
        if let Some((host, port)) = self.host.strip_prefix('[').and_then(|host| host.split_once(']')) {
            return (host, port.strip_prefix(':').unwrap_or_default());
        }
        self.host.rsplit_once(':').unwrap_or((&self.host, ""))
    }

    fn escaped_path(&self) -> String {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@%!'()*[]".contains(&b);
        if self.path.bytes().all(is_allowed) {
            return self.path.clone();
        }
        let decoded = percent_decode(&self.path, false).unwrap_or_default();
        let mut escaped = String::with_capacity(decoded.len());
        for byte in decoded {
            if byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&byte) {
                escaped.push(char::from(byte));
            } else {
                escaped.push_str(&format!("%{byte:02X}"));
            }
        }
        escaped
    }

    /// The values of each name in the query.
    fn query(&self) -> BTreeMap<String, Vec<String>> {
        let decode = |text: &str| Some(String::from_utf8_lossy(&percent_decode(text, true)?).into_owned());
        let mut values: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for pair in self.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if let (Some(name), Some(value)) = (decode(name), decode(value)) {
                values.entry(name).or_default().push(value);
            }
        }
        values
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)
    }
}

fn check_host(host: &str) -> Result<(), String> {
    let port = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']').ok_or("missing ']' in host")?.1,
        None => host.rfind(':').map_or("", |at| &host[at..]),
    };
    let is_valid_port = port.strip_prefix(':').map_or(port.is_empty(), |port| port.bytes().all(|b| b.is_ascii_digit()));
    if !is_valid_port {
        return Err(format!("invalid port {port:?} after host"));
    }
    match host.chars().find(|c| c.is_ascii() && !c.is_ascii_alphanumeric() && !"-_.~!$&'()*+,;=:[]<>\"%".contains(*c)) {
        Some(invalid) => Err(format!("invalid character {:?} in host name", invalid.to_string())),
        None => Ok(()),
    }
}

/// Percent-decodes `text`, and converts `+` to a space if `plus_is_space` is set. Returns `None` for an invalid escape.
fn percent_decode(text: &str, plus_is_space: bool) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'%' => {
                let mut digit = || char::from(bytes.next()?).to_digit(16);
                u8::try_from(digit()? * 16 + digit()?).ok()?
            }
            b'+' if plus_is_space => b' ',
            byte => byte,
        });
    }
    Some(decoded)
}

macro_rules! url_getter {
    ($name:literal, $getter:expr) => {
        Function::new(&[concat!("(URL).", $name, "() -> string")], Cost::Fixed(1), |arguments, _| {
            let getter: fn(&Url) -> String = $getter;
            Ok(getter(as_url(arguments)?).into())
        })
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["url(string) -> URL"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => match Url::parse(text) {
            Ok(url) => Ok(Value::Opaque(Opaque(OpaqueKind::Url(Arc::new(url))))),
            Err(message) => Err(Error::new(format!("URL parse error during conversion from string: {message}"))),
        },
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["isURL(string) -> bool"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(Url::parse(text).is_ok().into()),
        _ => Err(Error::NoSuchOverload),
    })
    .with_default_estimate(),
    url_getter!("getScheme", |url| url.scheme.clone()),
    url_getter!("getHost", |url| url.host.clone()),
    url_getter!("getHostname", |url| url.host_and_port().0.to_owned()),
    url_getter!("getPort", |url| url.host_and_port().1.to_owned()),
    url_getter!("getEscapedPath", Url::escaped_path),
    Function::new(&["(URL).getQuery() -> map(string, list(string))"], Cost::Fixed(1), |arguments, budget| {
        let url = as_url(arguments)?;
        budget.charge_bytes(url.query.len())?;
        let entries = url.query().into_iter().map(|(name, values)| {
            let values = values.into_iter().map(Value::from).collect();
            (Key::String(Text::Shared(name.into())), Value::list(values))
        });
        Ok(Value::Map(Map::new(entries.collect::<Entries<'_>>())))
    }),
];

fn as_url<'a>(arguments: &'a [Value<'_>]) -> Result<&'a Url, Error> {
    match arguments {
        [Value::Opaque(Opaque(OpaqueKind::Url(url)))] => Ok(url),
        _ => Err(Error::NoSuchOverload),
    }
}
