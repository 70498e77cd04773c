//! Container images as the host's cache and the node agent both read them: names, archives, layers and registries.

pub mod archive;
pub mod compression;
mod digest;
mod document;
mod error;
pub mod layer;
mod model;
mod options;
mod positioned;
pub mod protocol;
mod reference;
pub mod registry;
pub mod wire_messages;

pub use digest::{Digest, DigestReader, InvalidDigest};
pub use document::parse_document;
pub use error::NoSuchHost;
pub use error::{Error, IoContext};
pub use model::{ARCHITECTURE, Document, ImageConfig, RegistryAuth, RootFs};
pub use node_api::Architecture;
pub use options::{DEFAULT_REGISTRY, ImageOptions};
pub use reference::Reference;

/// Runs file I/O or decompression on a thread that may block.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    runtime::spawn_blocking(work).await.map_err(std::io::Error::other).context("process an image")?
}
