//! Assembles a guest image from a kernel and a root file system.
//!
//! The initramfs contains busybox, the drivers and `init.sh`, which mounts the drives and configures the network. The
//! root file system therefore needs neither udev nor a DHCP client.

use super::{GuestImage, invalid};
use crate::initramfs::{CpioArchive, DIRECTORY_MODE, EXECUTABLE_MODE, FILE_MODE};
use crate::{CacheOptions, Error, file_system, files, kernel};
use compute_api::vm_image::{INITRAMFS_FILE, KERNEL_FILE, MANIFEST_FILE, Manifest, PinnedFile, ROOTFS_FILE};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const IMAGE_FILES: [&str; 4] = [KERNEL_FILE, INITRAMFS_FILE, ROOTFS_FILE, MANIFEST_FILE];

/// The free space of a root file system before the guest grows it.
pub(super) const ROOTFS_FREE_MIB: u64 = 64;

/// The parts of an image.
pub(super) struct Parts {
    pub marker: String,
    pub kernel: Vec<u8>,
    /// The kernel modules for the drives and the network card, in load order.
    pub modules: Vec<PathBuf>,
    /// A statically linked busybox.
    pub busybox: PathBuf,
    /// The root file system.
    pub rootfs: PathBuf,
}

impl GuestImage {
    /// Builds an image in `dir` from the directory tree `root` and the node kernel in `cache_dir`, which is fetched if
    /// necessary. Blocks.
    ///
    /// The tree must contain `/sbin/init`, a static `/bin/busybox` and `/etc/swc-image`. Its files keep their owners.
    /// The guest can load no further kernel modules.
    ///
    /// # Errors
    /// When `dir` is not empty, a file is missing, or no kernel is available.
    pub fn build_from_tree(dir: &Path, root: &Path, cache_dir: &Path) -> Result<Self, Error> {
        let kernel = ensure_kernel(&CacheOptions::new(cache_dir, PathBuf::new()))?;
        let modules = ["base", "iso"].iter().filter_map(|set| kernel.manifest.sets.get(*set)).flatten();
        build(dir, false, |work_dir| {
            let rootfs = work_dir.join(ROOTFS_FILE);
            file_system::pack(root, &rootfs, ROOTFS_FREE_MIB)?;
            Ok(Parts {
                marker: read_marker(&root.join("etc/swc-image"))?,
                kernel: read(&kernel.image)?,
                modules: modules.map(|name| kernel.modules_dir.join(name)).collect(),
                busybox: root.join("bin/busybox"),
                rootfs,
            })
        })
    }
}

/// Returns the cached kernel, and fetches it if necessary.
fn ensure_kernel(options: &CacheOptions) -> Result<kernel::Kernel, Error> {
    let _lock = options.lock(&|| true)?;
    kernel::ensure(options)
}

/// Builds an image from the parts that `create_parts` leaves in a temporary directory. `dir` changes atomically. With
/// `replace`, it may contain an earlier image.
pub(super) fn build(
    dir: &Path,
    replace: bool,
    create_parts: impl FnOnce(&Path) -> Result<Parts, Error>,
) -> Result<GuestImage, Error> {
    let dir = fs::canonicalize(dir).or_else(|_| std::path::absolute(dir)).map_err(Error::file("resolve", dir))?;
    check_destination(&dir, replace)?;
    let parent = dir.parent().ok_or_else(|| invalid(&dir, "it has no parent directory"))?;
    fs::create_dir_all(parent).map_err(Error::file("create the directory", parent))?;
    // `parent` may be the cache, which other commands clean up during the build.
    let (work_dir, _lock) = files::create_locked_temp_dir(parent)?;
    let staging_dir = work_dir.join("image");
    let built = create_parts(&work_dir)
        .and_then(|parts| write_image(&staging_dir, parts))
        .and_then(|()| check_destination(&dir, replace))
        .and_then(|has_image| {
            // Running VMs keep the old files open, so those are deleted with `work_dir` and never overwritten.
            let flags = if has_image { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
            renameat_with(CWD, &staging_dir, CWD, &dir, flags)
                .map_err(|error| Error::file("move into place", &dir)(error.into()))
        });
    files::remove(&work_dir)?;
    built?;
    files::sync_dir(parent)?;
    GuestImage::load(&dir, None)
}

/// Returns whether `dir` contains an image to replace. Fails if it contains anything else.
fn check_destination(dir: &Path, replace: bool) -> Result<bool, Error> {
    let names: Vec<_> = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries
            .and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect())
            .map_err(Error::file("read", dir))?,
    };
    let why = if !names.iter().all(|name| IMAGE_FILES.iter().any(|file| name == file)) {
        "it contains other files; choose a new directory"
    } else if !names.is_empty() && !replace {
        "it already contains an image; pass --replace or choose a new directory"
    } else {
        return Ok(!names.is_empty());
    };
    Err(Error::file("build a guest image in", dir)(io::Error::other(why)))
}

fn write_image(dir: &Path, parts: Parts) -> Result<(), Error> {
    fs::create_dir(dir).map_err(Error::file("create the directory", dir))?;
    files::write_atomically(&dir.join(KERNEL_FILE), &[&parts.kernel])?;
    files::write_atomically(&dir.join(INITRAMFS_FILE), &[&build_initramfs(&parts)?])?;
    let rootfs = dir.join(ROOTFS_FILE);
    fs::rename(&parts.rootfs, &rootfs)
        .and_then(|()| durable_files::sync(&rootfs))
        .map_err(Error::file("write", &rootfs))?;
    let pin =
        |name: &str| Ok::<_, Error>(PinnedFile { file: name.to_owned(), sha256: files::sha256_file(&dir.join(name))? });
    let manifest = Manifest::new(parts.marker, pin(KERNEL_FILE)?, pin(INITRAMFS_FILE)?, pin(ROOTFS_FILE)?);
    let json = serde_json::to_vec_pretty(&manifest).expect("a manifest is valid JSON");
    files::write_atomically(&dir.join(MANIFEST_FILE), &[&json, b"\n"])?;
    // An image contains no secrets, and the bidder may run as another user.
    IMAGE_FILES.map(|name| dir.join(name)).iter().try_for_each(|path| {
        fs::set_permissions(path, Permissions::from_mode(0o644)).map_err(Error::file("set the mode of", path))
    })
}

fn build_initramfs(parts: &Parts) -> Result<Vec<u8>, Error> {
    let mut archive = CpioArchive::default();
    for directory in ["bin", "dev", "modules", "proc", "root"] {
        archive.add(directory, DIRECTORY_MODE, b"");
    }
    archive.add("bin/busybox", EXECUTABLE_MODE, &read(&parts.busybox)?);
    archive.add("init", EXECUTABLE_MODE, include_bytes!("init.sh"));
    for (index, module) in parts.modules.iter().enumerate() {
        archive.add(&format!("modules/{index:02}.ko"), FILE_MODE, &read(module)?);
    }
    Ok(archive.finish())
}

pub(super) fn read_marker(path: &Path) -> Result<String, Error> {
    Ok(String::from_utf8_lossy(&read(path)?).lines().next().unwrap_or_default().to_owned())
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(Error::file("read", path))
}
