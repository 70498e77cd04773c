//! URLs of registries, token services and blob stores.

use http::Uri;

use crate::Error;

/// An absolute HTTP or HTTPS URL.
#[derive(Debug, Clone)]
pub struct Url(Uri);

impl Url {
    pub(super) fn new(scheme: &str, host: &str) -> Result<Self, Error> {
        Self::parse(&format!("{scheme}://{host}/"))
    }

    /// Parses an absolute URL without user information.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let malformed = || Error::Malformed(format!("invalid registry URL {:?}", text.get(..200).unwrap_or(text)));
        let uri: Uri = text.parse().map_err(|_| malformed())?;
        match (uri.scheme_str(), uri.authority()) {
            (Some("http" | "https"), Some(host)) if !host.host().is_empty() && !host.as_str().contains('@') => {
                Ok(Self(uri))
            }
            _ => Err(malformed()),
        }
    }

    /// Resolves a relative or absolute URL against this one.
    pub fn join(&self, target: &str) -> Result<Self, Error> {
        if target.split_once("://").is_some_and(|(scheme, _)| !scheme.contains(['/', '?'])) {
            return Self::parse(target);
        }
        let scheme = if self.is_secure() { "https" } else { "http" };
        let host = self.host();
        if target.starts_with("//") {
            return Self::parse(&format!("{scheme}:{target}"));
        }
        match target.starts_with('/') {
            true => Self::parse(&format!("{scheme}://{host}{target}")),
            false => {
                let directory = self.0.path().rsplit_once('/').map_or("", |(directory, _)| directory);
                Self::parse(&format!("{scheme}://{host}{directory}/{target}"))
            }
        }
    }

    /// The whole URL.
    pub fn uri(&self) -> &Uri {
        &self.0
    }

    /// An [`Error::Connection`] that names this URL's host.
    pub fn connection_error(&self, source: impl Into<runtime::BoxError>) -> Error {
        Error::Connection { host: self.host().to_owned(), source: source.into() }
    }

    /// Whether this URL is on `host`, which may omit the default port.
    pub fn is_on(&self, host: &str) -> bool {
        let other = Self::new(self.0.scheme_str().unwrap_or_default(), host);
        other.is_ok_and(|other| other.name().eq_ignore_ascii_case(self.name()) && other.port() == self.port())
    }

    /// Whether both URLs have the same scheme, host and port.
    pub(super) fn has_origin_of(&self, other: &Self) -> bool {
        self.is_secure() == other.is_secure() && self.is_on(other.host())
    }

    /// Whether the scheme is HTTPS.
    pub fn is_secure(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }

    /// Returns the URL's authority: `host`, or `host:port` if the URL has a port.
    pub fn host(&self) -> &str {
        self.0.authority().map_or("", |authority| authority.as_str())
    }

    /// Returns the host name or IP address, without the port or IPv6 brackets.
    pub fn name(&self) -> &str {
        self.0.host().unwrap_or("").trim_start_matches('[').trim_end_matches(']')
    }

    /// The port, or the scheme's default.
    pub fn port(&self) -> u16 {
        self.0.port_u16().unwrap_or(if self.is_secure() { 443 } else { 80 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_urls_are_resolved() {
        let join = |base: &str, target: &str| {
            Url::parse(base).and_then(|base| base.join(target)).map(|url| url.host().to_owned())
        };
        assert_eq!(join("https://a:1/b/c", "/d").unwrap(), "a:1");
        assert_eq!(join("https://a/b/c", "//e/d").unwrap(), "e");
        assert_eq!(join("https://a/b/c", "http://f/").unwrap(), "f");
        assert_eq!(join("https://a/b/c", "d").unwrap(), "a");
        assert_eq!(join("https://a/", "/b?from=https://c").unwrap(), "a");
        assert!(matches!(join("https://a/", "https://a@b/"), Err(Error::Malformed(_))));
        assert!(matches!(join("https://a/", "ftp://b/"), Err(Error::Malformed(_))));
        assert!(matches!(Url::parse("a/b"), Err(Error::Malformed(_))));
    }
}
