//! Reads images from an OCI layout or `docker save` tar archive. The archive is read in place, from a file or a
//! zero-padded block device.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Component, Path, PathBuf};

use node_api::Architecture;
use serde::de::DeserializeOwned;

use crate::compression::Compression;
use crate::digest::Digest;
use crate::document::parse_document;
use crate::error::{Error, IoContext};
use crate::model::{Descriptor, Document, ManifestOrIndex, ManifestSearch, Platform, SavedImage};
use crate::options::ImageOptions;
use crate::reference::Reference;

/// An open archive with an index of its files.
pub struct Archive {
    file: File,
    entries: HashMap<PathBuf, Location>,
    max_document_bytes: u64,
}

#[derive(Clone)]
enum Location {
    Content { offset: u64, size: u64 },
    Link(PathBuf),
}

/// An image of an archive.
#[derive(Debug)]
pub struct ArchivedImage {
    /// Its full names.
    pub names: Vec<String>,
    /// Digest of its manifest, if the archive has one.
    pub manifest: Option<Digest>,
    /// Digest of its configuration.
    pub id: Digest,
    /// Its configuration.
    pub document: Document,
    /// The path of each layer, and its digest if known.
    pub layers: Vec<(PathBuf, Option<Digest>)>,
}

impl Archive {
    /// Indexes the archive without reading file contents.
    pub fn open(mut file: File, options: &ImageOptions) -> Result<Self, Error> {
        file.seek(SeekFrom::Start(0)).context("read the archive")?;
        let mut entries = HashMap::new();
        let mut archive = tar::Archive::new(file);
        for entry in archive.entries_with_seek().context("read the archive")? {
            let entry = entry.map_err(|source| match source.raw_os_error() {
                Some(_) => Error::Io { what: "read the archive", source },
                None => Error::malformed("not a complete tar archive; create one with `docker save` or `skopeo copy`"),
            })?;
            if entries.len() >= options.max_archive_entries {
                return Err(Error::TooLarge("the number of the archive's files"));
            }
            let path = normalized(&entry.path().context("read the archive")?);
            let kind = entry.header().entry_type();
            if kind.is_file() {
                entries.insert(path, Location::Content { offset: entry.raw_file_position(), size: entry.size() });
            } else if let (true, Some(target)) =
                (kind.is_symlink() || kind.is_hard_link(), entry.link_name().context("read the archive")?)
            {
                // `docker save` stores duplicate layers as symbolic links, which are relative to their directory.
                let base = if kind.is_symlink() { path.parent().unwrap_or(Path::new("")) } else { Path::new("") };
                entries.insert(path.clone(), Location::Link(normalized(&base.join(target))));
            }
        }
        Ok(Self { file: archive.into_inner(), entries, max_document_bytes: options.max_document_bytes })
    }

    /// Like [`open`](Self::open), for an archive that may be compressed or be a pipe. Such an archive is copied into
    /// the empty file that `create_scratch_file` returns.
    pub fn open_any(
        file: File,
        options: &ImageOptions,
        create_scratch_file: impl FnOnce() -> io::Result<File>,
    ) -> Result<Self, Error> {
        let make_seekable = || -> io::Result<File> {
            let mut input = BufReader::new(file);
            let compression = Compression::detect(&mut input)?;
            if compression == Compression::None && input.get_ref().metadata()?.is_file() {
                return Ok(input.into_inner());
            }
            let mut decompressed = create_scratch_file()?;
            io::copy(&mut compression.decoder(&mut input), &mut decompressed)?;
            Ok(decompressed)
        };
        Self::open(make_seekable().context("decompress the archive")?, options)
    }

    /// Lists the images without reading or verifying their layers. `architecture` selects the manifest of a
    /// multi-platform image.
    pub fn images(&self, architecture: Architecture, options: &ImageOptions) -> Result<Vec<ArchivedImage>, Error> {
        let images = if self.entries.contains_key(Path::new("manifest.json")) {
            self.with_architecture(self.docker_save_images(options)?, architecture, options)?
        } else if self.entries.contains_key(Path::new("index.json")) {
            self.oci_layout_images(architecture, options)?
        } else {
            return Err(Error::Malformed("the archive has neither index.json nor manifest.json".into()));
        };
        match images.iter().all(|image| image.layers.len() == image.document.rootfs.diff_ids.len()) {
            true => Ok(images),
            false => {
                Err(Error::Malformed("the manifest and the configuration list different numbers of layers".into()))
            }
        }
    }

    /// The content of a file.
    pub fn content(&self, path: &Path) -> Result<impl Read + use<>, Error> {
        let (offset, size) = self.locate(path)?;
        let file = self.file.try_clone().context("read the archive")?;
        Ok(OffsetReader { file, offset }.take(size))
    }

    /// The length of a file.
    pub fn size(&self, path: &Path) -> Result<u64, Error> {
        Ok(self.locate(path)?.1)
    }

    /// The path of the configuration of one of the archive's images.
    pub fn configuration_path(&self, image: &ArchivedImage) -> Result<PathBuf, Error> {
        if image.manifest.is_some() {
            return Ok(blob_path(&image.id));
        }
        for saved in self.read_json::<Vec<SavedImage>>(Path::new("manifest.json"))? {
            let path = normalized(Path::new(&saved.config));
            if Digest::of(&self.read_document(&path)?) == image.id {
                return Ok(path);
            }
        }
        Err(Error::Malformed(format!("the archive has no configuration {}", image.id)))
    }

    /// The architecture that an image's configuration states, if nodes can have it.
    pub fn architecture(&self, image: &ArchivedImage) -> Result<Option<Architecture>, Error> {
        let platform: Platform = self.read_json(&self.configuration_path(image)?)?;
        Ok(platform.architecture.parse().ok())
    }

    fn locate(&self, path: &Path) -> Result<(u64, u64), Error> {
        let missing = || Error::Malformed(format!("the archive has no {}", path.display()));
        match self.entries.get(path).ok_or_else(missing)? {
            Location::Content { offset, size } => Ok((*offset, *size)),
            Location::Link(target) => match self.entries.get(target).ok_or_else(missing)? {
                Location::Content { offset, size } => Ok((*offset, *size)),
                Location::Link(_) => Err(missing()),
            },
        }
    }

    fn read_document(&self, path: &Path) -> Result<Vec<u8>, Error> {
        if self.locate(path)?.1 > self.max_document_bytes {
            return Err(Error::TooLarge("a document of the archive"));
        }
        let mut bytes = Vec::new();
        self.content(path)?.read_to_end(&mut bytes).context("read the archive")?;
        Ok(bytes)
    }

    fn read_json<T: DeserializeOwned>(&self, path: &Path) -> Result<T, Error> {
        parse_document(&self.read_document(path)?)
    }

    fn read_verified_blob(&self, digest: &Digest) -> Result<Vec<u8>, Error> {
        let bytes = self.read_document(&blob_path(digest))?;
        digest.check(Digest::of(&bytes))?;
        Ok(bytes)
    }

    fn docker_save_images(&self, options: &ImageOptions) -> Result<Vec<ArchivedImage>, Error> {
        let saved: Vec<SavedImage> = self.read_json(Path::new("manifest.json"))?;
        if saved.len() > options.max_images {
            return Err(Error::TooLarge("the number of the archive's images"));
        }
        let image = |saved: SavedImage| {
            let path = normalized(Path::new(&saved.config));
            let config = self.read_document(&path)?;
            let id = Digest::of(&config);
            // The file is named after its digest, with or without a `.json` extension.
            if let Some(expected) = path.file_stem().and_then(|stem| Digest::from_hex(stem.to_str()?).ok()) {
                expected.check(id.clone())?;
            }
            Ok(ArchivedImage {
                names: normalize_names(saved.repo_tags, options),
                manifest: None,
                id,
                document: parse_document(&config)?,
                layers: saved.layers.iter().map(|layer| (normalized(Path::new(layer)), None)).collect(),
            })
        };
        saved.into_iter().map(image).collect()
    }

    /// `docker save` lists only its own host's platform in manifest.json, and all platforms in index.json. Replaces each
    /// saved image with its variant for `architecture`, if the archive has all of that variant's files.
    fn with_architecture(
        &self,
        saved: Vec<ArchivedImage>,
        architecture: Architecture,
        options: &ImageOptions,
    ) -> Result<Vec<ArchivedImage>, Error> {
        let Ok(index) = self.read_json::<ManifestOrIndex>(Path::new("index.json")) else { return Ok(saved) };
        let descriptors = index.manifests.unwrap_or_default();
        // The descriptors with such a variant, by the IDs of their images for other architectures.
        let mut variants: HashMap<Digest, &Descriptor> = HashMap::new();
        for descriptor in descriptors.iter().take(options.max_images) {
            let Ok(wanted) = self.layout_image(descriptor, Vec::new(), architecture) else { continue };
            let is_complete = wanted.layers.iter().all(|(layer, _)| self.locate(layer).is_ok());
            if !is_complete || self.architecture(&wanted).ok().flatten() != Some(architecture) {
                continue;
            }
            for other in Architecture::ALL.iter().filter(|other| **other != architecture) {
                if let Ok(image) = self.layout_image(descriptor, Vec::new(), *other)
                    && image.id != wanted.id
                {
                    variants.insert(image.id, descriptor);
                }
            }
        }
        let select = |image: ArchivedImage| match variants.get(&image.id) {
            Some(descriptor) => self.layout_image(descriptor, image.names, architecture),
            None => Ok(image),
        };
        saved.into_iter().map(select).collect()
    }

    fn oci_layout_images(
        &self,
        architecture: Architecture,
        options: &ImageOptions,
    ) -> Result<Vec<ArchivedImage>, Error> {
        let index: ManifestOrIndex = self.read_json(Path::new("index.json"))?;
        let descriptors = index.manifests.unwrap_or_default();
        if descriptors.len() > options.max_images {
            return Err(Error::TooLarge("the number of the archive's images"));
        }
        // One image may have several names, each with its own descriptor.
        let mut images: BTreeMap<Digest, ArchivedImage> = BTreeMap::new();
        for descriptor in descriptors {
            let names = normalize_names(layout_names(&descriptor), options);
            match images.get_mut(&descriptor.digest) {
                Some(image) => image.names.extend(names),
                None => {
                    let image = self.layout_image(&descriptor, names, architecture)?;
                    images.insert(descriptor.digest, image);
                }
            }
        }
        Ok(images.into_values().collect())
    }

    fn layout_image(
        &self,
        descriptor: &Descriptor,
        names: Vec<String>,
        architecture: Architecture,
    ) -> Result<ArchivedImage, Error> {
        let mut digest = descriptor.digest.clone();
        let mut manifest: ManifestOrIndex = parse_document(&self.read_verified_blob(&digest)?)?;
        let mut search = ManifestSearch::new(architecture);
        while let Some(entries) = manifest.manifests {
            let next = search.descend(entries)?;
            digest = next.ok_or_else(|| Error::Malformed(format!("no image for linux/{architecture}")))?;
            manifest = parse_document(&self.read_verified_blob(&digest)?)?;
        }
        let config = manifest.config.ok_or_else(|| Error::Malformed("a manifest without configuration".into()))?;
        let layers = manifest.layers.unwrap_or_default();
        Ok(ArchivedImage {
            names,
            manifest: Some(digest),
            document: parse_document(&self.read_verified_blob(&config.digest)?)?,
            id: config.digest,
            layers: layers.into_iter().map(|layer| (blob_path(&layer.digest), Some(layer.digest))).collect(),
        })
    }
}

/// Returns the image name in a descriptor's annotations. A bare tag is ignored.
fn layout_names(descriptor: &Descriptor) -> Vec<String> {
    let annotation = |name: &str| descriptor.annotations.get(name).cloned();
    annotation("io.containerd.image.name")
        .or_else(|| annotation("org.opencontainers.image.ref.name").filter(|name| name.contains(['/', ':'])))
        .into_iter()
        .collect()
}

fn normalize_names(names: Vec<String>, options: &ImageOptions) -> Vec<String> {
    let normalize_name =
        |name: String| Reference::parse(&name, &options.default_registry).ok().map(|name| name.to_string());
    names.into_iter().filter_map(normalize_name).collect()
}

fn blob_path(digest: &Digest) -> PathBuf {
    Path::new("blobs").join("sha256").join(digest.hex())
}

/// Resolves `.` and `..` lexically. The result is only a map key and is never opened.
fn normalized(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normalized.push(name),
            Component::ParentDir => {
                normalized.pop();
            }
            _ => {}
        }
    }
    normalized
}

/// A reader with its own offset, which is independent of the file's cursor.
struct OffsetReader {
    file: File,
    offset: u64,
}

impl Read for OffsetReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = crate::positioned::read_at(&self.file, buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns what `docker save` writes on an Arm host for an image with two platforms.
    fn saved_on_arm(has_amd64_layer: bool) -> Archive {
        let mut files: Vec<(String, String)> = Vec::new();
        let path_of =
            |descriptor: &Value| format!("blobs/{}", descriptor["digest"].as_str().unwrap().replace(':', "/"));
        let mut add_blob = |content: Value, is_present: bool| {
            let descriptor = json!({"digest": Digest::of(content.to_string().as_bytes())});
            if is_present {
                files.push((path_of(&descriptor), content.to_string()));
            }
            descriptor
        };
        let (mut manifests, mut saved) = (Vec::new(), Value::Null);
        for architecture in ["amd64", "arm64"] {
            let layer = add_blob(json!(architecture), architecture == "arm64" || has_amd64_layer);
            let rootfs = json!({"diff_ids": [layer["digest"]]});
            let config = add_blob(json!({"architecture": architecture, "rootfs": rootfs}), true);
            let mut manifest = add_blob(json!({"config": config, "layers": [layer]}), true);
            manifest["platform"] = json!({"os": "linux", "architecture": architecture});
            manifests.push(manifest);
            if architecture == "arm64" {
                saved = json!([{"Config": path_of(&config), "RepoTags": ["shop:1"], "Layers": [path_of(&layer)]}]);
            }
        }
        let index = add_blob(json!({"manifests": manifests}), true);
        files.push(("index.json".to_owned(), json!({"manifests": [index]}).to_string()));
        files.push(("manifest.json".to_owned(), saved.to_string()));

        let mut builder = tar::Builder::new(tempfile::tempfile().unwrap());
        for (path, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, path, content.as_bytes()).unwrap();
        }
        Archive::open(builder.into_inner().unwrap(), &ImageOptions::default()).unwrap()
    }

    #[test]
    fn a_saved_image_has_the_wanted_architecture_if_its_layers_are_present() {
        use Architecture::{Amd64, Arm64};
        for (has_amd64_layer, wanted, expected) in [(true, Amd64, Amd64), (true, Arm64, Arm64), (false, Amd64, Arm64)] {
            let archive = saved_on_arm(has_amd64_layer);
            let images = archive.images(wanted, &ImageOptions::default()).unwrap();
            assert_eq!(images.len(), 1);
            assert_eq!(archive.architecture(&images[0]).unwrap(), Some(expected));
            assert!(images[0].names[0].ends_with("/shop:1"), "{:?}", images[0].names);
        }
    }
}
