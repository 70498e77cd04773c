//! A registry with a storage limit, and a client that calls it without a network.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use image_registry::api::{self, Body};
use image_registry::{Quota, Registry, Storage};
use oci::Digest;
use serde_json::{Value, json};

pub(crate) const MIB: usize = 1 << 20;

struct FixedLimit {
    registry: Registry,
    limit_bytes: u64,
}

#[async_trait]
impl Quota for FixedLimit {
    async fn storage(&self) -> image_registry::Result<Storage> {
        Ok(Storage::new(self.limit_bytes, self.registry.used_bytes()?))
    }
}

pub(crate) struct Fixture {
    pub(crate) registry: Registry,
    quota: Arc<FixedLimit>,
    directory: tempfile::TempDir,
}

/// A response with its whole body.
pub(crate) struct Reply(http::Response<Vec<u8>>);

impl Reply {
    /// The status and the error code, such as `201` or `404 BLOB_UNKNOWN`.
    pub(crate) fn outcome(&self) -> String {
        let code = self.json()["errors"][0]["code"].as_str().map(|code| format!(" {code}"));
        format!("{}{}", self.0.status().as_u16(), code.unwrap_or_default())
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.0.headers().get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub(crate) fn body(&self) -> &[u8] {
        self.0.body()
    }

    #[expect(clippy::disallowed_methods, reason = "a test's client")]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(self.body()).unwrap_or_default()
    }
}

impl Fixture {
    pub(crate) fn new(limit_mib: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let registry = Registry::of_account(directory.path(), "account");
        let quota = Arc::new(FixedLimit { registry: registry.clone(), limit_bytes: limit_mib << 20 });
        Self { registry, quota, directory }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("account/registry").join(name)
    }

    /// The numbers of blobs and of uploads on disk.
    pub(crate) fn file_counts(&self) -> [usize; 2] {
        ["blobs", "uploads"].map(|name| self.path(name).read_dir().map_or(0, Iterator::count))
    }

    /// `line` has the method and the URL.
    pub(crate) async fn stream(&self, line: &str, headers: &[(&str, &str)], body: Body) -> Reply {
        let (method, url) = line.split_once(' ').unwrap();
        let request = http::Request::builder().method(method).uri(url);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let (parts, body) = api::serve(self.registry.clone(), self.quota.clone(), parts, body).await.into_parts();
        let chunks: Vec<Bytes> = body.try_collect().await.unwrap();
        Reply(http::Response::from_parts(parts, chunks.concat()))
    }

    pub(crate) async fn send(&self, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        self.stream(line, headers, stream::iter([Ok(Bytes::copy_from_slice(body))]).boxed()).await
    }

    pub(crate) async fn call(&self, line: &str) -> Reply {
        self.send(line, &[], b"").await
    }

    /// Returns the URL of a new upload.
    pub(crate) async fn begin_upload(&self, repository: &str) -> String {
        self.call(&format!("POST /v2/{repository}/blobs/uploads/")).await.header("location").to_owned()
    }

    pub(crate) async fn push_blob(&self, repository: &str, content: &[u8]) {
        let line = format!("POST /v2/{repository}/blobs/uploads/?digest={}", Digest::of(content));
        assert_eq!(self.send(&line, &[], content).await.outcome(), "201");
    }

    /// Pushes an image that consists of one blob, and returns its digest.
    pub(crate) async fn push_image(&self, repository: &str, tag: &str, content: &[u8]) -> Digest {
        self.push_blob(repository, content).await;
        let line = format!("PUT /v2/{repository}/manifests/{tag}");
        assert_eq!(self.send(&line, &[], &manifest(content)).await.outcome(), "201");
        Digest::of(&manifest(content))
    }
}

pub(crate) fn manifest(blob: &[u8]) -> Vec<u8> {
    let config = json!({"digest": Digest::of(blob), "size": blob.len()});
    let media_type = "application/vnd.oci.image.manifest.v1+json";
    json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": []}).to_string().into()
}

/// A body whose connection breaks after `length` bytes.
pub(crate) fn broken_body(length: usize) -> Body {
    stream::iter([Ok(vec![0; length].into()), Err(io::ErrorKind::ConnectionReset.into())]).boxed()
}
