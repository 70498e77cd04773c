//! The cache of the guest images that requesters name by URL and digest.
//!
//! The bidder checks an image's manifest and size before it bids, and downloads the files after the accept. Each image
//! is a directory named after its digest, which appears atomically once the files are verified. To make room, the cache
//! evicts the least recently used images that no VM uses.

mod remote;
mod source;
#[cfg(test)]
mod tests;

pub use remote::RemoteImage;
pub(crate) use source::Source;

use crate::ImageCacheOptions;
use atproto::http::HttpClient;
use compute_api::vm_image::ImageFiles;
use parking_lot::Mutex;
use runtime::KeyedMutex;
use source::{Listing, is_digest, refused};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::time::timeout;

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long the size of an image that is not cached is remembered. A bid is valid for no longer.
const SIZE_TTL: Duration = Duration::from_secs(10 * 60);
/// How long a refusal is remembered. The requester may be correcting its server.
const REFUSAL_TTL: Duration = Duration::from_secs(20);
const MAX_INSPECTIONS: usize = 256;
const MAX_RUNNING_INSPECTIONS: usize = 8;
/// The disk space that a download leaves free.
const MIN_FREE_BYTES: u64 = 1 << 30;

/// The reason that an image cannot be booted. The requester sees the message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ImageError {
    #[error("the image is still being checked")]
    Pending,
    #[error("cannot use the requested image: {0}")]
    Refused(String),
    #[error("this bidder has no room for the requested image of {} MiB", .0.div_ceil(1 << 20))]
    NoRoom(u64),
    #[error("this bidder cannot store the requested image: {0}")]
    Disk(io::ErrorKind),
}

impl From<io::Error> for ImageError {
    fn from(error: io::Error) -> Self {
        Self::Disk(error.kind())
    }
}

/// The requested images on this host.
pub(crate) struct ImageCache {
    options: ImageCacheOptions,
    http: HttpClient,
    /// Held by digest during a download, so that concurrent VMs share one.
    downloads: KeyedMutex<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The stored and the downloading images, by digest.
    images: BTreeMap<String, Image>,
    /// The digest of each VM's image, by VM ID.
    users: BTreeMap<String, String>,
    inspections: BTreeMap<Source, Inspection>,
}

struct Image {
    bytes: u64,
    /// `None` during the download.
    last_used: Option<SystemTime>,
}

/// The check of an image that is not cached.
enum Inspection {
    Running,
    Finished { bytes: Result<u64, ImageError>, expires_at: Instant },
}

impl State {
    fn stored_bytes(&self, digest: &str) -> Option<u64> {
        self.images.get(digest).filter(|image| image.last_used.is_some()).map(|image| image.bytes)
    }

    /// Returns the images to evict so that `digest` fits, or `None` if the images in use leave no room.
    fn plan_evictions(&self, digest: &str, bytes: u64, max_bytes: u64) -> Option<Vec<String>> {
        let others = || self.images.iter().filter(|(other, _)| *other != digest);
        let mut total = others().fold(bytes, |sum, (_, image)| sum.saturating_add(image.bytes));
        let is_used = |digest: &String| self.users.values().any(|used| used == digest);
        let mut unused: Vec<_> =
            others().filter(|(other, image)| image.last_used.is_some() && !is_used(other)).collect();
        unused.sort_by_key(|(_, image)| std::cmp::Reverse(image.last_used));
        let mut evictions = Vec::new();
        while total > max_bytes {
            let (oldest, image) = unused.pop()?;
            total -= image.bytes;
            evictions.push(oldest.clone());
        }
        Some(evictions)
    }
}

impl ImageCache {
    /// Reads the cache's directory, and deletes unfinished downloads. Blocks.
    pub(crate) fn open(mut options: ImageCacheOptions, http: HttpClient) -> io::Result<Self> {
        options.directory = std::path::absolute(&options.directory)?;
        fs::create_dir_all(&options.directory)?;
        let mut state = State::default();
        for entry in fs::read_dir(&options.directory)? {
            let path = entry?.path();
            let digest = path.file_name().and_then(|name| name.to_str()).filter(|name| is_digest(name));
            match (digest, read_image(&path)) {
                (Some(digest), Ok(image)) => drop(state.images.insert(digest.to_owned(), image)),
                _ => remove_dir(&path),
            }
        }
        Ok(Self { options, http, downloads: KeyedMutex::default(), state: Mutex::new(state) })
    }

    /// Checks that a VM with this disk could boot the image now. Returns [`ImageError::Pending`] until the image's
    /// server has answered.
    pub(crate) fn check(self: &Arc<Self>, source: &Source, disk_mib: u32) -> Result<(), ImageError> {
        if self.options.max_bytes == 0 {
            return Err(refused("this bidder does not run custom images"));
        }
        let mut state = self.state.lock();
        if let Some(bytes) = state.stored_bytes(&source.sha256) {
            return check_disk_size(bytes, disk_mib);
        }
        let bytes = self.inspect(&mut state, source)?;
        check_disk_size(bytes, disk_mib)?;
        self.plan_room(&state, &source.sha256, bytes).map(drop)
    }

    /// Returns the size of an image that is not cached, or starts to determine it.
    fn inspect(self: &Arc<Self>, state: &mut State, source: &Source) -> Result<u64, ImageError> {
        let (inspections, now) = (&mut state.inspections, Instant::now());
        inspections.retain(|_, entry| !matches!(entry, Inspection::Finished { expires_at, .. } if *expires_at <= now));
        let is_running = |entry: &Inspection| matches!(entry, Inspection::Running);
        match inspections.get(source) {
            Some(Inspection::Finished { bytes, .. }) => return bytes.clone(),
            None if inspections.values().filter(|entry| is_running(entry)).count() < MAX_RUNNING_INSPECTIONS => {}
            _ => return Err(ImageError::Pending),
        }
        if inspections.len() >= MAX_INSPECTIONS {
            inspections.retain(|_, entry| is_running(entry));
        }
        inspections.insert(source.clone(), Inspection::Running);
        let (cache, source) = (self.clone(), source.clone());
        runtime::spawn(async move {
            let bytes = source.list(&cache.http).await.map(|listing| listing.bytes());
            let expires_at = Instant::now() + if bytes.is_ok() { SIZE_TTL } else { REFUSAL_TTL };
            cache.state.lock().inspections.insert(source, Inspection::Finished { bytes, expires_at });
        });
        Err(ImageError::Pending)
    }

    /// Returns the images to evict before a download.
    fn plan_room(&self, state: &State, digest: &str, bytes: u64) -> Result<Vec<String>, ImageError> {
        let evictions = state.plan_evictions(digest, bytes, self.options.max_bytes).ok_or(ImageError::NoRoom(bytes))?;
        let disk = rustix::fs::statvfs(&self.options.directory).map_err(io::Error::from)?;
        let evicted_bytes: u64 = evictions.iter().filter_map(|digest| state.stored_bytes(digest)).sum();
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_add(evicted_bytes);
        if free_bytes.saturating_sub(MIN_FREE_BYTES) < bytes { Err(ImageError::NoRoom(bytes)) } else { Ok(evictions) }
    }

    /// Protects a VM's image from eviction until [`Self::release`].
    pub(crate) fn claim(&self, vm_id: &str, source: &Source) {
        self.state.lock().users.insert(vm_id.into(), source.sha256.clone());
    }

    /// Claims an image for a VM, and downloads it unless it is cached. Cancellation deletes a partial download.
    pub(crate) async fn acquire(&self, vm_id: &str, source: &Source, disk_mib: u32) -> Result<ImageFiles, ImageError> {
        self.claim(vm_id, source);
        let ensure = async {
            let _guard = self.downloads.lock(source.sha256.clone()).await;
            let stored_bytes = self.state.lock().stored_bytes(&source.sha256);
            if let Some(bytes) = stored_bytes {
                return check_disk_size(bytes, disk_mib);
            }
            let listing = source.list(&self.http).await?;
            check_disk_size(listing.bytes(), disk_mib)?;
            self.download(source, &listing).await
        };
        let too_slow = |_| refused(format!("its download took more than {} minutes", DOWNLOAD_TIMEOUT.as_secs() / 60));
        timeout(DOWNLOAD_TIMEOUT, ensure).await.map_err(too_slow)??;
        Ok(ImageFiles::in_dir(&self.options.directory.join(&source.sha256)))
    }

    async fn download(&self, source: &Source, listing: &Listing) -> Result<(), ImageError> {
        let (digest, bytes) = (&source.sha256, listing.bytes());
        let reservation = self.reserve(digest, bytes)?;
        source.download(&self.http, listing, &reservation.dir).await?;
        tokio::fs::File::open(&reservation.dir).await?.sync_all().await?;
        // Without an await from here on, the state agrees with the directory even after a cancellation.
        fs::rename(&reservation.dir, self.options.directory.join(digest))?;
        self.state.lock().images.insert(digest.clone(), Image { bytes, last_used: Some(SystemTime::now()) });
        tracing::info!(sha256 = digest.as_str(), bytes, "downloaded a requested guest image");
        Ok(())
    }

    /// Evicts images until `bytes` fit, and creates the directory of a download.
    fn reserve<'a>(&'a self, digest: &'a str, bytes: u64) -> Result<Reservation<'a>, ImageError> {
        let temporary_dir = || self.options.directory.join(format!("tmp-{}", atproto::random_token()));
        let mut state = self.state.lock();
        for evicted in self.plan_room(&state, digest, bytes)? {
            let removed = temporary_dir();
            fs::rename(self.options.directory.join(&evicted), &removed)?;
            state.images.remove(&evicted);
            runtime::spawn_blocking(move || remove_dir(&removed));
        }
        let dir = temporary_dir();
        fs::create_dir(&dir)?;
        state.images.insert(digest.into(), Image { bytes, last_used: None });
        Ok(Reservation { cache: self, digest, dir })
    }

    /// Ends the claim of a VM, if it has one.
    pub(crate) fn release(&self, vm_id: &str) {
        let mut state = self.state.lock();
        let Some(digest) = state.users.remove(vm_id) else { return };
        let Some(last_used) = state.images.get_mut(&digest).and_then(|image| image.last_used.as_mut()) else { return };
        *last_used = SystemTime::now();
        // After a failure, the next run may evict this image earlier than another.
        let _ = File::open(self.options.directory.join(digest)).and_then(|dir| dir.set_modified(*last_used));
    }
}

/// The room and the directory of a download. Dropping it frees both, unless the image has been stored.
struct Reservation<'a> {
    cache: &'a ImageCache,
    digest: &'a str,
    dir: PathBuf,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.cache.state.lock();
        if state.stored_bytes(self.digest).is_none() {
            state.images.remove(self.digest);
            drop(state);
            remove_dir(&self.dir);
        }
    }
}

/// An image counts against the disk that its VM has rented, so a requester cannot occupy more of the cache than that.
fn check_disk_size(image_bytes: u64, disk_mib: u32) -> Result<(), ImageError> {
    let image_mib = image_bytes.div_ceil(1 << 20);
    if image_mib > disk_mib.into() {
        return Err(refused(format!(
            "it has {image_mib} MiB, and the VM's disk only {disk_mib}; request a larger disk"
        )));
    }
    Ok(())
}

fn read_image(dir: &Path) -> io::Result<Image> {
    let ImageFiles { kernel, initramfs, rootfs, .. } = ImageFiles::in_dir(dir);
    let sizes = [kernel, initramfs, rootfs].map(|path| fs::metadata(path).map(|metadata| metadata.len()));
    Ok(Image { bytes: sizes.into_iter().sum::<io::Result<u64>>()?, last_used: Some(fs::metadata(dir)?.modified()?) })
}

fn remove_dir(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path) {
        tracing::warn!(path = %path.display(), %error, "cannot delete a guest image; retrying at the next start");
    }
}
