//! Records the images that the host has attached to the nodes of a cluster.
//!
//! A Pod's status names its image, but tenants and nodes can write any text there. A record proves that the cluster got
//! that image under the name in the Pod's spec. It also describes an image that the operator has removed since.

use std::fs;
use std::io;
use std::path::PathBuf;

use durable_files::{AtomicFile, Durability, remove_if_exists};
use oci::Architecture;
use oci::protocol::Image;

use crate::store::{cache_key, files};

/// The oldest records beyond this number are dropped.
const MAX_RECORDS: usize = 1024;
/// An image with a larger configuration gets no record, and is looked up in the store instead.
const MAX_RECORD_BYTES: usize = 64 << 10;

/// The records of one cluster. Every method blocks.
pub(crate) struct Attachments {
    pub(crate) directory: PathBuf,
}

impl Attachments {
    /// Returns the image with this [`status_id`] that was attached under `name`. Without an ID, returns the latest.
    pub(crate) fn get(&self, name: &str, id: Option<&str>, architecture: Architecture) -> Option<Image> {
        serde_json::from_slice(&fs::read(self.path(name, id, architecture)).ok()?).ok()
    }

    pub(crate) fn insert(&self, name: &str, image: &Image, architecture: Architecture) -> io::Result<()> {
        let content = serde_json::to_vec(image)?;
        if content.len() > MAX_RECORD_BYTES {
            return remove_if_exists(&self.path(name, None, architecture));
        }
        files::create_directory(&self.directory)?;
        for id in [Some(status_id(image)), None] {
            // The start of a container should not wait for the disk.
            let file = AtomicFile::new(self.path(name, id, architecture)).durability(Durability::None);
            file.write_if_changed(&content)?;
        }
        let mut records = files::list(&self.directory)?;
        records.sort();
        records.iter().rev().skip(MAX_RECORDS).try_for_each(|record| remove_if_exists(&record.path))
    }

    fn path(&self, name: &str, id: Option<&str>, architecture: Architecture) -> PathBuf {
        self.directory.join(cache_key([name, architecture.as_str(), id.unwrap_or_default()]).hex())
    }
}

/// The `imageID` that a node reports for an image.
pub(crate) fn status_id(image: &Image) -> &str {
    image.repo_digest.as_deref().unwrap_or(image.id.as_str())
}
