//! Stores the images that the node unpacks itself.
//!
//! These come from preloaded archives, or from registries that the node pulls from without the host's image cache. Each
//! layer is a directory for overlayfs, and the index of names and images is kept only in memory.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use node_api::Architecture;
use oci::archive::{Archive, ArchivedImage};
use oci::registry::{Client, Contents, Warn};
use oci::{Digest, Document, Error, ImageOptions, IoContext, Reference, RegistryAuth, blocking};

use super::layer;
#[cfg(test)]
use super::model::PullPolicy;
use super::model::{ImageSummary, PreparedImage};
use super::registry::HttpTransport;

/// The image store. Clones are cheap and share state.
#[derive(Clone)]
pub struct Images {
    inner: Arc<Inner>,
    http: Arc<HttpTransport>,
}

struct Inner {
    layers_dir: PathBuf,
    options: ImageOptions,
    index: Mutex<Index>,
    /// Held while images are added or removed, so that a layer is unpacked once.
    write_lock: tokio::sync::Mutex<()>,
    next_temp_id: AtomicU64,
}

#[derive(Default)]
struct Index {
    images: BTreeMap<Digest, StoredImage>,
    /// Maps tagged and digest names to image IDs.
    names: BTreeMap<String, Digest>,
    layers: HashMap<Digest, Layer>,
}

struct StoredImage {
    document: Document,
    repo_digest: Option<String>,
    /// The chain ID of each layer, lowest first.
    chain_ids: Vec<Digest>,
    /// `None` for an imported image, which cannot be pulled again and is never collected.
    last_used: Option<Instant>,
}

#[derive(Clone)]
struct Layer {
    path: PathBuf,
    size: u64,
}

impl Images {
    /// Opens an empty store and deletes any existing layers. Images do not survive a reboot.
    pub fn open(directory: &Path, options: ImageOptions) -> Result<Self, Error> {
        let layers = directory.join("layers");
        match fs::remove_dir_all(&layers) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context("clear the image store")?,
            _ => {}
        }
        fs::create_dir_all(&layers).context("create the image store")?;
        fs::set_permissions(directory, std::os::unix::fs::PermissionsExt::from_mode(0o700))
            .context("create the image store")?;
        let http = Arc::new(HttpTransport::new(options.clone())?);
        let inner = Inner {
            layers_dir: layers,
            options,
            index: Mutex::default(),
            write_lock: tokio::sync::Mutex::default(),
            next_temp_id: AtomicU64::new(0),
        };
        Ok(Self { inner: Arc::new(inner), http })
    }

    /// Returns a handle to the same store that pulls with different registry options.
    pub(crate) fn with_registry_options(self, options: ImageOptions) -> Result<Self, Error> {
        Ok(Self { http: Arc::new(HttpTransport::new(options)?), ..self })
    }

    /// Imports all images of an OCI layout or `docker save` archive. The file may be a device with trailing padding.
    pub async fn import_archive(&self, file: File) -> Result<Vec<ImageSummary>, Error> {
        let _write_guard = self.inner.write_lock.lock().await;
        let images = self.clone();
        blocking(move || {
            let archive = Archive::open(file, &images.inner.options)?;
            let mut imported = BTreeSet::new();
            for image in archive.images(Architecture::NATIVE, &images.inner.options)? {
                imported.insert(image.id.clone());
                images.import(&archive, image)?;
            }
            let index = images.index();
            Ok(imported.iter().filter_map(|id| index.summary(id)).collect())
        })
        .await
    }

    /// Returns an image, pulling it if the policy requires.
    #[cfg(test)]
    pub(super) async fn ensure(
        &self,
        reference: &str,
        policy: PullPolicy,
        auth: Option<&RegistryAuth>,
    ) -> Result<PreparedImage, Error> {
        if policy != PullPolicy::Always
            && let Some(image) = self.find(reference)
        {
            return Ok(image);
        }
        if policy == PullPolicy::Never {
            return Err(Error::NotPresent(reference.to_owned()));
        }
        let name = Reference::parse(reference, &self.inner.options.default_registry)?;
        let warn = |warning: String| tracing::info!(reference, warning, "retrying a pull");
        self.pull(&name, auth.cloned().as_slice(), &warn).await
    }

    /// Returns the image with this name or ID, if it is in the store.
    pub fn find(&self, reference: &str) -> Option<PreparedImage> {
        let mut index = self.index();
        let id = match Digest::try_from(reference.to_owned()) {
            Ok(id) => id,
            Err(_) => {
                let name = Reference::parse(reference, &self.inner.options.default_registry).ok()?;
                index.names.get(&name.to_string())?.clone()
            }
        };
        if let Some(last_used) = &mut index.images.get_mut(&id)?.last_used {
            *last_used = Instant::now();
        }
        index.prepared_image(&id)
    }

    /// Lists the images in the store.
    #[cfg(test)]
    pub(super) fn images(&self) -> Vec<ImageSummary> {
        let index = self.index();
        index.images.keys().filter_map(|id| index.summary(id)).collect()
    }

    /// Removes an image and its unshared layers. No container may be using it.
    pub async fn remove(&self, id: &str) -> Result<(), Error> {
        let _write_guard = self.inner.write_lock.lock().await;
        let id = Digest::try_from(id.to_owned())?;
        self.index().images.remove(&id);
        self.remove_orphans().await
    }

    /// Removes a name from the index. Called when the name now refers to an image in the host's cache.
    pub(super) fn untag(&self, name: &Reference) {
        self.index().names.remove(&name.to_string());
    }

    /// Removes pulled images, least recently used first, while `has_pressure` holds. An image stays if a container
    /// uses its top layer or has used it within `min_age`.
    pub(super) async fn collect_garbage(
        &self,
        in_use: &HashSet<PathBuf>,
        min_age: Duration,
        has_pressure: impl Fn() -> bool,
    ) -> Result<(), Error> {
        // Layers that a running pull has unpacked belong to no image yet, and must not be removed as orphans.
        let Ok(_write_guard) = self.inner.write_lock.try_lock() else { return Ok(()) };
        while has_pressure() {
            let removed = self.index().remove_oldest(in_use, min_age);
            self.remove_orphans().await?;
            if !removed {
                break;
            }
        }
        Ok(())
    }

    /// Removes the names and layers that belong to no image.
    async fn remove_orphans(&self) -> Result<(), Error> {
        let unused: Vec<Layer> = {
            let Index { images, names, layers } = &mut *self.index();
            names.retain(|_, id| images.contains_key(id));
            let used: BTreeSet<&Digest> = images.values().flat_map(|image| &image.chain_ids).collect();
            layers.extract_if(|layer, _| !used.contains(layer)).map(|(_, layer)| layer).collect()
        };
        blocking(move || {
            unused.iter().try_for_each(|layer| os_linux::tree::remove(&layer.path)).context("remove a layer")
        })
        .await
    }

    /// Resolves a name at its registry, then downloads and unpacks the layers that the store lacks.
    pub(super) async fn pull(
        &self,
        name: &Reference,
        credentials: &[RegistryAuth],
        warn: Warn<'_>,
    ) -> Result<PreparedImage, Error> {
        let client = Client { transport: &*self.http, options: &self.http.options, warn };
        let mut remote = client.resolve(name, credentials).await?;
        let repo_digest = remote.repo_digest();
        let _write_guard = self.inner.write_lock.lock().await;
        if let Some(image) = self.find(&repo_digest) {
            self.index().names.insert(name.to_string(), image.id.clone().try_into()?);
            return Ok(image);
        }
        let Contents { id, document, layers } = remote.contents(Architecture::NATIVE).await?;
        let mut chain_ids: Vec<Digest> = Vec::new();
        for layer in layers {
            let layer_chain_id = chain_id(chain_ids.last(), &layer.diff_id);
            if !self.index().layers.contains_key(&layer_chain_id) {
                let file = Arc::new(self.unlinked_file().context("store a layer")?);
                remote.download(&layer, file.clone()).await?;
                let (images, lower_chain_ids) = (self.clone(), chain_ids.clone());
                blocking(move || images.unpack(file, &lower_chain_ids, &layer.diff_id, None)).await?;
            }
            chain_ids.push(layer_chain_id);
        }
        let names = vec![name.to_string(), repo_digest.clone()];
        let stored =
            StoredImage { document, repo_digest: Some(repo_digest), chain_ids, last_used: Some(Instant::now()) };
        self.add(id.clone(), stored, names)?;
        self.index().prepared_image(&id).ok_or_else(|| Error::NotFound { reference: name.to_string() })
    }

    /// Creates a file that is freed when it is closed. The caller holds `write_lock`.
    fn unlinked_file(&self) -> io::Result<File> {
        let path = self.inner.layers_dir.join("download");
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
        fs::remove_file(path)?;
        Ok(file)
    }

    fn import(&self, archive: &Archive, image: ArchivedImage) -> Result<(), Error> {
        let mut chain_ids: Vec<Digest> = Vec::new();
        for ((path, blob), diff_id) in image.layers.iter().zip(&image.document.rootfs.diff_ids) {
            let layer_chain_id = chain_id(chain_ids.last(), diff_id);
            if !self.index().layers.contains_key(&layer_chain_id) {
                self.unpack(archive.content(path)?, &chain_ids, diff_id, blob.as_ref())?;
            }
            chain_ids.push(layer_chain_id);
        }
        let mut names = image.names;
        let repo_digest = image.manifest.and_then(|digest| {
            let name = Reference::parse(names.first()?, &self.inner.options.default_registry).ok()?;
            Some(format!("{}@{digest}", name.name()))
        });
        names.extend(repo_digest.clone());
        self.add(image.id, StoredImage { document: image.document, repo_digest, chain_ids, last_used: None }, names)
    }

    fn add(&self, id: Digest, image: StoredImage, names: Vec<String>) -> Result<(), Error> {
        let mut index = self.index();
        if !index.images.contains_key(&id) && index.images.len() >= self.inner.options.max_images {
            return Err(Error::TooLarge("the number of images"));
        }
        index.names.extend(names.into_iter().map(|name| (name, id.clone())));
        let was_imported = index.images.get(&id).is_some_and(|existing| existing.last_used.is_none());
        index.images.insert(id, StoredImage { last_used: image.last_used.filter(|_| !was_imported), ..image });
        Ok(())
    }

    /// Unpacks a layer on top of `lower_chain_ids`, verifies its digests and adds it to the index.
    fn unpack(
        &self,
        blob: impl Read,
        lower_chain_ids: &[Digest],
        diff_id: &Digest,
        digest: Option<&Digest>,
    ) -> Result<(), Error> {
        if lower_chain_ids.len() >= self.inner.options.max_layers {
            return Err(Error::TooLarge("the number of layers"));
        }
        let missing = || Error::Malformed("a layer below is missing".into());
        let lower: Vec<PathBuf> = {
            let index = self.index();
            let path = |layer| index.layers.get(layer).map(|layer| layer.path.clone()).ok_or_else(missing);
            lower_chain_ids.iter().map(path).collect::<Result<_, _>>()?
        };
        let layer_chain_id = chain_id(lower_chain_ids.last(), diff_id);
        let temp_id = self.inner.next_temp_id.fetch_add(1, Ordering::Relaxed);
        let temp_dir = TempDir(self.inner.layers_dir.join(format!("new-{temp_id}")));
        fs::create_dir(&temp_dir.0).context("create a layer's directory")?;
        fs::set_permissions(&temp_dir.0, std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .context("create a layer's directory")?;
        let unpacked = layer::unpack(blob, &temp_dir.0, &lower, &self.inner.options)?;
        for (expected, found) in [(Some(diff_id), unpacked.diff_id), (digest, unpacked.blob)] {
            if let Some(expected) = expected
                && *expected != found
            {
                return Err(Error::Digest { expected: expected.clone(), found });
            }
        }
        let path = self.inner.layers_dir.join(&layer_chain_id.hex()[..LAYER_NAME_HEX_DIGITS]);
        fs::rename(&temp_dir.0, &path).context("add a layer")?;
        self.index().layers.insert(layer_chain_id, Layer { path, size: unpacked.size });
        Ok(())
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        // The index is consistent after each update, and therefore after a panic.
        self.inner.index.lock()
    }
}

/// Length of a layer's directory name. All layer names of an image must fit in one page of mount options.
const LAYER_NAME_HEX_DIGITS: usize = 24;

impl Index {
    /// Removes the least recently used image that may be collected. Returns whether there was one.
    fn remove_oldest(&mut self, in_use: &HashSet<PathBuf>, min_age: Duration) -> bool {
        let candidates = self.images.iter().filter_map(|(id, image)| {
            let top_layer = image.chain_ids.last().and_then(|layer| self.layers.get(layer));
            let last_used = image.last_used.filter(|time| time.elapsed() >= min_age)?;
            top_layer.is_none_or(|layer| !in_use.contains(&layer.path)).then(|| (last_used, id.clone()))
        });
        candidates.min().and_then(|(_, id)| self.images.remove(&id)).is_some()
    }

    fn layers(&self, image: &StoredImage) -> Option<Vec<&Layer>> {
        image.chain_ids.iter().map(|layer| self.layers.get(layer)).collect()
    }

    fn prepared_image(&self, id: &Digest) -> Option<PreparedImage> {
        let image = self.images.get(id)?;
        let layers = self.layers(image)?;
        Some(PreparedImage {
            id: id.to_string(),
            repo_digest: image.repo_digest.clone(),
            config: image.document.config.clone(),
            size: layers.iter().map(|layer| layer.size).sum(),
            layers: layers.into_iter().map(|layer| layer.path.clone()).collect(),
        })
    }

    fn summary(&self, id: &Digest) -> Option<ImageSummary> {
        let size = self.layers(self.images.get(id)?)?.iter().map(|layer| layer.size).sum();
        let names = self.names.iter().filter(|(_, image)| *image == id).map(|(name, _)| name.clone()).collect();
        Some(ImageSummary { id: id.to_string(), names, size })
    }
}

/// Computes a layer's chain ID, as defined by the OCI image specification.
fn chain_id(parent: Option<&Digest>, diff_id: &Digest) -> Digest {
    match parent {
        None => diff_id.clone(),
        Some(parent) => Digest::of(format!("{parent} {diff_id}").as_bytes()),
    }
}

/// A directory that is removed on drop unless it has been renamed.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
