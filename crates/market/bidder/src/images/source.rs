//! Reads a requested image from its server. The URL, the manifest and the files are all untrusted.
//!
//! The files are stored as they are served. The bidder neither decompresses nor mounts them.

use super::ImageError;
use atproto::Url;
use atproto::http::{Download, HttpClient, Request, append_path};
use compute_api::vm_image::{
    INITRAMFS_FILE, KERNEL_FILE, MANIFEST_FILE, MAX_MANIFEST_BYTES, Manifest, PinnedFile, ROOTFS_FILE,
};
use data_encoding::HEXLOWER;
use market_protocol::records::Vm;
use ring::digest::{Context, SHA256};
use std::path::Path;
use tokio::io::{AsyncWriteExt, BufWriter};

const MAX_URL_BYTES: usize = 2048;
/// QEMU holds the kernel and the initramfs in memory, in addition to the guest's.
const MAX_BOOT_BYTES: u64 = 128 << 20;
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// The location and the digest of a requested image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    /// The URL of the image's directory.
    directory: Url,
    /// The digest of the manifest. It is hexadecimal, and therefore safe as a file name.
    pub(super) sha256: String,
}

/// The files of an image, with the sizes that its server has announced.
pub(super) struct Listing {
    pub(super) manifest: Vec<u8>,
    files: Vec<(PinnedFile, u64)>,
}

impl Listing {
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }
}

impl Source {
    /// Returns the image that a request names, if any.
    pub(crate) fn of(vm: &Vm) -> Result<Option<Self>, ImageError> {
        let Some(image) = &vm.image else { return Ok(None) };
        Self::parse(image["url"].as_str().unwrap_or_default(), image["sha256"].as_str().unwrap_or_default()).map(Some)
    }

    pub(super) fn parse(url: &str, sha256: &str) -> Result<Self, ImageError> {
        if !is_digest(sha256) {
            return Err(refused("its sha256 must be 64 lower-case hexadecimal digits"));
        }
        let url = Some(url).filter(|text| text.len() <= MAX_URL_BYTES);
        let url = url.map(|text| text.strip_suffix("/image.json").unwrap_or(text));
        let is_plain = |url: &Url| matches!(url.scheme(), "https" | "http") && url.query().is_none();
        let directory = url.and_then(|text| text.parse().ok()).filter(is_plain);
        let directory = directory.ok_or_else(|| refused("its url must be an https URL without a query"))?;
        Ok(Self { directory, sha256: sha256.into() })
    }

    /// Verifies the manifest, and checks that the server has each file. Does not download them.
    pub(super) async fn list(&self, http: &HttpClient) -> Result<Listing, ImageError> {
        let request = self.request(MANIFEST_FILE).max_response_bytes(MAX_MANIFEST_BYTES);
        let response = http.send(request).await.map_err(refused)?;
        if !response.status.is_success() {
            return Err(refused(format!("its server answered {} for {MANIFEST_FILE}", response.status)));
        }
        let sha256 = HEXLOWER.encode(&atproto::sha256(&response.body));
        if sha256 != self.sha256 {
            return Err(refused(format!("{MANIFEST_FILE} has SHA-256 {sha256}, not the requested {}", self.sha256)));
        }
        let Manifest { kernel, initramfs, rootfs, .. } = Manifest::parse(&response.body).map_err(refused)?;
        let mut files = Vec::new();
        for (pinned, name) in [(kernel, KERNEL_FILE), (initramfs, INITRAMFS_FILE), (rootfs, ROOTFS_FILE)] {
            // Fixed names keep the manifest's text out of the host's paths.
            if pinned.file != name {
                return Err(refused(format!("{MANIFEST_FILE} must name the file {name}")));
            }
            let bytes = self.open(http, name).await?.content_length().filter(|bytes| *bytes > 0);
            files.push((pinned, bytes.ok_or_else(|| refused(format!("{name} is empty or has no Content-Length")))?));
        }
        if files[0].1.saturating_add(files[1].1) > MAX_BOOT_BYTES {
            return Err(refused(format!("its kernel and initramfs exceed {} MiB", MAX_BOOT_BYTES >> 20)));
        }
        Ok(Listing { manifest: response.body.to_vec(), files })
    }

    /// Downloads the files into `dir`, verifies them and fsyncs them. Writes no more than the listed sizes.
    pub(super) async fn download(&self, http: &HttpClient, listing: &Listing, dir: &Path) -> Result<(), ImageError> {
        for (PinnedFile { file: name, sha256: expected, .. }, bytes) in &listing.files {
            let mut body = self.open(http, name).await?;
            let mut file = BufWriter::with_capacity(WRITE_BUFFER_BYTES, tokio::fs::File::create(dir.join(name)).await?);
            let (mut digest, mut remaining) = (Context::new(&SHA256), *bytes);
            while let Some(chunk) = body.chunk().await.map_err(refused)? {
                let too_large = || refused(format!("{name} is larger than the {bytes} bytes that were announced"));
                remaining = remaining.checked_sub(chunk.len() as u64).ok_or_else(too_large)?;
                digest.update(&chunk);
                file.write_all(&chunk).await?;
            }
            if HEXLOWER.encode(digest.finish().as_ref()) != *expected || remaining > 0 {
                return Err(refused(format!("{name} does not match its SHA-256 in {MANIFEST_FILE}")));
            }
            file.flush().await?;
            file.get_ref().sync_all().await?;
        }
        Ok(())
    }

    async fn open(&self, http: &HttpClient, name: &str) -> Result<Download, ImageError> {
        let response = http.open(self.request(name)).await.map_err(refused)?;
        if !response.status().is_success() {
            return Err(refused(format!("its server answered {} for {name}", response.status())));
        }
        Ok(response)
    }

    fn request(&self, name: &str) -> Request {
        Request::get(append_path(&self.directory, &format!("/{name}"))).follow_redirects()
    }
}

pub(super) fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The cause can quote the manifest, so its length is limited.
pub(super) fn refused(cause: impl ToString) -> ImageError {
    ImageError::Refused(format!("{:.400}", cause.to_string()))
}
