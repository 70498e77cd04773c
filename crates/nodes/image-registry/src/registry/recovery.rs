//! Adds removed images to a registry again, from the files of a backup. All functions block.
//!
//! The steps are those of a push: each blob is uploaded and verified, and the manifests then enter the index.

use std::collections::BTreeMap;
use std::io;

use jiff::Timestamp;
use oci::Digest;

use super::{BLOBS_DIRECTORY, Registry, Upload, encode_within_limit};
use crate::index::Index;
use crate::{ErrorKind, Reference, Repository, Result};

/// The recovery of some images. Pass it each of [`Self::files`], and then call [`Self::finish`].
pub struct Recovery {
    registry: Registry,
    saved: Index,
    references: Vec<Reference>,
    /// The blobs that the registry lacks, by their path in its directory.
    missing: BTreeMap<String, (Repository, Digest)>,
    current: Option<(Upload, Repository, Digest)>,
}

impl Registry {
    /// Selects the references to images that the registry lacks.
    pub fn unresolved(&self, mut references: Vec<Reference>) -> Result<Vec<Reference>> {
        let index = self.read_index()?;
        references.retain(|reference| reference.resolve(&index).is_none());
        Ok(references)
    }

    /// Prepares to recover those of `references` that `saved_index`, the content of an earlier index file, has.
    #[expect(clippy::disallowed_methods, reason = "the server has written the index, and limits its entries")]
    pub fn recover(&self, saved_index: &[u8], mut references: Vec<Reference>) -> Result<Recovery> {
        let saved: Index = serde_json::from_slice(saved_index).map_err(io::Error::other)?;
        references.retain(|reference| reference.resolve(&saved).is_some());
        let mut missing = BTreeMap::new();
        for Reference { repository, selector, .. } in &references {
            for digest in saved.files_of(repository, selector)? {
                if !self.has_blob(&digest)? {
                    let path = format!("{BLOBS_DIRECTORY}/{}", digest.hex());
                    missing.insert(path, (repository.clone(), digest));
                }
            }
        }
        Ok(Recovery { registry: self.clone(), saved, references, missing, current: None })
    }
}

impl Recovery {
    /// Lists the files that it needs, relative to the directory of the registry.
    pub fn files(&self) -> Vec<String> {
        self.missing.keys().cloned().collect()
    }

    /// Starts one of those files, with `size` bytes that are all zero.
    pub fn start_file(&mut self, path: &str, size: u64) -> Result<()> {
        self.end_file()?;
        let unexpected = || io::Error::other(format!("no image needs the file {path}"));
        let (repository, digest) = self.missing.remove(path).ok_or_else(unexpected)?;
        let upload = self.registry.begin_upload(&repository)?;
        let (upload, ..) = self.current.insert((upload, repository, digest));
        self.registry.check_disk(size)?;
        Ok(upload.truncate(size)?)
    }

    /// Writes a part of the current file.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let (upload, ..) = self.current.as_ref().ok_or_else(|| io::Error::other("no file was started"))?;
        Ok(upload.write_at(bytes, offset)?)
    }

    fn end_file(&mut self) -> Result<()> {
        if let Some((upload, repository, digest)) = &self.current {
            upload.verify(digest)?;
            self.registry.finish_upload(repository, upload, digest)?;
        }
        self.current = None;
        Ok(())
    }

    /// Adds all images to the index, or none. Returns their number.
    pub fn finish(mut self) -> Result<usize> {
        self.end_file()?;
        if self.references.is_empty() {
            return Ok(0);
        }
        let registry = &self.registry;
        registry.create_directories()?;
        let _lock = registry.lock_index()?;
        let mut index = registry.read_index()?;
        for Reference { repository, selector, .. } in &self.references {
            for digest in self.saved.files_of(repository, selector)? {
                if !registry.has_blob(&digest)? {
                    return Err(ErrorKind::BlobUnknown.with(format!("the blob {digest} of {repository} is missing")));
                }
            }
            index.copy_image(&self.saved, repository, selector, Timestamp::now())?;
        }
        registry.write_index(&encode_within_limit(&index)?)?;
        Ok(self.references.len())
    }
}

impl Drop for Recovery {
    fn drop(&mut self) {
        if let Some((upload, ..)) = &self.current {
            // Otherwise the upload expires.
            let _ = upload.discard();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Selector;
    use crate::manifest::{Descriptor, Manifest};
    use std::fs;

    /// Pushes `web:TAG` with one layer.
    fn push(registry: &Registry, tag: &str, layer: &[u8]) {
        let repository: Repository = "web".parse().unwrap();
        let upload = registry.begin_upload(&repository).unwrap();
        upload.write_at(layer, 0).unwrap();
        registry.finish_upload(&repository, &upload, &Digest::of(layer)).unwrap();
        let content = [b"manifest of ".as_slice(), layer].concat();
        let blobs = vec![Descriptor { digest: Digest::of(layer), size: layer.len() as u64 }];
        let manifest = Manifest { digest: Digest::of(&content), size: 1, media_type: "", blobs, children: Vec::new() };
        registry.put_manifest(&repository, &Selector::Tag(tag.to_owned()), &manifest, &content).unwrap();
    }

    #[test]
    fn only_the_missing_images_return_and_only_with_intact_blobs() {
        let directory = tempfile::tempdir().unwrap();
        let saved = Registry::of_account(directory.path(), "saved");
        for tag in ["removed", "moved", "unused"] {
            push(&saved, tag, tag.as_bytes());
        }
        let registry = Registry::of_account(directory.path(), "present");
        push(&registry, "moved", b"newer");
        let names = ["web:removed", "web:moved", "web:unknown"];
        let references = Vec::from(names.map(|name| Reference::parse(name, String::new()).unwrap()));
        let recover = |copy: fn(Vec<u8>) -> Vec<u8>| -> Result<usize> {
            let saved_index = fs::read(saved.path("index.json"))?;
            let mut recovery = registry.recover(&saved_index, registry.unresolved(references.clone())?)?;
            for path in recovery.files() {
                let content = copy(fs::read(saved.path(&path))?);
                recovery.start_file(&path, content.len() as u64)?;
                recovery.write(0, &content)?;
            }
            recovery.finish()
        };

        assert_eq!(recover(|_| b"damaged".to_vec()).unwrap_err().kind(), ErrorKind::DigestInvalid);
        assert_eq!(registry.images().unwrap().len(), 1);
        assert_eq!(recover(|content| content).unwrap(), 1);
        registry.clean(Timestamp::now()).unwrap();
        let mut tags: Vec<String> = registry.images().unwrap().into_iter().flat_map(|image| image.tags).collect();
        tags.sort();
        assert_eq!(tags, ["moved", "removed"]);
        assert!(registry.has_blob(&Digest::of(b"removed")).unwrap());
        assert!(!registry.has_blob(&Digest::of(b"moved")).unwrap());
    }
}
