//! Downloads the bidder's own guest image, with the checks that apply to a requested one.

use super::{DOWNLOAD_TIMEOUT, ImageError, MIN_FREE_BYTES, Source};
use atproto::http::HttpClient;
use compute_api::vm_image::MANIFEST_FILE;
use runtime::BoxError;
use std::io::{self, ErrorKind};
use std::path::Path;
use tokio::fs;
use tokio::time::timeout;

/// A guest image on an HTTPS server, pinned by the digest of its manifest.
#[derive(Clone, Debug)]
pub struct RemoteImage(Source);

impl RemoteImage {
    /// Checks the URL of the image's directory and the hexadecimal digest, without the network.
    pub fn new(url: &str, sha256: &str) -> Result<Self, BoxError> {
        Source::parse(url, &sha256.to_ascii_lowercase()).map(Self).map_err(for_operator)
    }

    /// Returns the digest of the manifest.
    pub fn sha256(&self) -> &str {
        &self.0.sha256
    }

    /// Downloads the image, and replaces `directory` once all files are verified. The next call deletes the files of a
    /// cancelled one.
    pub async fn download(&self, http: &HttpClient, directory: &Path) -> Result<(), BoxError> {
        let partial = directory.with_extension("partial");
        remove_if_exists(&partial).await?;
        fs::create_dir(&partial).await?;
        let result = match timeout(DOWNLOAD_TIMEOUT, self.write_files(http, &partial)).await {
            Ok(result) => result.map_err(for_operator),
            Err(_) => Err(format!("it took more than {} minutes", DOWNLOAD_TIMEOUT.as_secs() / 60).into()),
        };
        if result.is_err() {
            remove_if_exists(&partial).await?;
            return result;
        }
        remove_if_exists(directory).await?;
        Ok(fs::rename(&partial, directory).await?)
    }

    async fn write_files(&self, http: &HttpClient, directory: &Path) -> Result<(), ImageError> {
        let listing = self.0.list(http).await?;
        let disk = rustix::fs::statvfs(directory).map_err(io::Error::from)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(MIN_FREE_BYTES) < listing.bytes() {
            return Err(ImageError::NoRoom(listing.bytes()));
        }
        self.0.download(http, &listing, directory).await?;
        // Each start verifies the image, so the loss of this write only repeats the download.
        Ok(fs::write(directory.join(MANIFEST_FILE), &listing.manifest).await?)
    }
}

async fn remove_if_exists(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Drops the words that address a requester.
fn for_operator(error: ImageError) -> BoxError {
    match error {
        ImageError::Refused(cause) => cause.into(),
        error => error.into(),
    }
}
