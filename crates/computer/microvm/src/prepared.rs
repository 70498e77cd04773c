//! What every machine boots from, made once per provider.

use crate::guest::Hardware;
use crate::{Acceleration, Error, HostOptions, Size, acceleration, files, initramfs, kernel, template};
use std::fs::{self, File};
use std::path::PathBuf;

/// Kernel, root and how to run them.
#[derive(Clone, Debug)]
pub(crate) struct Prepared {
    /// What QEMU boots.
    pub kernel: PathBuf,
    /// The root.
    pub initramfs: PathBuf,
    /// KVM or emulation.
    pub acceleration: Acceleration,
}

/// Makes what is missing in the cache, and gives up soon when it is not `wanted` any more. Processes that share a cache
/// take turns.
pub(crate) fn prepare(options: &HostOptions, wanted: &dyn Fn() -> bool) -> Result<Prepared, Error> {
    // The quickest to fail comes first.
    initramfs::read_agent(&options.agent_binary)?;
    for archive in &options.image_archives {
        fs::File::open(archive).map_err(Error::file("read the image archive", archive))?;
    }
    let _lock = lock(options, wanted)?;
    let kernel = kernel::ensure(options)?;
    let initramfs = initramfs::ensure(options, &kernel)?;
    let acceleration = acceleration::choose(options, &kernel, wanted)?;
    Ok(Prepared { kernel: kernel.image, initramfs, acceleration })
}

/// Makes everything that the first machine of this size needs, without a state directory. Blocks. The answer is why
/// machines must boot that could be copies.
///
/// # Errors
/// Whatever keeps machines from starting on this host.
pub fn prepare_host(options: &HostOptions, size: Size) -> Result<Option<Error>, Error> {
    let prepared = prepare(options, &|| true)?;
    let hardware = Hardware { size, disk_mib: options.default_disk_mib };
    Ok(template::ensure(options, &prepared, hardware, &|| true).err())
}

/// The kernel and how to run it, for a machine with a root of its own.
pub(crate) fn prepare_kernel(options: &HostOptions) -> Result<(PathBuf, Acceleration), Error> {
    let wanted = || true;
    let _lock = lock(options, &wanted)?;
    let kernel = kernel::ensure(options)?;
    let acceleration = acceleration::choose(options, &kernel, &wanted)?;
    Ok((kernel.image, acceleration))
}

/// Has the cache for this process alone until the answer is dropped.
fn lock(options: &HostOptions, wanted: &dyn Fn() -> bool) -> Result<File, Error> {
    files::make_dir(&options.cache_dir)?;
    let path = options.cache_dir.join("lock");
    let limit = options.fetch_timeout + options.kvm_probe_timeout + options.tcg_probe_timeout;
    let lock = files::lock(&path, limit, wanted)?.ok_or(Error::Locked { path, limit })?;
    for dir in ["", "kernels", "initramfs"] {
        files::remove_unfinished(&options.cache_dir.join(dir))?;
    }
    Ok(lock)
}
