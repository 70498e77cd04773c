//! Image references: `[registry/]repository[:tag][@digest]`.

use std::fmt;

use crate::digest::Digest;
use crate::error::Error;
use crate::options::DEFAULT_REGISTRY;

/// A fully qualified image reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The registry, as `host` or `host:port`.
    pub registry: String,
    /// The repository, such as `library/busybox`.
    pub repository: String,
    /// The tag. It defaults to `latest` if the reference has neither a tag nor a digest.
    pub tag: Option<String>,
    /// The manifest digest, which takes precedence over the tag.
    pub digest: Option<Digest>,
}

const MAX_NAME_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 128;

impl Reference {
    /// Parses a reference and applies the default registry and tag.
    pub fn parse(text: &str, default_registry: &str) -> Result<Self, Error> {
        let invalid = || Error::Reference(text.chars().take(MAX_NAME_BYTES).collect());
        let (name, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(Digest::try_from(digest.to_owned()).map_err(|_| invalid())?)),
            None => (text, None),
        };
        let (name, tag) = match name.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(tag.to_owned())),
            _ => (name, None),
        };
        let (registry, repository) = match name.split_once('/') {
            Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => (first, rest.to_owned()),
            _ => (default_registry, name.to_owned()),
        };
        let registry = if registry == "index.docker.io" { DEFAULT_REGISTRY } else { registry };
        // Official images on the default registry are under `library/`.
        let repository = match registry == DEFAULT_REGISTRY && !repository.contains('/') {
            true => format!("library/{repository}"),
            false => repository,
        };
        let tag = if tag.is_none() && digest.is_none() { Some("latest".to_owned()) } else { tag };
        let valid = name.len() <= MAX_NAME_BYTES
            && is_valid_host(registry)
            && repository.split('/').all(is_valid_component)
            && tag.as_deref().is_none_or(is_valid_tag);
        if valid { Ok(Self { registry: registry.to_owned(), repository, tag, digest }) } else { Err(invalid()) }
    }

    /// Returns the digest or tag to request from the registry.
    pub fn selector(&self) -> &str {
        match (&self.digest, &self.tag) {
            (Some(digest), _) => digest.as_str(),
            (None, Some(tag)) => tag,
            (None, None) => "latest",
        }
    }

    /// Whether `text` is a registry's `host` or `host:port`.
    pub fn is_registry(text: &str) -> bool {
        is_valid_host(text)
    }

    /// Whether `text` has the form `HOST[:PORT][/PATH]`, with a path that can be the prefix of a repository.
    pub fn is_mirror(text: &str) -> bool {
        let mut parts = text.split('/');
        parts.next().is_some_and(is_valid_host) && parts.all(is_valid_component)
    }

    /// Returns `registry/repository`, without the tag or digest.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }
}

/// Formats the canonical name, which omits the tag if there is a digest.
impl fmt::Display for Reference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.digest.is_some() { '@' } else { ':' };
        write!(formatter, "{}/{}{separator}{}", self.registry, self.repository, self.selector())
    }
}

fn is_valid_host(host: &str) -> bool {
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, Some(port)),
        _ => (host, None),
    };
    let is_label_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_label_byte);
    let name_is_valid = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => name.split('.').all(is_label),
    };
    name_is_valid && port.is_none_or(|port| port.parse::<u16>().is_ok())
}

fn is_valid_component(component: &str) -> bool {
    let is_lowercase_or_digit =
        |byte: Option<&u8>| byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    let bytes = component.as_bytes();
    is_lowercase_or_digit(bytes.first())
        && is_lowercase_or_digit(bytes.last())
        && bytes.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-'))
        && !component.contains("..")
}

fn is_valid_tag(tag: &str) -> bool {
    let is_word_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    tag.len() <= MAX_TAG_BYTES
        && tag.bytes().next().is_some_and(is_word_byte)
        && tag.bytes().all(|byte| is_word_byte(byte) || matches!(byte, b'.' | b'-'))
}
