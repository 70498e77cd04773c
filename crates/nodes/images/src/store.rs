//! The image files of a host. All state is on disk, so the command line can change it while the server runs.
//!
//! The store has two parts: container images that the operator has imported from archives, and a cache of images pulled
//! from registries. Each image has one root file system file, which node VMs use as a disk. A file that is in use is
//! *pinned* by a shared file lock, which prevents its removal.

pub(crate) mod cache;
pub(crate) mod files;
mod imported;

use durable_files::ignore_not_found;
use std::io;
use std::path::{Path, PathBuf};
use stored_files::Kind;

use oci::protocol::Image;
use oci::{Architecture, DEFAULT_REGISTRY, Digest, Error, IoContext, Reference};
use serde::Serialize;

use crate::CacheLimits;
use cache::Cache;
use imported::Imported;
pub(crate) use imported::Owner;
pub use imported::is_deployed_name;
pub use imported::temporary::{Recovery, Unpinned};

/// The store is in the subdirectory `v<FORMAT>`.
const FORMAT_VERSION: u32 = 1;
/// The version of the parser of image configurations. Version 0 missed a `user` in lower case.
const PARSER_VERSION: u32 = 1;
const READ_CONTEXT: &str = "read the image store";

/// Imported and pulled images. Every method blocks.
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) imported: Imported,
    pub(crate) cache: Cache,
}

/// Where an image came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// An archive.
    Imported,
    /// A registry.
    Pulled,
}

/// One name of an image in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    /// The full name, or the ID of an image without a name.
    pub name: String,
    /// Digest of the configuration.
    pub id: Digest,
    /// `name@digest`, if the image has a manifest.
    pub repo_digest: Option<String>,
    /// The architecture that an imported image states, or for which an image was pulled.
    pub architecture: Architecture,
    /// Length of the root file system.
    pub size_bytes: u64,
    /// Where it came from.
    pub source: Source,
    /// Whether it is attached to a node.
    pub in_use: bool,
}

impl Listed {
    /// The keys under which [`lookup_keys`] finds this image.
    pub fn lookup_keys(&self) -> Vec<String> {
        [self.name.clone(), self.id.to_string()].into_iter().chain(self.repo_digest.clone()).collect()
    }
}

/// Returns the full names, the `name@digest` or the ID by which the image in a Pod's spec can select an imported one.
pub fn lookup_keys(reference: &str) -> Vec<String> {
    let reference = reference.trim();
    let mut keys = Vec::from_iter(full_name(reference));
    if let Some((tagged, _)) = reference.split_once('@') {
        keys.extend(full_name(tagged));
    }
    keys
}

/// An image whose file system cannot be removed while this value exists.
pub(crate) struct PinnedImage {
    pub(crate) image: Image,
    pub(crate) path: PathBuf,
    _file: files::LockedFile,
}

impl PinnedImage {
    pub(crate) fn open(image: Image, path: PathBuf) -> io::Result<Option<Self>> {
        Ok(files::pin_existing(&path)?.map(|file| Self { image, path, _file: file }))
    }
}

impl Store {
    /// Opens the store in `directory`, which need not exist. It writes nothing, so it works on a full disk.
    pub fn open(directory: &Path, limits: CacheLimits) -> Result<Self, Error> {
        let entries = ignore_not_found(directory.read_dir()).context(READ_CONTEXT)?.into_iter().flatten();
        let formats =
            entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.strip_prefix('v')?.parse::<u32>().ok());
        if let Some(format) = formats.max().filter(|format| *format > FORMAT_VERSION) {
            return Err(io::Error::other(format!("its format {format} requires a newer release")))
                .context(READ_CONTEXT);
        }
        let root = directory.join(format!("v{FORMAT_VERSION}"));
        Ok(Self {
            imported: Imported { directory: root.join(Kind::ImportedImages.declaration().name) },
            cache: Cache { directory: root.join("cache"), limits },
        })
    }

    /// Returns the names of the files that the index in a directory of imported images refers to.
    pub fn listed_files(imported_dir: &Path) -> Result<Vec<String>, Error> {
        let imported = Imported { directory: imported_dir.to_owned() };
        let paths = imported.images()?.into_values().map(|image| imported.rootfs_path(&image.rootfs));
        Ok(paths.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    /// Deletes the files that killed processes and removed images left, and shrinks the cache to its limits.
    pub fn clean(&self) -> Result<(), Error> {
        self.imported.clean()?;
        self.cache.clean().context(cache::WRITE_CONTEXT)
    }

    /// Keeps the imported images in `directory`, which other hosts may use too. It takes the images that this store has
    /// imported so far, except under a name that it already has. The change is permanent, and repeating it has no effect.
    pub fn share_imported(&self, directory: &Path) -> Result<(), Error> {
        self.imported.share(directory)
    }

    /// Imports an OCI layout or `docker save` tar archive, which may be compressed with gzip or zstd. `name` replaces
    /// the names of an archive's only image. An archive that is unchanged since its last import is not read.
    pub fn import(&self, archive: &Path, name: Option<&str>) -> Result<Vec<Listed>, Error> {
        let name = name.map(|name| Reference::parse(name, DEFAULT_REGISTRY)).transpose()?;
        Ok(self.list_imported(self.imported.import(archive, name.as_ref())?))
    }

    /// Lists all images by name.
    pub fn list(&self) -> Result<Vec<Listed>, Error> {
        let mut entries = self.list_imported(self.imported.images()?);
        for record in self.cache.records().context(READ_CONTEXT)? {
            let path = self.cache.rootfs_path(&record.image.rootfs);
            if path.exists() {
                entries.extend(
                    record
                        .names
                        .into_iter()
                        .map(|name| listing_entry(name, record.architecture, &record.image, Source::Pulled, &path)),
                );
            }
        }
        entries.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        Ok(entries)
    }

    /// Removes an image by name, `name@digest`, ID, or at least 12 leading digits of the ID. Nodes that have the image
    /// attached keep it.
    pub fn remove(&self, reference: &str) -> Result<(), Error> {
        let name = full_name(reference)?;
        let matches_id = |image: &Image| is_selected_by_id(reference, &name, image);
        // The cache is first, because removing from it needs no free space.
        let removed_pulled = self
            .cache
            .remove(|record| record.names.contains(&name) || matches_id(&record.image))
            .context(cache::WRITE_CONTEXT)?;
        let removed_imported =
            self.imported.remove(|key, image| parse_platform_key(key).0 == name || matches_id(image))?;
        if removed_pulled || removed_imported { Ok(()) } else { Err(Error::NotFound { reference: name }) }
    }

    /// Lists the imported images that [`Self::remove`] would remove.
    pub fn imported_matching(&self, reference: &str) -> Result<Vec<Listed>, Error> {
        let name = full_name(reference)?;
        let mut images = self.imported.images()?;
        images.retain(|key, image| parse_platform_key(key).0 == name || is_selected_by_id(reference, &name, image));
        Ok(self.list_imported(images))
    }

    fn list_imported(&self, images: imported::Images) -> Vec<Listed> {
        images.iter().map(|(key, image)| self.imported_entry(key, image)).collect()
    }

    fn imported_entry(&self, key: &str, image: &Image) -> Listed {
        let (name, architecture) = parse_platform_key(key);
        let path = self.imported.rootfs_path(&image.rootfs);
        listing_entry(name.to_owned(), architecture, image, Source::Imported, &path)
    }
}

/// `name` is the [`full_name`] of `reference`.
fn is_selected_by_id(reference: &str, name: &str, image: &Image) -> bool {
    has_id_or_digest(name, image) || (reference.len() >= 12 && image.id.hex().starts_with(reference))
}

fn listing_entry(name: String, architecture: Architecture, image: &Image, source: Source, rootfs: &Path) -> Listed {
    let (id, repo_digest) = (image.id.clone(), image.repo_digest.clone());
    Listed { name, id, repo_digest, architecture, size_bytes: image.size, source, in_use: files::is_pinned(rootfs) }
}

fn has_id_or_digest(text: &str, image: &Image) -> bool {
    image.id.as_str() == text || image.repo_digest.as_deref() == Some(text)
}

/// Completes a name with the default registry and tag. An ID stays as it is.
pub(crate) fn full_name(reference: &str) -> Result<String, Error> {
    match Digest::try_from(reference.to_owned()) {
        Ok(id) => Ok(id.into()),
        Err(_) => Ok(Reference::parse(reference, DEFAULT_REGISTRY)?.to_string()),
    }
}

/// Returns the key of an image's name for one architecture. For the default one it is the name, as in earlier releases.
fn platform_key(name: &str, architecture: Architecture) -> String {
    if architecture == Architecture::default() { name.to_owned() } else { format!("{name} {architecture}") }
}

fn parse_platform_key(key: &str) -> (&str, Architecture) {
    let (name, architecture) = key.split_once(' ').unwrap_or((key, ""));
    (name, architecture.parse().unwrap_or_default())
}

/// Derives the key of a file from parts that contain no spaces.
pub(crate) fn cache_key<'a>(parts: impl IntoIterator<Item = &'a str>) -> Digest {
    Digest::of(parts.into_iter().collect::<Vec<_>>().join(" ").as_bytes())
}
