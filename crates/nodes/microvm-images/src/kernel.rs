//! The guests' kernel: Debian's cloud kernel or the operator's own, kept in the cache directory as an uncompressed
//! image, the few modules that the node agent needs, and a drive with all modules.

mod archive;
mod bzimage;
mod deb;
mod download;
mod image_file;
mod kmod_index;
mod mirror;
mod module_drive;
mod modules;
mod signature;
mod source;
#[cfg(test)]
mod tests;

use crate::{Architecture, CacheOptions, Error, files};
use image_file::{ImageFile, find_kernel_image, image_architecture};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

pub use archive::find_package_name;
pub(crate) use bzimage::unpack_image;
pub use source::{KernelMirror, KernelSource, check_source, install_hint};

const LOG_TARGET: &str = "microvm::kernel";

/// The format version of the cache directory.
const CACHE_FORMAT_VERSION: u32 = 3;
/// Maximum number of cached kernels. A replaced kernel is kept because a running server still boots machines with it.
const MAX_CACHED_KERNELS: usize = 4;

const MANIFEST_FILE: &str = "kernel.json";
const IMAGE_FILE: &str = "vmlinux";
/// The manifest does not list this file, so that releases with and without the drive can share a cache entry.
const MODULE_DRIVE_FILE: &str = "modules.ext4";

/// A kernel in the cache.
#[derive(Clone, Debug)]
pub struct Kernel {
    /// The kernel image.
    pub image: PathBuf,
    /// The directory of the modules for the initramfs.
    pub modules_dir: PathBuf,
    /// The description of the cache entry.
    pub manifest: Manifest,
}

impl Kernel {
    /// Returns the drive with all modules. A kernel that an earlier release has cached has none.
    pub fn module_drive(&self) -> Option<PathBuf> {
        Some(self.image.with_file_name(MODULE_DRIVE_FILE)).filter(|path| path.exists())
    }
}

/// The metadata of a cached kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The [`CACHE_FORMAT_VERSION`] with which the kernel was stored.
    layout: u32,
    /// The value of [`modules::MODULE_SETS`] when the kernel was stored. A difference invalidates it.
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
    /// The module file names of each set (a named group that a node loads together), in load order.
    pub sets: BTreeMap<String, Vec<String>>,
}

/// The result of `microvm::refresh_kernel`.
#[derive(Clone, Debug)]
pub struct RefreshedKernel {
    /// The package name, or `local`.
    pub package: String,
    /// The package version, or the release of a local kernel.
    pub version: String,
    /// Whether it differs from the kernel that was cached before.
    pub changed: bool,
}

/// Downloads the kernel package through apt.
type AptFetch = fn(&CacheOptions, &Path) -> Result<archive::Package, Error>;

/// The meta package of Debian's cloud kernel.
pub fn default_package(architecture: Architecture) -> String {
    format!("linux-image-cloud-{architecture}")
}

/// The architecture in the name of a kernel package, or else the host's.
pub fn package_architecture(package: &str) -> Architecture {
    package.split('-').find_map(|word| word.parse().ok()).unwrap_or(Architecture::NATIVE)
}

/// Replaces the cached kernel with the newest one of its source. Takes the cache's lock.
pub fn refresh(options: &CacheOptions) -> Result<RefreshedKernel, Error> {
    files::create_dir(&options.cache_dir)?;
    let (path, timeout) = (options.cache_dir.join("lock"), options.fetch_timeout);
    let _lock = files::lock(&path, timeout, &|| true)?.ok_or(Error::Locked { path, limit: timeout })?;
    files::remove_temp_files(&kernels_dir(options))?;
    let previous = cached(options)?;
    let manifest = install(options, archive::fetch_latest)?.manifest;
    let changed = previous.is_none_or(|previous| previous.manifest != manifest);
    Ok(RefreshedKernel { package: manifest.package, version: manifest.version, changed })
}

/// The cached kernel, or a newly fetched one. The caller holds the cache's lock.
pub fn ensure(options: &CacheOptions) -> Result<Kernel, Error> {
    cached(options)?.map_or_else(|| install(options, archive::fetch), Ok)
}

/// Like [`ensure`], but fetches a cached kernel again if it has no module drive. If that fails, returns the cached
/// kernel, so that an upgraded host without access to the kernel's source still starts nodes.
pub fn ensure_with_module_drive(options: &CacheOptions) -> Result<Kernel, Error> {
    match cached(options)? {
        None => install(options, archive::fetch),
        Some(kernel) if kernel.module_drive().is_some() => Ok(kernel),
        // The host's package lists may be older than a refreshed kernel.
        Some(kernel) => install(options, archive::fetch_latest).or_else(|error| {
            let error = runtime::error_chain(&error);
            tracing::warn!(
                target: LOG_TARGET,
                error,
                "cannot fetch the kernel's modules, so Pods cannot load any; run `host refresh-kernel`"
            );
            Ok(kernel)
        }),
    }
}

fn install(options: &CacheOptions, apt_fetch: AptFetch) -> Result<Kernel, Error> {
    let (kernels_path, pointer_file) = (kernels_dir(options), pointer_file_path(options)?);
    files::create_dir(&kernels_path)?;
    files::require_free_space(&kernels_path, options.min_free_cache_mib)?;
    let work_dir = files::temp_path(&kernels_path);
    let built = build_cache_entry(options, apt_fetch, &work_dir);
    files::remove(&work_dir)?;
    let name = built?;
    files::write_atomically(&pointer_file, &[name.as_bytes()])?;
    evict(&kernels_path, &name)?;
    load_verified(&kernels_path.join(name))
        .ok_or_else(|| Error::Kernel("the kernel that was just stored does not verify".to_owned()))
}

/// Removes the oldest kernels other than `keep` and the current one of each architecture.
fn evict(kernels_path: &Path, keep: &str) -> Result<(), Error> {
    let pointer_files =
        Architecture::ALL.iter().map(|architecture| kernels_path.join(pointer_file_name(*architecture)));
    let mut kept: BTreeSet<_> = pointer_files.filter_map(|path| fs::read_to_string(path).ok()).collect();
    kept.insert(keep.to_owned());
    let is_kept = |entry: &fs::DirEntry| kept.contains(&*entry.file_name().to_string_lossy());
    let entries = fs::read_dir(kernels_path).map_err(Error::file("read", kernels_path))?.flatten();
    let mut others: Vec<_> = entries.filter(|entry| !is_kept(entry) && entry.path().is_dir()).collect();
    others.sort_by_cached_key(|entry| entry.metadata().and_then(|dir| dir.modified()).ok());
    others.iter().rev().skip(MAX_CACHED_KERNELS - kept.len()).try_for_each(|entry| files::remove(&entry.path()))
}

/// The verified kernel in the cache; `None` if it is missing, damaged or outdated.
pub fn cached(options: &CacheOptions) -> Result<Option<Kernel>, Error> {
    let pointer_file = pointer_file_path(options)?;
    match fs::read_to_string(&pointer_file) {
        Ok(name) => Ok(load_verified(&kernels_dir(options).join(name.trim()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::file("read", &pointer_file)(error)),
    }
}

/// Returns the path of the file that holds the name of the current kernel's directory. Each local kernel has a separate
/// pointer file, keyed by its content, so that it neither replaces the downloaded kernel nor goes stale.
fn pointer_file_path(options: &CacheOptions) -> Result<PathBuf, Error> {
    let KernelSource::Local(path) = &options.kernel_source else {
        return Ok(kernels_dir(options).join(pointer_file_name(options.architecture())));
    };
    let file = if path.is_dir() { find_kernel_image(path)?.path } else { path.clone() };
    Ok(kernels_dir(options).join(format!("local-{}", files::sha256_file(&file)?)))
}

fn pointer_file_name(architecture: Architecture) -> String {
    if architecture == Architecture::default() { "current".to_owned() } else { format!("current-{architecture}") }
}

fn load_verified(dir: &Path) -> Option<Kernel> {
    let manifest = serde_json::from_slice(&fs::read(dir.join(MANIFEST_FILE)).ok()?).ok()?;
    let kernel = Kernel { image: dir.join(IMAGE_FILE), modules_dir: dir.join("modules"), manifest };
    let has_sha256 = |path: &Path, hash: &String| files::sha256_file(path).is_ok_and(|actual| actual == *hash);
    let valid = kernel.manifest.layout == CACHE_FORMAT_VERSION
        && kernel.manifest.requested == requested_modules()
        && has_sha256(&kernel.image, &kernel.manifest.image_sha256)
        && kernel.manifest.modules.iter().all(|(name, hash)| has_sha256(&kernel.modules_dir.join(name), hash));
    valid.then_some(kernel)
}

fn requested_modules() -> BTreeMap<String, Vec<String>> {
    let to_strings = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    modules::MODULE_SETS.iter().map(|(set, names)| ((*set).to_owned(), to_strings(names))).collect()
}

fn kernels_dir(options: &CacheOptions) -> PathBuf {
    options.cache_dir.join("kernels")
}

/// Returns the directory with the kernel's files, and the package if one was downloaded.
fn fetch_and_unpack(
    options: &CacheOptions,
    apt_fetch: AptFetch,
    work_dir: &Path,
) -> Result<(PathBuf, Option<archive::Package>), Error> {
    let unpacked_dir = work_dir.join("tree");
    let package = match source::select(options, work_dir) {
        KernelSource::Local(path) if path.is_dir() => return Ok((path, None)),
        KernelSource::Local(path) => {
            return deb::unpack(&path, &unpacked_dir, work_dir, options).map(|()| (unpacked_dir, None));
        }
        KernelSource::Mirror(mirror) => {
            let package = mirror::fetch(&mirror, options, work_dir)?;
            package.files.iter().try_for_each(|file| deb::unpack(file, &unpacked_dir, work_dir, options))?;
            package
        }
        KernelSource::Auto => {
            let package = apt_fetch(options, work_dir)?;
            package.files.iter().try_for_each(|file| archive::unpack(file, &unpacked_dir, work_dir, options))?;
            package
        }
    };
    tracing::info!(
        target: LOG_TARGET,
        package = package.name,
        version = package.version,
        "downloaded the guest kernel"
    );
    package.files.iter().try_for_each(|file| files::remove(file))?;
    Ok((unpacked_dir, Some(package)))
}

/// Fetches a kernel into `work_dir`, stores its image and modules in the cache, and returns the entry's name.
fn build_cache_entry(options: &CacheOptions, apt_fetch: AptFetch, work_dir: &Path) -> Result<String, Error> {
    files::create_dir(work_dir)?;
    let (unpacked_dir, package) = fetch_and_unpack(options, apt_fetch, work_dir)?;
    let ImageFile { path: vmlinuz_path, release } = find_kernel_image(&unpacked_dir)?;
    let (package, version) = package.map_or(("local".to_owned(), release), |package| (package.name, package.version));
    let bytes = fs::read(&vmlinuz_path).map_err(Error::file("read", &vmlinuz_path))?;
    let expected = options.architecture();
    if let Some(actual) = image_architecture(&bytes).filter(|actual| *actual != expected) {
        return Err(Error::Kernel(format!("{package} {version} is for {actual}, but the guests are {expected}")));
    }
    let image = unpack_image(bytes);

    let staging_dir = work_dir.join("result");
    let modules_dir = staging_dir.join("modules");
    files::create_dir(&modules_dir)?;
    let image_path = staging_dir.join(IMAGE_FILE);
    files::write_atomically(&image_path, &[&image])?;
    let module_tree = modules::ModuleTree::read(&unpacked_dir)?;
    let mut manifest = Manifest {
        layout: CACHE_FORMAT_VERSION,
        requested: requested_modules(),
        package,
        version,
        image_sha256: files::sha256(&image),
        modules: BTreeMap::new(),
        sets: BTreeMap::new(),
    };
    for (set, names) in modules::MODULE_SETS {
        let mut load_order = Vec::new();
        for module in module_tree.with_dependencies(names, work_dir, options)? {
            let file = format!("{}.ko", module.name);
            if !manifest.modules.contains_key(&file) {
                files::write_atomically(&modules_dir.join(&file), &[&module.bytes])?;
                manifest.modules.insert(file.clone(), files::sha256(&module.bytes));
            }
            load_order.push(file);
        }
        manifest.sets.insert((*set).to_owned(), load_order);
    }
    let json = serde_json::to_vec_pretty(&manifest).map_err(|error| Error::Kernel(error.to_string()))?;
    files::write_atomically(&staging_dir.join(MANIFEST_FILE), &[&json])?;

    let name = format!("{}_{}", directory_name(&manifest), &files::sha256(&json)[..12]);
    let destination = kernels_dir(options).join(&name);
    if let Some(existing) = load_verified(&destination) {
        // Unchanged, and possibly in use.
        if existing.module_drive().is_none() {
            module_drive::build(&module_tree, &destination.join(MODULE_DRIVE_FILE), work_dir, options)?;
        }
        return Ok(name);
    }
    module_drive::build(&module_tree, &staging_dir.join(MODULE_DRIVE_FILE), work_dir, options)?;
    files::remove(&destination)?;
    fs::rename(&staging_dir, &destination).map_err(Error::file("move into place", &destination))?;
    files::sync_dir(&kernels_dir(options))?;
    Ok(name)
}

fn directory_name(manifest: &Manifest) -> String {
    let sanitize = |text: &str| -> String {
        text.chars().map(|c| if c.is_ascii_alphanumeric() || ".+-".contains(c) { c } else { '_' }).collect()
    };
    format!("{}_{}", sanitize(&manifest.package), sanitize(&manifest.version))
}
