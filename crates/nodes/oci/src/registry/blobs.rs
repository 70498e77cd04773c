//! Requests each manifest and blob from the host that has resolved the image, and then from the later mirrors and the registry.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::session::Session;
use super::{BlobFile, Layer, Remote};
use crate::model::ManifestOrIndex;
use crate::{Digest, Document, Error};

impl<'a> Remote<'a> {
    /// Downloads the part of the layer that `target` does not have yet, then rewinds `target`.
    ///
    /// On success the content is verified and the registry has granted access to the layer, even if nothing had to be
    /// transferred. Corrupt content is discarded; a complete and valid file is never modified.
    pub async fn download(&mut self, layer: &Layer, target: Arc<dyn BlobFile>) -> Result<(), Error> {
        self.try_each_source(layer, |session, layer| Box::pin(session.download(layer, target.clone()))).await
    }

    /// Checks that the registry serves this layer from this repository. A manifest does not prove that, because it can
    /// list any digest.
    pub async fn check_access(&mut self, layer: &Layer) -> Result<(), Error> {
        self.try_each_source(layer, |session, layer| Box::pin(session.check_access(layer))).await
    }

    pub(super) async fn fetch_manifest(&mut self, digest: &Digest) -> Result<ManifestOrIndex, Error> {
        self.try_each_source(digest, |session, digest| Box::pin(session.fetch_verified_json("manifests", digest))).await
    }

    pub(super) async fn fetch_configuration(&mut self, id: &Digest) -> Result<Document, Error> {
        self.try_each_source(id, |session, id| Box::pin(session.fetch_verified_json("blobs", id))).await
    }

    /// If every source fails, returns the error of the first. A host with a mirror often cannot reach the registry.
    async fn try_each_source<B, T>(
        &mut self,
        blob: &B,
        request: impl for<'s> Fn(&'s mut Session<'a>, &'s B) -> BoxFuture<'s, Result<T, Error>>,
    ) -> Result<T, Error> {
        let first_error = match request(&mut self.session, blob).await {
            Err(error) if is_fault_of_source(&error) => error,
            result => return result,
        };
        for session in &mut self.fallbacks {
            match request(session, blob).await {
                Err(error) if is_fault_of_source(&error) => {
                    let error = runtime::error_chain(&error);
                    tracing::info!(host = session.host, name = %session.name, error, "cannot replace a mirror's content");
                }
                result => return result,
            }
        }
        Err(first_error)
    }
}

/// Whether another host could serve the content, unlike after a full disk.
fn is_fault_of_source(error: &Error) -> bool {
    matches!(
        error.without_reason(),
        Error::NotFound { .. }
            | Error::Denied { .. }
            | Error::Status { .. }
            | Error::Connection { .. }
            | Error::Digest { .. }
            | Error::Forbidden { .. }
            | Error::Unresolved { .. }
    )
}
