//! The imported images that go when nothing needs them, and the return of removed images from a backup.
//!
//! A caller pins a temporary image before it writes an object that names it. A pin also changes the time of the
//! file, so a removal notices one that was taken and released while the caller searched the objects.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::SystemTime;

use durable_files::{StagedFile, ignore_not_found};
use oci::protocol::Image;
use oci::{Error, IoContext};
use stored_files::Kind;

use super::{Imported, Index, WRITE_CONTEXT};
use crate::store::files::{self, LockedFile};
use crate::store::{FORMAT_VERSION, Listed, Store, has_id_or_digest, lookup_keys, parse_platform_key};

/// A temporary image that nothing had pinned when it was listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unpinned {
    /// The image.
    pub listed: Listed,
    key: String,
    last_used: Option<SystemTime>,
}

impl Store {
    /// Lists the temporary images that are not pinned.
    pub fn unpinned_temporary(&self) -> Result<Vec<Unpinned>, Error> {
        self.unpinned_in(&self.imported.read_index()?)
    }

    fn unpinned_in(&self, index: &Index) -> Result<Vec<Unpinned>, Error> {
        let mut unpinned = Vec::new();
        for (key, image) in index.images.iter().filter(|(key, _)| index.temporary.contains(*key)) {
            let listed = self.imported_entry(key, image);
            if listed.in_use {
                continue;
            }
            let modified = self.imported.rootfs_path(&image.rootfs).metadata().and_then(|file| file.modified());
            let last_used = ignore_not_found(modified).context("read an imported image")?;
            unpinned.push(Unpinned { listed, key: key.clone(), last_used });
        }
        Ok(unpinned)
    }

    /// Removes those of `images` that nothing has pinned since they were listed, and returns their names.
    pub fn remove_unpinned(&self, images: &[Unpinned]) -> Result<Vec<String>, Error> {
        let _lock = self.imported.lock()?;
        let mut index = self.imported.read_index()?;
        let mut removed = self.unpinned_in(&index)?;
        removed.retain(|image| images.contains(image));
        if removed.is_empty() {
            return Ok(Vec::new());
        }
        for image in &removed {
            index.images.remove(&image.key);
        }
        self.imported.write_index(index)?;
        self.imported.remove_unreferenced()?;
        Ok(removed.into_iter().map(|image| image.listed.name).collect())
    }

    /// The directory of the imported images, relative to the state directory.
    pub fn imported_directory() -> String {
        Kind::ImportedImages.relative_path(&format!("v{FORMAT_VERSION}"))
    }

    /// Returns the `references` that name no imported image. The others count as used now.
    pub fn not_imported(&self, references: &[String]) -> Result<Vec<String>, Error> {
        if !self.imported.directory.exists() {
            return Ok(references.to_vec());
        }
        let _lock = self.imported.lock()?;
        let images = self.imported.images()?;
        let mut lacking = Vec::new();
        for reference in references {
            let keys = lookup_keys(reference);
            let mut is_imported = false;
            for (_, image) in images.iter().filter(|(key, image)| is_named(&keys, key, image)) {
                let pin = files::pin_existing(&self.imported.rootfs_path(&image.rootfs));
                is_imported |= pin.context("open an imported image")?.is_some();
            }
            if !is_imported {
                lacking.push(reference.clone());
            }
        }
        Ok(lacking)
    }

    /// Prepares the return of the images that `references` name in `saved_index`, the index of a backup.
    pub fn recover(&self, saved_index: &[u8], references: &[String]) -> Result<Recovery, Error> {
        let mut saved: Index = serde_json::from_slice(saved_index).context("read the backup's imported images")?;
        let keys: Vec<String> = references.iter().flat_map(|reference| lookup_keys(reference)).collect();
        saved.images.retain(|key, image| is_named(&keys, key, image));
        Ok(Recovery { imported: self.imported.clone(), saved, files: Vec::new() })
    }
}

fn is_named(lookup_keys: &[String], key: &str, image: &Image) -> bool {
    lookup_keys.iter().any(|name| parse_platform_key(key).0 == name || has_id_or_digest(name, image))
}

/// The return of images from a backup. Write the [`Self::files`], and then call [`Self::finish`]. Every method blocks.
pub struct Recovery {
    imported: Imported,
    saved: Index,
    files: Vec<StagedFile>,
}

impl Recovery {
    /// The names of the files that the images need.
    pub fn files(&self) -> BTreeSet<String> {
        self.saved.images.values().map(|image| format!("{}.erofs", image.rootfs.hex())).collect()
    }

    /// Starts one of the [`Self::files`].
    pub fn start_file(&mut self, name: &str, size: u64) -> Result<(), Error> {
        if !self.files().contains(name) {
            return Err(io::Error::other("the backup has an unexpected file")).context(WRITE_CONTEXT);
        }
        let file = files::create_temporary(&self.imported.directory.join(name)).context(WRITE_CONTEXT)?;
        file.file().set_len(size).context(WRITE_CONTEXT)?;
        self.files.push(file);
        Ok(())
    }

    /// Writes to the file that was started last.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        let file = self.files.last().ok_or_else(|| io::Error::other("the backup has data without a file"));
        file.and_then(|file| file.file().write_all_at(bytes, offset)).context(WRITE_CONTEXT)
    }

    /// Adds the images to the index, and returns their number. It moves no name.
    pub fn finish(self) -> Result<usize, Error> {
        let Self { imported, saved, files } = self;
        if saved.images.is_empty() {
            return Ok(0);
        }
        let _lock = imported.lock()?;
        for file in files {
            // A node may have an existing file attached, and that one has the same content.
            match file.commit_new() {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                result => drop(LockedFile(result.context(WRITE_CONTEXT)?)),
            }
        }
        let mut index = imported.read_index()?;
        let count = saved.images.len();
        for (key, image) in saved.images {
            if !imported.rootfs_path(&image.rootfs).exists() {
                return Err(Error::NotFound { reference: format!("the file of {key} in the backup") });
            }
            if !index.images.contains_key(&key) {
                if saved.temporary.contains(&key) {
                    index.temporary.insert(key.clone());
                }
                index.images.insert(key, image);
            }
        }
        imported.write_index(index).map(|()| count)
    }
}
