//! Fills the host's cache with the files that all node VMs need: the guest kernel, the initramfs with the node agent,
//! and the result of probing KVM. The cache also holds a snapshot of a booted VM (a *template*), from
//! which VMs start faster than by booting.

use crate::guest::Hardware;
use crate::{
    Acceleration, Confinement, Error, HostOptions, RefreshedKernel, Severity, Size, acceleration, check, initramfs,
    kernel, template,
};
use std::fs;
use std::path::PathBuf;

/// The kernel, initramfs and accelerator for new machines.
#[derive(Clone, Debug)]
pub(crate) struct BootFiles {
    pub kernel: PathBuf,
    pub initramfs: PathBuf,
    /// The drive with all of the kernel's modules.
    pub module_drive: Option<PathBuf>,
    pub acceleration: Acceleration,
    /// An unconfined QEMU maps the template's own file, from which a balloon would remove pages that other guests use.
    pub has_balloon: bool,
}

/// Fills the cache while holding its lock. Stops early if `should_continue` returns false.
pub(crate) fn prepare(options: &HostOptions, should_continue: &dyn Fn() -> bool) -> Result<BootFiles, Error> {
    let cache = options.cache_options();
    // Run the cheap checks first.
    initramfs::read_agent(&cache)?;
    for archive in &options.image_archives {
        fs::File::open(archive).map_err(Error::file("read the image archive", archive))?;
    }
    let _lock = cache.lock(should_continue)?;
    let kernel = kernel::ensure_with_module_drive(&cache)?;
    let initramfs = initramfs::ensure(&cache, &kernel)?;
    let acceleration = acceleration::choose(options, &kernel, should_continue)?;
    let confinement = Confinement::probe().map_err(Error::file("confine", &options.qemu))?;
    let has_balloon = !matches!(confinement, Confinement::Unconfined { .. });
    Ok(BootFiles { module_drive: kernel.module_drive(), kernel: kernel.image, initramfs, acceleration, has_balloon })
}

/// Fills the cache for machines of this size, without a state directory. Blocks. Returns `Ok(Some(error))` if only the
/// snapshot failed, in which case machines boot normally.
pub fn prepare_host(options: &HostOptions, size: Size) -> Result<Option<Error>, Error> {
    // Without a test boot, a failed snapshot would be the only sign of a wrong QEMU.
    let qemu = check::check_qemu(options);
    if qemu.severity == Severity::Error {
        return Err(Error::ProgramFailed { program: "QEMU".to_owned(), detail: qemu.detail });
    }
    let boot_files = prepare(options, &|| true)?;
    let hardware = Hardware { size, disk_mib: options.default_disk_mib, cpu_features: options.cpu_features };
    Ok(template::ensure(options, &boot_files, hardware, &|| true).err())
}

/// Prepares the kernel and accelerator for a VM with its own initramfs.
pub(crate) fn prepare_kernel(options: &HostOptions) -> Result<(PathBuf, Acceleration), Error> {
    let should_continue = || true;
    let cache = options.cache_options();
    let _lock = cache.lock(&should_continue)?;
    let kernel = kernel::ensure(&cache)?;
    let acceleration = acceleration::choose(options, &kernel, &should_continue)?;
    Ok((kernel.image, acceleration))
}

/// Replaces the cached kernel with the newest one of its source. Providers that are opened later use it. Blocks.
///
/// # Errors
/// When the kernel cannot be fetched or verified, or lacks a module. The cached kernel then stays in use.
pub fn refresh_kernel(options: &HostOptions) -> Result<RefreshedKernel, Error> {
    kernel::refresh(&options.cache_options())
}
