//! The requests that upload blobs and manifests, within the account's storage limit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderName, StatusCode, header};
use oci::{Digest, ImageOptions};
use registry_protocol::parse_digest;

use super::route::Query;
use super::{Body, DIGEST_HEADER, Response, empty_response, header_text};
use crate::blocking::blocking;
use crate::manifest::{MAX_MANIFEST_BYTES, Manifest};
use crate::registry::Upload;
use crate::{ErrorKind, Quota, Registry, Repository, Result, Selector};

const WRITE_BUFFER_BYTES: usize = 1 << 20;
/// An upload checks the free space again after this many bytes, because other uploads and volumes also use it.
const MAX_RESERVATION_BYTES: u64 = 16 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// One request of a push.
pub(super) struct Push<'a> {
    pub(super) registry: &'a Registry,
    pub(super) repository: &'a Repository,
    pub(super) quota: &'a dyn Quota,
    pub(super) headers: &'a HeaderMap,
}

impl Push<'_> {
    /// Mounts an existing blob, stores a whole blob, or starts an upload.
    pub(super) async fn begin_upload(&self, query: &Query, body: &mut Body) -> Result<Response> {
        // The parameter `from` is ignored, because all repositories of an account share their blobs.
        if let Some(digest) = query.mount.as_deref().map(parse_digest).transpose()? {
            let created = self.created("blobs", &digest);
            if self.with_index(move |registry, repository| registry.mount_blob(repository, &digest)).await? {
                return Ok(created);
            }
        }
        let digest = query.digest.as_deref().map(parse_digest).transpose()?;
        self.quota.storage().await?.check(1)?;
        let upload = Arc::new(self.with_registry(|registry, repository| registry.begin_upload(repository)).await?);
        match digest {
            Some(digest) => self.complete(upload, digest, body).await,
            None => self.accepted(upload).await,
        }
    }

    pub(super) async fn append_to_upload(&self, id: String, body: &mut Body) -> Result<Response> {
        let upload = self.resume(id).await?;
        self.append(&upload, body).await?;
        self.accepted(upload).await
    }

    pub(super) async fn finish_upload(&self, id: String, query: &Query, body: &mut Body) -> Result<Response> {
        let missing = || ErrorKind::DigestInvalid.with("the last request of an upload needs the parameter `digest`");
        let digest = parse_digest(query.digest.as_deref().ok_or_else(missing)?)?;
        self.complete(self.resume(id).await?, digest, body).await
    }

    pub(super) async fn cancel_upload(&self, id: String) -> Result<Response> {
        self.with_registry(move |registry, repository| Ok(registry.resume_upload(repository, &id)?.discard()?)).await?;
        Ok(empty_response(StatusCode::NO_CONTENT, []))
    }

    pub(super) async fn put_manifest(&self, selector: Selector, body: &mut Body) -> Result<Response> {
        let mut content = Vec::new();
        while let Some(chunk) = next_chunk(body).await? {
            if content.len() + chunk.len() > MAX_MANIFEST_BYTES {
                let message = format!("invalid manifest: it is larger than {} MiB", MAX_MANIFEST_BYTES >> 20);
                return Err(ErrorKind::ManifestInvalid.with(message));
            }
            content.extend_from_slice(&chunk);
        }
        let content_type = header_text(self.headers, header::CONTENT_TYPE).and_then(|text| text.split(';').next());
        let manifest = Manifest::parse(&content, content_type.unwrap_or_default().trim())?;
        let digest = manifest.digest.clone();
        if matches!(&selector, Selector::Digest(expected) if *expected != digest) {
            let message = format!("the manifest has the digest {digest}, not {}", selector.as_str());
            return Err(ErrorKind::DigestInvalid.with(message));
        }
        self.check_quota_for(&digest, manifest.size).await?;
        self.with_index(move |registry, repository| registry.put_manifest(repository, &selector, &manifest, &content))
            .await?;
        Ok(self.created("manifests", &digest))
    }

    /// Appends the last chunk, and turns the upload into a blob. The upload is discarded if it is not that blob.
    async fn complete(&self, upload: Arc<Upload>, digest: Digest, body: &mut Body) -> Result<Response> {
        self.append(&upload, body).await?;
        let created = self.created("blobs", &digest);
        let result = self.commit(upload.clone(), digest).await;
        with_upload(&upload, |upload| Ok(upload.discard()?)).await?;
        result.map(|()| created)
    }

    async fn commit(&self, upload: Arc<Upload>, digest: Digest) -> Result<()> {
        // Concurrent uploads can each have reserved the same free space. The usage already includes this upload.
        self.check_quota_for(&digest, 0).await?;
        let expected = digest.clone();
        with_upload(&upload, move |upload| upload.verify(&expected)).await?;
        self.with_index(move |registry, repository| registry.finish_upload(repository, &upload, &digest)).await
    }

    /// Appends the body to an upload. After a failure, the upload has its previous length or is discarded.
    async fn append(&self, upload: &Arc<Upload>, body: &mut Body) -> Result<()> {
        let start = with_upload(upload, |upload| Ok(upload.length()?)).await?;
        if let Some(range) = header_text(self.headers, header::CONTENT_RANGE) {
            let first = range.trim_start_matches("bytes ").split('-').next().and_then(|first| first.parse().ok());
            if first != Some(start) {
                return Err(ErrorKind::RangeInvalid.with(format!("the next chunk must start at byte {start}")));
            }
        }
        let result = self.write_body(upload, start, body).await;
        match &result {
            Ok(()) => {}
            Err(error) if error.is_out_of_space() => with_upload(upload, |upload| Ok(upload.discard()?)).await?,
            // Most clients start a new upload, so the incomplete chunk would only use up the account's storage.
            Err(_) => with_upload(upload, move |upload| Ok(upload.truncate(start)?)).await?,
        }
        result
    }

    async fn write_body(&self, upload: &Arc<Upload>, mut offset: u64, body: &mut Body) -> Result<()> {
        let declared_bytes = header_text(self.headers, header::CONTENT_LENGTH).and_then(|text| text.parse().ok());
        let mut reserved_bytes = match declared_bytes {
            None | Some(0) => 0,
            Some(bytes) => self.reserve(offset, bytes).await?.min(MAX_RESERVATION_BYTES),
        };
        while let Some(buffer) = fill_buffer(body).await? {
            let length = buffer.len() as u64;
            if reserved_bytes < length {
                reserved_bytes = self.reserve(offset, length).await?.min(MAX_RESERVATION_BYTES).max(length);
            }
            with_upload(upload, move |upload| Ok(upload.write_at(&buffer, offset)?)).await?;
            reserved_bytes -= length;
            offset += length;
        }
        Ok(())
    }

    /// Fails unless a blob of `length` bytes can grow by `bytes`. Returns the number of bytes by which it can grow.
    async fn reserve(&self, length: u64, bytes: u64) -> Result<u64> {
        let max_blob_bytes = ImageOptions::default().max_layer_bytes;
        let free_bytes = self.quota.storage().await?.check(bytes)?;
        if length.saturating_add(bytes) > max_blob_bytes {
            let message = format!("a layer can have at most {} GiB; split it into several", max_blob_bytes >> 30);
            return Err(ErrorKind::LimitExceeded.with(message));
        }
        self.with_registry(move |registry, _| registry.check_disk(bytes)).await?;
        Ok(free_bytes.min(max_blob_bytes - length))
    }

    /// Fails unless the account already has the blob or has space for `bytes` more.
    async fn check_quota_for(&self, digest: &Digest, bytes: u64) -> Result<()> {
        let digest = digest.clone();
        if !self.with_registry(move |registry, _| Ok(registry.has_blob(&digest)?)).await? {
            self.quota.storage().await?.check(bytes)?;
        }
        Ok(())
    }

    async fn resume(&self, id: String) -> Result<Arc<Upload>> {
        self.with_registry(move |registry, repository| registry.resume_upload(repository, &id).map(Arc::new)).await
    }

    async fn accepted(&self, upload: Arc<Upload>) -> Result<Response> {
        self.with_registry(move |_, repository| upload_response(StatusCode::ACCEPTED, repository, &upload)).await
    }

    /// `collection` is `blobs` or `manifests`.
    fn created(&self, collection: &str, digest: &Digest) -> Response {
        let location = format!("/v2/{}/{collection}/{digest}", self.repository);
        empty_response(StatusCode::CREATED, [(header::LOCATION, location), (DIGEST_HEADER, digest.to_string())])
    }

    async fn with_index<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Registry, &Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let repository = self.repository.clone();
        self.registry.with_index(move |registry| work(registry, &repository)).await
    }

    /// Runs blocking work that does not use the index.
    async fn with_registry<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Registry, &Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (registry, repository) = (self.registry.clone(), self.repository.clone());
        blocking(move || work(&registry, &repository)).await
    }
}

/// Describes an unfinished upload. Blocks.
pub(super) fn upload_response(status: StatusCode, repository: &Repository, upload: &Upload) -> Result<Response> {
    let headers = [
        (header::LOCATION, format!("/v2/{repository}/blobs/uploads/{}", upload.id)),
        (header::RANGE, format!("0-{}", upload.length()?.saturating_sub(1))),
        (HeaderName::from_static("docker-upload-uuid"), upload.id.clone()),
    ];
    Ok(empty_response(status, headers))
}

async fn with_upload<T: Send + 'static>(
    upload: &Arc<Upload>,
    work: impl FnOnce(&Upload) -> Result<T> + Send + 'static,
) -> Result<T> {
    let upload = upload.clone();
    blocking(move || work(&upload)).await
}

/// Reads about [`WRITE_BUFFER_BYTES`]. Returns `None` at the end of the body.
async fn fill_buffer(body: &mut Body) -> Result<Option<Vec<u8>>> {
    let mut buffer = Vec::new();
    while buffer.len() < WRITE_BUFFER_BYTES
        && let Some(chunk) = next_chunk(body).await?
    {
        buffer.extend_from_slice(&chunk);
    }
    Ok(if buffer.is_empty() { None } else { Some(buffer) })
}

async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>> {
    match tokio::time::timeout(READ_TIMEOUT, body.next()).await {
        Ok(chunk) => chunk
            .transpose()
            .map_err(|error| ErrorKind::UploadInvalid.with(format!("the upload was interrupted: {error}"))),
        Err(_) => Err(ErrorKind::UploadInvalid.with(format!("no data arrived for {READ_TIMEOUT:?}; push again"))),
    }
}
