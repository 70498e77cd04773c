//! Images that were imported from archives. They are never evicted. Every cluster may use the permanent ones, and only
//! the operator's clusters the temporary ones, which the local `deploy` of earlier releases has imported.
//!
//! The directory holds `index.json` and one `<key>.erofs` per root file system. Writers lock the directory.
//!
//! A file that a node's VM uses as a disk is *pinned* by a shared file lock, which prevents its removal.

mod sharing;
pub(crate) mod temporary;

use durable_files::ignore_not_found;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use oci::archive::{Archive, ArchivedImage};
use oci::protocol::Image;
use oci::{Architecture, DEFAULT_REGISTRY, Digest, Error, ImageOptions, IoContext, Reference};
use serde::{Deserialize, Serialize};

use super::{PARSER_VERSION, PinnedImage, files, parse_platform_key, platform_key};
use crate::rootfs::Builder;

const INDEX_FILE: &str = "index.json";
const READ_CONTEXT: &str = "read the archive";
const WRITE_CONTEXT: &str = "write to the image store";
/// Maximum number of archive fingerprints in the index. An archive whose fingerprint was dropped is read in full on its
/// next import.
const MAX_ARCHIVES: usize = 1024;
const DEPLOYED_TAG_DIGITS: usize = 12;

/// Images by the [`platform_key`] of their full name, or of their ID if they have no name.
pub(super) type Images = BTreeMap<String, Image>;

#[derive(Default, Serialize, Deserialize)]
struct Index {
    images: Images,
    /// The names and IDs in each imported archive, by the archive's [`fingerprint`].
    archives: BTreeMap<String, BTreeMap<String, Digest>>,
    /// The keys of the images that go when nothing needs them, and that no other account can use.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    temporary: BTreeSet<String>,
}

/// The owner of the cluster that asks for an image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Operator,
    Account,
}

/// Whether the local `deploy` or `cluster load` of an earlier release has chosen this full name. Its tag is a hash of
/// the archive, so a client learns it only from the operator's workloads.
pub fn is_deployed_name(name: &str) -> bool {
    let Some((_, tag)) = name.strip_prefix("localhost/").and_then(|name| name.split_once(':')) else { return false };
    tag.len() == DEPLOYED_TAG_DIGITS && tag.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[derive(Clone, Debug)]
pub(crate) struct Imported {
    pub(super) directory: PathBuf,
}

impl Imported {
    pub(crate) fn rootfs_path(&self, key: &Digest) -> PathBuf {
        self.directory.join(key.hex()).with_extension("erofs")
    }

    /// Finds an image by full name, ID or `name@digest`. Like a registry, it returns the image of another architecture
    /// if the name has no other.
    pub(crate) fn find(
        &self,
        name: &str,
        architecture: Architecture,
        owner: Owner,
    ) -> Result<Option<PinnedImage>, Error> {
        let Index { images, temporary, .. } = self.read_index()?;
        let found = images
            .into_iter()
            .filter(|(key, _)| owner == Owner::Operator || !temporary.contains(key))
            .filter(|(key, image)| is_match(name, key, image))
            .min_by_key(|(key, _)| parse_platform_key(key).1 != architecture);
        let Some((_, image)) = found else { return Ok(None) };
        let path = self.rootfs_path(&image.rootfs);
        PinnedImage::open(image, path).context("open an imported image")
    }

    /// Whether [`Self::find`] can find `name`, and only among the images with a [deployed name](is_deployed_name).
    pub(crate) fn is_deployed(&self, name: &str) -> Result<bool, Error> {
        let mut images = self.images()?;
        images.retain(|key, image| is_match(name, key, image));
        Ok(!images.is_empty() && images.keys().all(|key| is_deployed_name(parse_platform_key(key).0)))
    }

    pub(super) fn images(&self) -> Result<Images, Error> {
        Ok(self.read_index()?.images)
    }

    /// Imports all images of an archive or none. They are permanent, also under the name of a temporary one.
    pub(super) fn import(&self, path: &Path, name: Option<&Reference>) -> Result<Images, Error> {
        let file = File::open(path).context(READ_CONTEXT)?;
        let fingerprint = fingerprint(&file).filter(|_| name.is_none());
        if let Some(fingerprint) = &fingerprint
            && let Some(images) = self.find_previous_import(fingerprint)?
        {
            return Ok(images);
        }
        let _lock = self.lock()?;
        let result = self.convert_archive(file, name).and_then(|images| {
            let mut index = self.read_index()?;
            index.temporary.retain(|key| !images.contains_key(key));
            index.images.extend(images.clone());
            if index.archives.len() >= MAX_ARCHIVES {
                index.archives.clear();
            }
            let ids = images.iter().map(|(name, image)| (name.clone(), image.id.clone())).collect();
            index.archives.extend(fingerprint.map(|fingerprint| (fingerprint, ids)));
            self.write_index(index).map(|()| images)
        });
        self.remove_unreferenced()?;
        result
    }

    /// Removes the matching names. Returns whether there were any.
    pub(super) fn remove(&self, matches: impl Fn(&str, &Image) -> bool) -> Result<bool, Error> {
        if !self.images()?.iter().any(|(name, image)| matches(name, image)) {
            return Ok(false);
        }
        let _lock = self.lock()?;
        let mut index = self.read_index()?;
        index.images.retain(|name, image| !matches(name, image));
        self.write_index(index)?;
        self.remove_unreferenced().map(|()| true)
    }

    /// Deletes the files of removed images that could not be deleted earlier because a node was using them. Does
    /// nothing while another writer holds the directory lock.
    pub(crate) fn clean(&self) -> Result<(), Error> {
        let lock =
            File::open(&self.directory).map(files::LockedFile).ok().filter(|directory| directory.try_lock().is_ok());
        let shared_lock = self.directory.is_symlink().then(|| sharing::open_lock_file(&self.directory));
        let has_shared_lock =
            shared_lock.as_ref().is_none_or(|file| file.as_ref().is_ok_and(|file| file.try_lock().is_ok()));
        if lock.is_some() && has_shared_lock { self.remove_unreferenced() } else { Ok(()) }
    }

    /// Returns the images of an earlier import of the same archive, if none has since been replaced or removed.
    fn find_previous_import(&self, fingerprint: &str) -> Result<Option<Images>, Error> {
        let mut index = self.read_index()?;
        let take_if_current = |(name, id)| {
            let entry = index.images.remove_entry::<String>(&name);
            entry.filter(|(_, image)| image.id == id && self.rootfs_path(&image.rootfs).exists())
        };
        Ok(index.archives.remove(fingerprint).and_then(|ids| ids.into_iter().map(take_if_current).collect()))
    }

    fn convert_archive(&self, file: File, name: Option<&Reference>) -> Result<Images, Error> {
        let options = ImageOptions::default();
        let archive = Archive::open_any(file, &options, || tempfile::tempfile_in(&self.directory))?;
        let archived_images = list_all_platforms(&archive, name, &options)?;
        let mut images = Images::new();
        for archived in archived_images {
            let (rootfs, size) = self.build_rootfs(&archive, &archived, &options)?;
            let architecture = archive.architecture(&archived)?.unwrap_or_default();
            let ArchivedImage { mut names, manifest, id, document, .. } = archived;
            let first_name = names.first().and_then(|name| Reference::parse(name, DEFAULT_REGISTRY).ok());
            let repo_digest = first_name.zip(manifest).map(|(name, digest)| format!("{}@{digest}", name.name()));
            if names.is_empty() {
                names.push(id.to_string());
            }
            let image = Image { id, repo_digest, config: document.config, rootfs, size };
            images.extend(names.into_iter().map(|name| (platform_key(&name, architecture), image.clone())));
        }
        Ok(images)
    }

    /// Builds an image's file system unless it exists. Returns its key and length.
    fn build_rootfs(
        &self,
        archive: &Archive,
        image: &ArchivedImage,
        options: &ImageOptions,
    ) -> Result<(Digest, u64), Error> {
        let diff_ids = &image.document.rootfs.diff_ids;
        let key = super::cache_key(std::iter::once("imported").chain(diff_ids.iter().map(Digest::as_str)));
        let path = self.rootfs_path(&key);
        if !path.exists() {
            let file = files::create_temporary(&path).context(WRITE_CONTEXT)?;
            let mut builder = Builder::new(file.file(), options);
            for ((layer, _), diff_id) in image.layers.iter().zip(diff_ids) {
                builder.add_layer(&mut archive.content(layer)?, diff_id)?;
            }
            builder.finish()?;
            files::commit(file).context(WRITE_CONTEXT)?;
        }
        Ok((key, fs::metadata(path).context(WRITE_CONTEXT)?.len()))
    }

    /// Locks the directory and, if other hosts share it, its lock file.
    fn lock(&self) -> Result<(files::LockedFile, Option<files::LockedFile>), Error> {
        files::create_directory(&self.directory).context(WRITE_CONTEXT)?;
        let directory = File::open(&self.directory).context(WRITE_CONTEXT)?;
        directory.lock().context(WRITE_CONTEXT)?;
        let directory = files::LockedFile(directory);
        let shared_lock = self.directory.is_symlink().then(|| sharing::lock_across_hosts(&self.directory));
        Ok((directory, shared_lock.transpose().context(WRITE_CONTEXT)?))
    }

    fn read_index(&self) -> Result<Index, Error> {
        const INDEX_CONTEXT: &str = "read the index of imported images";
        let content = ignore_not_found(fs::read(self.directory.join(INDEX_FILE))).context(INDEX_CONTEXT)?;
        content.map_or(Ok(Index::default()), |content| serde_json::from_slice(&content).context(INDEX_CONTEXT))
    }

    fn write_index(&self, mut index: Index) -> Result<(), Error> {
        let is_current = |(name, id): (&String, &Digest)| index.images.get(name).is_some_and(|image| image.id == *id);
        index.archives.retain(|_, ids| ids.iter().all(is_current));
        index.temporary.retain(|key| index.images.contains_key(key));
        files::replace_atomically(&self.directory.join(INDEX_FILE), &serde_json::to_vec(&index).context(WRITE_CONTEXT)?)
            .context(WRITE_CONTEXT)
    }

    /// Removes the files that the index does not reference. The caller holds the directory lock.
    fn remove_unreferenced(&self) -> Result<(), Error> {
        let mut referenced: BTreeSet<_> =
            self.images()?.values().map(|image| self.rootfs_path(&image.rootfs)).collect();
        referenced.insert(self.directory.join(INDEX_FILE));
        let entries = files::list(&self.directory).context(WRITE_CONTEXT)?;
        let mut unreferenced = entries.iter().filter(|entry| !referenced.contains(&entry.path));
        unreferenced.try_for_each(|entry| files::remove_unless_pinned(&entry.path)).context(WRITE_CONTEXT)
    }
}

/// Whether `name` is the full name, the ID or the `name@digest` of an entry in the index.
fn is_match(name: &str, key: &str, image: &Image) -> bool {
    parse_platform_key(key).0 == name || super::has_id_or_digest(name, image)
}

/// Lists the archive's images for each architecture that it has in full. An exported index can name further platforms.
fn list_all_platforms(
    archive: &Archive,
    name: Option<&Reference>,
    options: &ImageOptions,
) -> Result<Vec<ArchivedImage>, Error> {
    let mut found = list_platform(archive, Architecture::NATIVE, name, options);
    for architecture in Architecture::ALL.iter().filter(|architecture| **architecture != Architecture::NATIVE) {
        let Ok(mut images) = list_platform(archive, *architecture, name, options) else { continue };
        let is_known = |image: &ArchivedImage| found.iter().flatten().any(|known| known.id == image.id);
        images.retain(|image| !is_known(image) && image.layers.iter().all(|(layer, _)| archive.size(layer).is_ok()));
        if !images.is_empty() {
            found = Ok(found.into_iter().flatten().chain(images).collect());
        }
    }
    found
}

fn list_platform(
    archive: &Archive,
    architecture: Architecture,
    name: Option<&Reference>,
    options: &ImageOptions,
) -> Result<Vec<ArchivedImage>, Error> {
    let mut images = archive.images(architecture, options)?;
    match (images.as_mut_slice(), name) {
        ([], _) => return Err(Error::malformed("the archive contains no image")),
        ([image], Some(name)) => image.names = vec![name.to_string()],
        (_, Some(_)) => return Err(Error::malformed("the archive contains several images, so one name is ambiguous")),
        (_, None) => {}
    }
    Ok(images)
}

/// Identifies a version of a regular file without reading it, and the parser that has read it.
fn fingerprint(file: &File) -> Option<String> {
    let file = file.metadata().ok().filter(fs::Metadata::is_file)?;
    Some(format!(
        "{PARSER_VERSION}:{}:{}:{}:{}.{}",
        file.dev(),
        file.ino(),
        file.len(),
        file.ctime(),
        file.ctime_nsec()
    ))
}
