//! Mounts images as read-only volumes, and protects their layers from garbage collection.

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::mount::MountFlags;

/// The layers of each image volume, by mount point. A volume is in use until its mount point is removed.
#[derive(Debug, Default)]
pub(crate) struct ImageVolumes(Mutex<HashMap<PathBuf, Vec<PathBuf>>>);

impl ImageVolumes {
    pub(crate) fn is_mounted(&self, target: &Path) -> bool {
        self.current().contains_key(target)
    }

    /// Mounts `layers`, given lowest first, unless `target` is already mounted. Blocks.
    pub(crate) fn mount(&self, layers: Vec<PathBuf>, target: PathBuf) -> io::Result<()> {
        let mut volumes = self.current();
        if volumes.contains_key(&target) {
            return Ok(());
        }
        fs::create_dir_all(&target)?;
        if !layers.is_empty() {
            // A read-only overlay needs two layers, so the empty mount point serves as the lowest. Descriptors keep the
            // options below the kernel's limit of one page.
            let directories = layers.iter().rev().chain([&target]).map(File::open).collect::<io::Result<Vec<_>>>()?;
            let paths: Vec<_> = directories.iter().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd())).collect();
            let options = CString::new(format!("lowerdir={}", paths.join(":")))?;
            let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
            rustix::mount::mount("overlay", &target, "overlay", flags, options.as_c_str())?;
        }
        volumes.insert(target, layers);
        Ok(())
    }

    pub(super) fn layers_in_use(&self) -> Vec<PathBuf> {
        self.current().values().flatten().cloned().collect()
    }

    fn current(&self) -> MutexGuard<'_, HashMap<PathBuf, Vec<PathBuf>>> {
        let mut volumes = self.0.lock();
        volumes.retain(|target, _| target.exists());
        volumes
    }
}
