//! Pushes an image archive to the account's registry, with the login's session. The layers are sent as the archive has
//! them, so a layer that the registry has is skipped without being read.

use super::{upload_host, without_host};
use crate::commands::transfer::read_json;
use crate::output::Progress;
use crate::remote::{self, Login, printable};
use anyhow::{Context, Result, bail, ensure};
use atproto::http::append_path;
use futures_util::TryStreamExt;
use http::{Method, StatusCode, header};
use node_api::Architecture;
use oci::archive::{Archive, ArchivedImage};
use oci::compression::Compression;
use oci::{Digest, DigestReader, ImageOptions};
use registry_protocol::{Repository, Selector, parse_name};
use reqwest::{RequestBuilder, Response};
use serde::Serialize;
use serde_json::json;
use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIGURATION_MEDIA_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Without a buffer, an upload has chunks of 8 KiB, and each of them wakes several threads.
const READ_BUFFER_BYTES: usize = 1 << 20;

/// A file of the archive. It serializes as an OCI descriptor.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Blob {
    media_type: &'static str,
    digest: Digest,
    size: u64,
    #[serde(skip)]
    path: PathBuf,
}

/// The only image of an archive.
struct LocalImage {
    archive: Archive,
    configuration: Blob,
    layers: Vec<Blob>,
}

/// The tag of an image whose name has none.
#[derive(Clone, Copy)]
pub(crate) enum DefaultTag {
    Latest,
    /// A tag that follows from the digest. It moves no other tag, and no later push leaves the image untagged.
    OfDeployment,
}

impl DefaultTag {
    fn for_manifest(self, digest: &Digest) -> String {
        match self {
            Self::Latest => "latest".to_owned(),
            Self::OfDeployment => registry_protocol::deployment_tag(digest),
        }
    }
}

/// Pushes the only image of an OCI layout or `docker save` archive as `REPOSITORY[:TAG]`. Returns the name for
/// workloads, with the digest. With an `architecture`, an image that was built for another one is refused.
pub(crate) async fn push_archive(
    login: &Login,
    archive: File,
    name: &str,
    default_tag: DefaultTag,
    architecture: Option<Architecture>,
    progress: &mut Progress,
) -> Result<String> {
    let (repository, selector) = parse_name(without_host(name, login))?;
    let tag = match selector {
        None => None,
        Some(Selector::Tag(tag)) => Some(tag),
        Some(_) => bail!("an image is pushed to a tag, not to a digest; pass REPOSITORY:TAG"),
    };
    progress.update("reading the archive");
    let image = runtime::spawn_blocking(move || read_image(archive, architecture)).await??;
    let client = RegistryClient { http: remote::http_client(login)?, login, repository: &repository };
    for (index, layer) in image.layers.iter().enumerate() {
        let step = format!("pushing layer {} of {}", index + 1, image.layers.len());
        client.push_blob(&image.archive, layer, &step, progress).await?;
    }
    client.push_blob(&image.archive, &image.configuration, "pushing the configuration", progress).await?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_MEDIA_TYPE,
        "config": image.configuration,
        "layers": image.layers,
    });
    let manifest = manifest.to_string();
    let digest = Digest::of(manifest.as_bytes());
    let tag = tag.unwrap_or_else(|| default_tag.for_manifest(&digest));
    let request = client.request(Method::PUT, &format!("manifests/{tag}"));
    client.send(request.header(header::CONTENT_TYPE, MANIFEST_MEDIA_TYPE).body(manifest)).await?;
    Ok(format!("{}/{repository}@{digest}", upload_host(login)))
}

/// Lists the images of an archive. Of a multi-platform image, the client prefers the default architecture of nodes to
/// that of its own host, which may be an Arm laptop.
pub(crate) fn select_images(
    archive: &Archive,
    selected: Option<Architecture>,
    options: &ImageOptions,
) -> Result<Vec<ArchivedImage>> {
    if selected.is_none()
        && crate::program::is_client()
        && let Ok(images) = archive.images(Architecture::default(), options)
    {
        return Ok(images);
    }
    Ok(archive.images(selected.unwrap_or(Architecture::NATIVE), options)?)
}

/// Describes the blobs of an archive. Blocks.
fn read_image(mut file: File, architecture: Option<Architecture>) -> Result<LocalImage> {
    if file.metadata()?.is_file() {
        file.rewind()?;
    }
    let options = ImageOptions::default();
    let archive = Archive::open_any(file, &options, tempfile::tempfile)?;
    let images = select_images(&archive, architecture, &options)?;
    let [image] = &images[..] else { bail!("the archive contains {} images; save exactly one", images.len()) };
    if let (Some(expected), Some(actual)) = (architecture, archive.architecture(image)?) {
        ensure!(actual == expected, "the archive's image is built for {actual}, but --architecture is {expected}");
    }
    let mut layers = Vec::new();
    for ((path, known_digest), diff_id) in image.layers.iter().zip(&image.document.rootfs.diff_ids) {
        let mut content = BufReader::new(archive.content(path)?);
        let compression = Compression::detect(&mut content)?;
        let digest = match (known_digest, compression) {
            (Some(digest), _) => digest.clone(),
            (None, Compression::None) => diff_id.clone(),
            (None, _) => DigestReader::new(content, u64::MAX).finish()?.0,
        };
        let media_type = match compression {
            Compression::None => "application/vnd.oci.image.layer.v1.tar",
            Compression::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
            Compression::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
        };
        layers.push(Blob { media_type, digest, size: archive.size(path)?, path: path.clone() });
    }
    let path = archive.configuration_path(image)?;
    let configuration =
        Blob { media_type: CONFIGURATION_MEDIA_TYPE, digest: image.id.clone(), size: archive.size(&path)?, path };
    Ok(LocalImage { archive, configuration, layers })
}

struct RegistryClient<'a> {
    http: reqwest::Client,
    login: &'a Login,
    repository: &'a Repository,
}

impl RegistryClient<'_> {
    /// Uploads a blob unless the registry has it.
    async fn push_blob(&self, archive: &Archive, blob: &Blob, step: &str, progress: &mut Progress) -> Result<()> {
        let existing = remote::send(self.request(Method::HEAD, &format!("blobs/{}", blob.digest))).await;
        match existing.context("the connection to the gateway failed")?.status() {
            StatusCode::OK => return Ok(()),
            StatusCode::NOT_FOUND => {}
            // The response to HEAD has no message.
            _ => return self.send(self.request(Method::GET, &format!("blobs/{}", blob.digest))).await.map(drop),
        }
        let mut content = BufReader::with_capacity(READ_BUFFER_BYTES, archive.content(&blob.path)?);
        let chunks =
            archive_format::stream::produce(move |mut output| Ok(io::copy(&mut content, &mut output).map(drop)?));
        let sent_bytes = Arc::new(AtomicU64::new(0));
        let counter = sent_bytes.clone();
        let chunks = chunks.inspect_ok(move |chunk| {
            counter.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        });
        let mut url = self.url("blobs/uploads/");
        url.query_pairs_mut().append_pair("digest", blob.digest.as_str());
        let request = self.login.authorize(self.http.post(url)).header(header::CONTENT_LENGTH, blob.size);
        let mut upload = std::pin::pin!(async { self.check(remote::send_stream(request, chunks).await).await });
        loop {
            let detail = format!("{} of {} MiB", sent_bytes.load(Ordering::Relaxed) >> 20, blob.size >> 20);
            progress.update_with_detail(step, &detail);
            if let Ok(response) = tokio::time::timeout(PROGRESS_INTERVAL, &mut upload).await {
                return response.map(drop);
            }
        }
    }

    fn url(&self, path: &str) -> atproto::Url {
        append_path(self.login.gateway.as_url(), &format!("/v2/{}/{path}", self.repository))
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.login.authorize(self.http.request(method, self.url(path)))
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response> {
        self.check(remote::send(request).await).await
    }

    /// Converts an error response to its message.
    async fn check(&self, sent: Result<Response>) -> Result<Response> {
        let response = sent.context("the connection to the gateway failed")?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        ensure!(status != StatusCode::UNAUTHORIZED, self.login.unauthorized_message());
        let body = read_json(response).await.unwrap_or_default();
        match body["errors"][0]["message"].as_str() {
            Some(message) => bail!("{}", printable(message)),
            None => bail!("the gateway responded with {status}"),
        }
    }
}
