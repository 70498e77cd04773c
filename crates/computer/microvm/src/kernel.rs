//! The guests' kernel: Debian's cloud kernel or the operator's own, reduced to an uncompressed image and the few
//! modules that a node needs, and kept in the cache directory.

mod archive;
mod bzimage;
mod deb;
mod mirror;
mod modules;
mod source;
#[cfg(test)]
mod tests;

use crate::{Error, HostOptions, files};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) use archive::available;
pub(crate) use source::check_source;
pub use source::{KernelMirror, KernelSource};

/// The format version of the cache directory.
const LAYOUT: u32 = 3;
/// Replaced kernels stay for a while, because a running server boots the one that it started with.
const MAX_CACHED_KERNELS: usize = 4;

const MANIFEST: &str = "kernel.json";
const IMAGE: &str = "vmlinux";

/// A kernel in the cache.
#[derive(Clone, Debug)]
pub(crate) struct Kernel {
    /// The kernel image.
    pub image: PathBuf,
    pub modules_dir: PathBuf,
    pub manifest: Manifest,
}

/// The metadata of a cached kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    layout: u32,
    /// The value of [`modules::SETS`] when the kernel was stored. A difference invalidates it.
    #[serde(default)]
    requested: BTreeMap<String, Vec<String>>,
    /// The package it comes from.
    pub package: String,
    /// That package's version.
    pub version: String,
    /// SHA-256 of the image.
    pub image_sha256: String,
    /// SHA-256 of each module by file name.
    pub modules: BTreeMap<String, String>,
    /// For each set, file names in load order.
    pub sets: BTreeMap<String, Vec<String>>,
}

/// The result of [`refresh_kernel`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RefreshedKernel {
    /// The package name, or `local`.
    pub package: String,
    /// The package version, or the release of a local kernel.
    pub version: String,
    /// Whether it differs from the kernel that was cached before.
    pub changed: bool,
}

/// Downloads the kernel package through apt.
type AptFetch = fn(&HostOptions, &Path) -> Result<archive::Package, Error>;

/// Replaces the cached kernel with the newest one of its source. Providers that are opened later use it. Blocks.
///
/// # Errors
/// When the kernel cannot be fetched or verified, or lacks a module. The cached kernel then stays in use.
pub fn refresh_kernel(options: &HostOptions) -> Result<RefreshedKernel, Error> {
    files::create_dir(&options.cache_dir)?;
    let (path, limit) = (options.cache_dir.join("lock"), options.fetch_timeout);
    let _lock = files::lock(&path, limit, &|| true)?.ok_or(Error::Locked { path, limit })?;
    files::remove_temp_files(&kernels_dir(options))?;
    let before = cached(options)?;
    let manifest = install(options, archive::fetch_latest)?.manifest;
    let changed = before.is_none_or(|before| before.manifest != manifest);
    Ok(RefreshedKernel { package: manifest.package, version: manifest.version, changed })
}

/// The cached kernel, or a newly fetched one. The caller holds the cache's lock.
pub(crate) fn ensure(options: &HostOptions) -> Result<Kernel, Error> {
    cached(options)?.map_or_else(|| install(options, archive::fetch), Ok)
}

fn install(options: &HostOptions, apt: AptFetch) -> Result<Kernel, Error> {
    let (kernels, pointer) = (kernels_dir(options), pointer(options)?);
    files::create_dir(&kernels)?;
    files::require_free(&kernels, options.min_free_cache_mib)?;
    let work = files::temp_path(&kernels);
    let built = build(options, apt, &work);
    files::remove(&work)?;
    let name = built?;
    files::write_atomically(&pointer, &[name.as_bytes()])?;
    evict(&kernels, &name)?;
    load(&kernels.join(name)).ok_or_else(|| Error::Kernel("the kernel that was just stored does not verify".to_owned()))
}

/// Removes the oldest kernels other than `keep`.
fn evict(kernels: &Path, keep: &str) -> Result<(), Error> {
    let entries = fs::read_dir(kernels).map_err(Error::file("read", kernels))?.flatten();
    let mut others: Vec<_> = entries.filter(|entry| entry.file_name() != keep && entry.path().is_dir()).collect();
    others.sort_by_cached_key(|entry| entry.metadata().and_then(|dir| dir.modified()).ok());
    others.iter().rev().skip(MAX_CACHED_KERNELS - 1).try_for_each(|entry| files::remove(&entry.path()))
}

/// The verified kernel in the cache; `None` if it is missing, damaged or outdated.
pub(crate) fn cached(options: &HostOptions) -> Result<Option<Kernel>, Error> {
    let pointer = pointer(options)?;
    match fs::read_to_string(&pointer) {
        Ok(name) => Ok(load(&kernels_dir(options).join(name.trim()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::file("read", &pointer)(error)),
    }
}

/// The file that names the kernel's directory. A local kernel has its own, keyed by content, so that it neither
/// replaces the downloaded kernel nor goes stale.
fn pointer(options: &HostOptions) -> Result<PathBuf, Error> {
    let KernelSource::Local(path) = &options.kernel_source else { return Ok(kernels_dir(options).join("current")) };
    let file = if path.is_dir() { find_kernel(&path.join("boot"))? } else { path.clone() };
    Ok(kernels_dir(options).join(format!("local-{}", files::sha256_file(&file)?)))
}

fn load(dir: &Path) -> Option<Kernel> {
    let manifest = serde_json::from_slice(&fs::read(dir.join(MANIFEST)).ok()?).ok()?;
    let kernel = Kernel { image: dir.join(IMAGE), modules_dir: dir.join("modules"), manifest };
    let same = |path: &Path, hash: &String| files::sha256_file(path).is_ok_and(|found| found == *hash);
    let valid = kernel.manifest.layout == LAYOUT
        && kernel.manifest.requested == requested_modules()
        && same(&kernel.image, &kernel.manifest.image_sha256)
        && kernel.manifest.modules.iter().all(|(name, hash)| same(&kernel.modules_dir.join(name), hash));
    valid.then_some(kernel)
}

fn requested_modules() -> BTreeMap<String, Vec<String>> {
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    modules::SETS.iter().map(|(set, names)| ((*set).to_owned(), owned(names))).collect()
}

fn kernels_dir(options: &HostOptions) -> PathBuf {
    options.cache_dir.join("kernels")
}

/// Returns the directory with the kernel's files, and the package if one was downloaded.
fn obtain(options: &HostOptions, apt: AptFetch, work: &Path) -> Result<(PathBuf, Option<archive::Package>), Error> {
    let tree = work.join("tree");
    let package = match source::select(options, work) {
        KernelSource::Local(path) if path.is_dir() => return Ok((path, None)),
        KernelSource::Local(path) => return deb::unpack(&path, &tree, work, options).map(|()| (tree, None)),
        KernelSource::Mirror(mirror) => {
            let package = mirror::fetch(&mirror, options, work)?;
            deb::unpack(&package.file, &tree, work, options)?;
            package
        }
        KernelSource::Auto => {
            let package = apt(options, work)?;
            archive::unpack(&package.file, &tree, work, options)?;
            package
        }
    };
    tracing::info!(package = package.name, version = package.version, "downloaded the guest kernel");
    files::remove(&package.file)?;
    Ok((tree, Some(package)))
}

/// Fetches a kernel into `work`, stores its image and modules in the cache, and returns the entry's name.
fn build(options: &HostOptions, apt: AptFetch, work: &Path) -> Result<String, Error> {
    files::create_dir(work)?;
    let (tree, package) = obtain(options, apt, work)?;
    let compressed = find_kernel(&tree.join("boot"))?;
    let release = compressed.file_name().unwrap_or_default().to_string_lossy().replacen("vmlinuz-", "", 1);
    let (package, version) = package.map_or(("local".to_owned(), release), |package| (package.name, package.version));
    let bytes = fs::read(&compressed).map_err(Error::file("read", &compressed))?;
    // A kernel with another compression format still boots, but more slowly.
    let image = bzimage::uncompressed(&bytes).unwrap_or(bytes);

    let result = work.join("result");
    let modules_dir = result.join("modules");
    files::create_dir(&modules_dir)?;
    let image_path = result.join(IMAGE);
    files::write_atomically(&image_path, &[&image])?;
    let tree = modules::Tree::read(&tree)?;
    let mut manifest = Manifest {
        layout: LAYOUT,
        requested: requested_modules(),
        package,
        version,
        image_sha256: files::sha256(&image),
        modules: BTreeMap::new(),
        sets: BTreeMap::new(),
    };
    for (set, names) in modules::SETS {
        let mut list = Vec::new();
        for module in tree.closure(names, work, options)? {
            let file = format!("{}.ko", module.name);
            if !manifest.modules.contains_key(&file) {
                files::write_atomically(&modules_dir.join(&file), &[&module.bytes])?;
                manifest.modules.insert(file.clone(), files::sha256(&module.bytes));
            }
            list.push(file);
        }
        manifest.sets.insert((*set).to_owned(), list);
    }
    let json = serde_json::to_vec_pretty(&manifest).map_err(|error| Error::Kernel(error.to_string()))?;
    files::write_atomically(&result.join(MANIFEST), &[&json])?;

    let name = format!("{}_{}", directory_name(&manifest), &files::sha256(&json)[..12]);
    let destination = kernels_dir(options).join(&name);
    if load(&destination).is_some() {
        // Unchanged, and possibly in use.
        return Ok(name);
    }
    files::remove(&destination)?;
    fs::rename(&result, &destination).map_err(Error::file("move into place", &destination))?;
    files::sync_dir(&kernels_dir(options))?;
    Ok(name)
}

fn directory_name(manifest: &Manifest) -> String {
    let plain = |text: &str| -> String {
        text.chars().map(|c| if c.is_ascii_alphanumeric() || ".+-".contains(c) { c } else { '_' }).collect()
    };
    format!("{}_{}", plain(&manifest.package), plain(&manifest.version))
}

fn find_kernel(boot: &Path) -> Result<PathBuf, Error> {
    let entries = fs::read_dir(boot).map_err(Error::file("read the kernel directory", boot))?.flatten();
    let images: Vec<_> = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("vmlinuz-")).collect();
    match &images[..] {
        [image] => Ok(image.path()),
        _ => Err(Error::Kernel(format!("expected one vmlinuz-* in {}, found {}", boot.display(), images.len()))),
    }
}
