//! The options and the lock of the cache directory.

use crate::{Architecture, Error, KernelSource, files, kernel};
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

/// The options for filling the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    /// The directory of kernels and initramfs images.
    pub cache_dir: PathBuf,
    /// The node agent, which becomes PID 1 of each machine.
    pub agent_binary: PathBuf,
    /// The Debian package that the kernel comes from.
    pub kernel_package: String,
    /// The source of the kernel.
    pub kernel_source: KernelSource,
    /// Free space that the disk must have before a kernel is fetched.
    pub min_free_cache_mib: u64,
    /// Maximum number of cached initramfs images.
    pub max_initramfs: usize,
    /// How long one step of fetching the kernel may take.
    pub fetch_timeout: Duration,
    /// How long another process may hold the lock for its test boots, with KVM and with emulation.
    pub probe_timeout: Duration,
}

impl CacheOptions {
    /// Creates options with the default limits, for guests of the host's architecture.
    pub fn new(cache_dir: impl Into<PathBuf>, agent_binary: impl Into<PathBuf>) -> Self {
        Self {
            cache_dir: cache_dir.into(),
            agent_binary: agent_binary.into(),
            kernel_package: kernel::default_package(Architecture::NATIVE),
            kernel_source: KernelSource::Auto,
            min_free_cache_mib: 384,
            max_initramfs: 4,
            fetch_timeout: Duration::from_secs(300),
            probe_timeout: Duration::from_secs(98),
        }
    }

    #[cfg(test)]
    pub(crate) fn with_architecture(self, architecture: Architecture) -> Self {
        Self { kernel_package: kernel::default_package(architecture), ..self }
    }

    /// The guests' architecture.
    pub(crate) fn architecture(&self) -> Architecture {
        kernel::package_architecture(&self.kernel_package)
    }

    /// Locks the cache until the returned file is dropped, and removes stale temporary files.
    pub fn lock(&self, should_continue: &dyn Fn() -> bool) -> Result<File, Error> {
        files::create_dir(&self.cache_dir)?;
        let path = self.cache_dir.join("lock");
        let timeout = self.fetch_timeout.saturating_add(self.probe_timeout);
        let lock = files::lock(&path, timeout, should_continue)?.ok_or(Error::Locked { path, limit: timeout })?;
        for dir in ["", "kernels", "initramfs"] {
            files::remove_temp_files(&self.cache_dir.join(dir))?;
        }
        Ok(lock)
    }
}
