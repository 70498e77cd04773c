//! Downloads a layer into a file and resumes interrupted transfers.

use std::fs::File;
use std::io::Seek;
use std::sync::Arc;

use http::{Method, StatusCode};

use super::retries::Retries;
use super::session::Session;
use super::{Layer, Response};
use crate::{DigestReader, Error, IoContext, blocking};

const WRITE_BUFFER_BYTES: usize = 1 << 20;
/// A transfer that advanced this far before it failed does not use up a retry.
const MIN_PROGRESS_BYTES: u64 = 1 << 20;
const STORE_CONTEXT: &str = "store a layer";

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

impl Session<'_> {
    pub(super) async fn check_access(&mut self, layer: &Layer) -> Result<(), Error> {
        let path = format!("blobs/{}", layer.digest);
        let last_byte = layer.size.saturating_sub(1);
        let mut retries = Retries::new(self.client);
        while let Err(error) = self.request(Method::HEAD, &path, last_byte).await.map(drop) {
            retries.reconnect(error).await?;
        }
        Ok(())
    }

    pub(super) async fn download(&mut self, layer: &Layer, target: Arc<dyn BlobFile>) -> Result<(), Error> {
        let downloaded_bytes = || target.file().metadata().map(|file| file.len()).context(STORE_CONTEXT);
        let mut retries = Retries::new(self.client);
        loop {
            if downloaded_bytes()? >= layer.size.max(1) && verify_or_truncate(layer, &target).await.is_ok() {
                return self.check_access(layer).await;
            }
            let (path, offset) = (format!("blobs/{}", layer.digest), downloaded_bytes()?);
            let response = match self.get(&path, offset).await {
                // The registry cannot serve this range, so start over.
                Err(error) if matches!(error.without_reason(), Error::Status { status: 416, .. }) => {
                    self.get(&path, 0).await
                }
                response => response,
            };
            let session = &*self;
            let transfer = async {
                session.receive(response?, offset, layer, &target).await?;
                verify_or_truncate(layer, &target).await
            };
            let error = match transfer.await {
                Err(error @ (Error::Connection { .. } | Error::Digest { .. })) => error,
                result => return result,
            };
            retries.back_off(error).await?;
            if downloaded_bytes()? >= offset + MIN_PROGRESS_BYTES {
                retries.count -= 1;
            }
        }
    }

    /// Writes a response body to `target`: from `offset` for a partial response, and otherwise from the start.
    async fn receive(
        &self,
        mut response: Response,
        offset: u64,
        layer: &Layer,
        target: &Arc<dyn BlobFile>,
    ) -> Result<(), Error> {
        let mut offset = if response.status() == StatusCode::PARTIAL_CONTENT { offset } else { 0 };
        target.file().set_len(offset).context(STORE_CONTEXT)?;
        let max_bytes = if layer.size == 0 { self.client.options.max_layer_bytes } else { layer.size };
        let mut buffer = Vec::new();
        loop {
            // `None` continues the transfer. `Some` ends it with that result, after the buffer has been written.
            let outcome = match self.next_chunk(&mut response).await {
                Ok(Some(chunk)) => {
                    buffer.extend_from_slice(&chunk);
                    // Stop reading an oversized body. The caller's digest check then rejects it.
                    (offset + buffer.len() as u64 > max_bytes).then_some(Ok(()))
                }
                outcome => Some(outcome.map(drop)),
            };
            if outcome.is_some() || buffer.len() >= WRITE_BUFFER_BYTES {
                let (target, data) = (target.clone(), std::mem::take(&mut buffer));
                offset += blocking(move || {
                    target.reserve(data.len() as u64)?;
                    crate::positioned::write_all_at(target.file(), &data, offset).context(STORE_CONTEXT)?;
                    Ok(data.len() as u64)
                })
                .await?;
            }
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }
}

/// Checks the digest of the file, and truncates the file if it is wrong.
async fn verify_or_truncate(layer: &Layer, target: &Arc<dyn BlobFile>) -> Result<(), Error> {
    let (expected, target) = (layer.digest.clone(), target.clone());
    blocking(move || {
        let mut file = target.file();
        let (found, _) = DigestReader::new(file, u64::MAX).finish().context(STORE_CONTEXT)?;
        file.rewind().context(STORE_CONTEXT)?;
        if found != expected {
            file.set_len(0).context(STORE_CONTEXT)?;
        }
        expected.check(found)
    })
    .await
}
