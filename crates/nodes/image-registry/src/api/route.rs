//! Parses the paths and query strings of the distribution API.

use http::Uri;
use oci::Digest;
use registry_protocol::parse_digest;
use serde::Deserialize;

use crate::{ErrorKind, Repository, Result, Selector};

#[derive(Debug, PartialEq)]
pub(super) enum Route {
    /// `/v2/`, with which clients check their credential.
    Version,
    Catalog,
    Repository(Repository, Endpoint),
}

/// A path below a repository.
#[derive(Debug, PartialEq)]
pub(super) enum Endpoint {
    Tags,
    Manifest(Selector),
    Blob(Digest),
    Uploads,
    Upload(String),
}

impl Route {
    /// Matches from the end of the path, because a repository's name can contain slashes.
    pub(super) fn parse(path: &str) -> Result<Self> {
        let path = path.strip_prefix("/v2").unwrap_or(path);
        let segments: Vec<_> = path.split('/').skip(1).collect();
        let (name, endpoint) = match &segments[..] {
            [] | [""] => return Ok(Self::Version),
            ["_catalog"] => return Ok(Self::Catalog),
            [name @ .., "tags", "list"] => (name, Endpoint::Tags),
            [name @ .., "manifests", selector] => (name, Endpoint::Manifest(unescape(selector).parse()?)),
            [name @ .., "blobs", "uploads"] | [name @ .., "blobs", "uploads", ""] => (name, Endpoint::Uploads),
            [name @ .., "blobs", "uploads", id] => (name, Endpoint::Upload((*id).to_owned())),
            [name @ .., "blobs", digest] => (name, Endpoint::Blob(parse_digest(&unescape(digest))?)),
            _ => return Err(ErrorKind::PathUnknown.with("the registry has no such path")),
        };
        Ok(Self::Repository(name.join("/").parse()?, endpoint))
    }
}

/// Decodes the colon of a digest, the only valid character that a client might percent-encode.
fn unescape(segment: &str) -> String {
    segment.replace("%3A", ":").replace("%3a", ":")
}

/// The query parameters of all routes.
#[derive(Deserialize)]
pub(super) struct Query {
    /// The digest of an upload that this request completes.
    pub(super) digest: Option<String>,
    /// The digest of an existing blob to use instead of an upload.
    pub(super) mount: Option<String>,
    /// The maximum length of a list.
    #[serde(rename = "n")]
    pub(super) page_size: Option<usize>,
    /// The last entry of the previous page.
    pub(super) last: Option<String>,
}

impl Query {
    pub(super) fn parse(uri: &Uri) -> Result<Self> {
        serde_urlencoded::from_str(uri.query().unwrap_or_default())
            .map_err(|error| ErrorKind::Unsupported.with(format!("invalid query string: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_can_be_named_like_a_part_of_the_api() {
        let digest = Digest::of(b"");
        for (path, repository, endpoint) in [
            ("/v2/a/blobs/manifests/uploads", "a/blobs", Endpoint::Manifest(Selector::Tag("uploads".into()))),
            ("/v2/manifests/blobs/uploads/", "manifests", Endpoint::Uploads),
            ("/v2/blobs/uploads/tags/list", "blobs/uploads", Endpoint::Tags),
            (&format!("/v2/tags/blobs/sha256%3A{}", digest.hex()), "tags", Endpoint::Blob(digest.clone())),
        ] {
            assert_eq!(Route::parse(path).unwrap(), Route::Repository(repository.parse().unwrap(), endpoint));
        }
        for (path, kind) in [
            ("/v2/manifests/1", ErrorKind::NameInvalid),
            ("/v2/../a/manifests/1", ErrorKind::NameInvalid),
            ("/v2/a/blobs/..", ErrorKind::DigestInvalid),
            ("/v2/a/referrers/b", ErrorKind::PathUnknown),
        ] {
            assert_eq!(Route::parse(path).unwrap_err().kind(), kind, "{path}");
        }
    }
}
