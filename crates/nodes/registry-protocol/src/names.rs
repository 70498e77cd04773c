//! Validated repository names, tags and digests.

use std::fmt;
use std::str::FromStr;

use oci::{Digest, Reference};
use serde::{Deserialize, Serialize};

use crate::{Error, ErrorKind, Result};

/// Clients allow 255 bytes for the name together with the registry's host.
const MAX_REPOSITORY_BYTES: usize = 200;
/// Completes a name to a reference, so that the registry accepts exactly the names that a Pod can use.
const PLACEHOLDER_HOST: &str = "registry.invalid";

/// The name of a repository without the registry's host, such as `shop/web`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Repository(String);

impl Repository {
    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Repository {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let reference = Reference::parse(&format!("{PLACEHOLDER_HOST}/{name}"), PLACEHOLDER_HOST);
        if name.len() <= MAX_REPOSITORY_BYTES && reference.is_ok_and(|reference| reference.repository == name) {
            return Ok(Self(name.to_owned()));
        }
        Err(ErrorKind::NameInvalid.with(format!(
            "invalid repository name; use up to {MAX_REPOSITORY_BYTES} lowercase letters and digits, separated by \
             `.`, `_`, `-` or `/`"
        )))
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Selects a manifest of a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// By tag.
    Tag(String),
    /// By digest.
    Digest(Digest),
}

impl Selector {
    /// The tag or digest.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Tag(tag) => tag,
            Self::Digest(digest) => digest.as_str(),
        }
    }

    /// Returns the error for a manifest that `repository` does not have.
    pub fn unknown_in(&self, repository: &Repository) -> Error {
        let separator = if matches!(self, Self::Tag(_)) { ':' } else { '@' };
        ErrorKind::ManifestUnknown.with(format!("this account has no image {repository}{separator}{}", self.as_str()))
    }
}

impl FromStr for Selector {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if text.contains(':') {
            return parse_digest(text).map(Self::Digest);
        }
        let reference = Reference::parse(&format!("{PLACEHOLDER_HOST}/name:{text}"), PLACEHOLDER_HOST);
        match reference.ok().and_then(|reference| reference.tag) {
            Some(tag) if tag == text => Ok(Self::Tag(tag)),
            _ => Err(ErrorKind::ManifestInvalid
                .with("invalid tag; use up to 128 letters, digits, `_`, `.` and `-`, and start with no `.` or `-`")),
        }
    }
}

/// Parses `REPOSITORY`, `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
pub fn parse_name(name: &str) -> Result<(Repository, Option<Selector>)> {
    if let Some((repository, digest)) = name.split_once('@') {
        return Ok((repository.parse()?, Some(Selector::Digest(parse_digest(digest)?))));
    }
    match name.split_once(':') {
        Some((repository, tag)) => Ok((repository.parse()?, Some(tag.parse()?))),
        None => Ok((name.parse()?, None)),
    }
}

/// Parses a digest such as `sha256:DIGITS`.
pub fn parse_digest(text: &str) -> Result<Digest> {
    Digest::try_from(text.to_owned()).map_err(|error| ErrorKind::DigestInvalid.with(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_split_and_validated() {
        let digest = Digest::of(b"");
        for (name, selector) in [
            ("shop/web".to_owned(), None),
            ("shop/web:V1.0".to_owned(), Some(Selector::Tag("V1.0".into()))),
            (format!("shop/web@{digest}"), Some(Selector::Digest(digest))),
        ] {
            assert_eq!(parse_name(&name).unwrap(), (Repository("shop/web".into()), selector));
        }
        for (name, kind) in [
            ("", ErrorKind::NameInvalid),
            ("Web", ErrorKind::NameInvalid),
            ("../web", ErrorKind::NameInvalid),
            ("a//b", ErrorKind::NameInvalid),
            ("<b>", ErrorKind::NameInvalid),
            (&"a".repeat(201), ErrorKind::NameInvalid),
            ("web:", ErrorKind::ManifestInvalid),
            ("web:-1", ErrorKind::ManifestInvalid),
            ("web:a/b", ErrorKind::ManifestInvalid),
            ("web@sha256:00", ErrorKind::DigestInvalid),
        ] {
            assert_eq!(parse_name(name).unwrap_err().kind(), kind, "{name}");
        }
    }
}
