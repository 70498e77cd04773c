//! Downloads a layer into a file and resumes interrupted transfers.

use std::fs::File;
use std::io::Seek;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use http::{Method, StatusCode};

use super::{Layer, Remote, Response};
use crate::{DigestReader, Error, IoContext, blocking};

const WRITE_BYTES: usize = 1 << 20;
/// A transfer that advanced this far before it failed does not use up a retry.
const PROGRESS_BYTES: u64 = 1 << 20;
const STORING: &str = "store a layer";

/// The destination of a download.
pub trait BlobFile: Send + Sync {
    /// The file, open for reading and writing.
    fn file(&self) -> &File;

    /// Reserves space for `_bytes` more bytes. May block.
    fn reserve(&self, _bytes: u64) -> Result<(), Error> {
        Ok(())
    }
}

impl BlobFile for File {
    fn file(&self) -> &File {
        self
    }
}

impl Remote<'_> {
    /// Completes `target`, which may hold any prefix of the layer, and rewinds it.
    ///
    /// On success the content is verified and the registry has granted access to the layer, even if nothing had to be
    /// transferred. Corrupt content is discarded; a complete and valid file is never modified.
    pub async fn download(&mut self, layer: &Layer, target: Arc<dyn BlobFile>) -> Result<(), Error> {
        let length = || target.file().metadata().map(|file| file.len()).context(STORING);
        let mut attempt = 0;
        loop {
            if length()? >= layer.size.max(1) && verify(layer, &target).await.is_ok() {
                return self.check_access(layer).await;
            }
            let (path, offset) = (format!("blobs/{}", layer.digest), length()?);
            let response = match self.session.request(Method::GET, &path, offset).await {
                Err(Error::Status { status: 416, .. }) => self.session.request(Method::GET, &path, 0).await,
                response => response,
            };
            let remote = &*self;
            let transfer = async {
                remote.receive(response?, offset, layer, &target).await?;
                verify(layer, &target).await
            };
            let error = match transfer.await {
                Err(error @ (Error::Connection { .. } | Error::Digest { .. })) => error,
                result => return result,
            };
            self.session.back_off(error, attempt, None).await?;
            attempt += u32::from(length()? < offset + PROGRESS_BYTES);
        }
    }

    async fn receive(
        &self,
        mut response: Response,
        offset: u64,
        layer: &Layer,
        target: &Arc<dyn BlobFile>,
    ) -> Result<(), Error> {
        let mut offset = if response.status() == StatusCode::PARTIAL_CONTENT { offset } else { 0 };
        target.file().set_len(offset).context(STORING)?;
        let limit = if layer.size == 0 { self.session.client.options.max_layer_bytes } else { layer.size };
        let mut buffer = Vec::new();
        loop {
            let end = match self.session.next_chunk(&mut response).await {
                Ok(Some(chunk)) => {
                    buffer.extend_from_slice(&chunk);
                    // Verification rejects a body that is cut off here.
                    (offset + buffer.len() as u64 > limit).then_some(Ok(()))
                }
                end => Some(end.map(drop)),
            };
            if end.is_some() || buffer.len() >= WRITE_BYTES {
                let (target, data) = (target.clone(), std::mem::take(&mut buffer));
                offset += blocking(move || {
                    target.reserve(data.len() as u64)?;
                    target.file().write_all_at(&data, offset).context(STORING)?;
                    Ok(data.len() as u64)
                })
                .await?;
            }
            if let Some(end) = end {
                return end;
            }
        }
    }
}

/// Checks the digest of the file, and truncates the file if it is wrong.
async fn verify(layer: &Layer, target: &Arc<dyn BlobFile>) -> Result<(), Error> {
    let (expected, target) = (layer.digest.clone(), target.clone());
    blocking(move || {
        let mut file = target.file();
        let (found, _) = DigestReader::new(file, u64::MAX).finish().context(STORING)?;
        file.rewind().context(STORING)?;
        if found != expected {
            file.set_len(0).context(STORING)?;
        }
        expected.check(found)
    })
    .await
}
