//! The stored description of a Firecracker machine, and the files that it names.

use crate::qemu::VmConfig;
use crate::{Error, HostOptions, files};
use compute_api::MachineId;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};

/// The presence of this file distinguishes a machine of Firecracker from one of QEMU.
const SETUP_FILE: &str = "firecracker.json";
const ROOT_DISK_FILE: &str = "root.img";
const ELF_MAGIC: [u8; 4] = *b"\x7fELF";

/// Everything that is needed to start a machine's process, also after its guest has rebooted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub program: PathBuf,
    pub(super) machine_id: String,
    pub(super) cpus: u32,
    pub memory_mib: u32,
    pub(super) nested_virtualization: bool,
    pub(super) has_balloon: bool,
    pub(super) kernel: PathBuf,
    pub(super) initramfs: Option<PathBuf>,
    pub(super) kernel_command_line: String,
    /// In the order in which the guest finds them.
    pub(super) drives: Vec<Drive>,
    /// The TCP endpoints that the egress filter must allow.
    pub(super) required_endpoints: Vec<SocketAddrV4>,
}

/// A raw image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Drive {
    pub serial: String,
    pub path: PathBuf,
    pub writable: bool,
}

impl Setup {
    pub(super) fn new(
        program: PathBuf,
        id: &MachineId,
        guest: VmConfig,
        required_endpoints: Vec<SocketAddrV4>,
    ) -> Result<Self, Error> {
        require_elf_kernel(&guest.kernel)?;
        let drives = guest.drives.into_iter();
        Ok(Self {
            program,
            machine_id: id.0.clone(),
            cpus: guest.cpus,
            memory_mib: guest.memory_mib,
            nested_virtualization: guest.cpu_features.nested_virtualization,
            has_balloon: guest.has_balloon,
            kernel: guest.kernel,
            initramfs: guest.initramfs,
            kernel_command_line: format!("console={} {}", guest.platform.console(), guest.kernel_command_line),
            drives: drives
                .map(|drive| Drive { serial: drive.serial, path: drive.path, writable: drive.writable })
                .collect(),
            required_endpoints,
        })
    }

    /// Returns whether Firecracker runs the machine in `dir`.
    pub(crate) fn exists(dir: &Path) -> bool {
        dir.join(SETUP_FILE).exists()
    }

    pub(crate) fn read(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(SETUP_FILE);
        let json = fs::read(&path).map_err(Error::file("read", &path))?;
        serde_json::from_slice(&json)
            .map_err(|error| Error::file("parse", &path)(io::Error::new(ErrorKind::InvalidData, error)))
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(SETUP_FILE);
        let json = serde_json::to_vec(self)
            .map_err(|error| Error::file("write", &path)(io::Error::new(ErrorKind::InvalidData, error)))?;
        files::write_atomically(&path, &[&json])
    }

    /// Links the shared files into `dir`, so that a reboot finds them after the image or the cache has been replaced.
    pub(super) fn retain_boot_files(&mut self, dir: &Path) -> Result<(), Error> {
        let drives = self.drives.iter_mut().map(|drive| (format!("{}.img", drive.serial), &mut drive.path));
        let initramfs = self.initramfs.as_mut().map(|path| ("initramfs".to_owned(), path));
        for (name, path) in drives.chain(initramfs).chain([("kernel".to_owned(), &mut self.kernel)]) {
            if path.starts_with(dir) {
                continue;
            }
            let (source, target) = (fs::canonicalize(&*path).map_err(Error::file("resolve", path))?, dir.join(name));
            // The file may be on another file system, or belong to another user.
            if fs::hard_link(&source, &target).is_err() {
                copy(&source, &target)?;
            }
            *path = target;
        }
        Ok(())
    }
}

/// Replaces the overlay of a guest, which Firecracker cannot read, with a copy of its base image that has `disk_mib`.
pub(super) fn copy_base_image(
    dir: &Path,
    guest: &mut VmConfig,
    disk_mib: u32,
    options: &HostOptions,
) -> Result<(), Error> {
    for drive in &mut guest.drives {
        let Some(base) = drive.base.take() else { continue };
        let image_mib = fs::metadata(&base).map_err(Error::file("read", &base))?.len() >> 20;
        files::require_free_space(dir, image_mib + options.min_free_state_mib)?;
        drive.path = dir.join(ROOT_DISK_FILE);
        copy(&base, &drive.path)?.set_len(u64::from(disk_mib) << 20).map_err(Error::file("extend", &drive.path))?;
    }
    Ok(())
}

/// Copies a file without its holes. The copy shares the blocks of the original if the file system can do that.
fn copy(source: &Path, target: &Path) -> Result<File, Error> {
    let (original, copy) = (File::open(source).map_err(Error::file("read", source))?, files::create(target, 0o600)?);
    if rustix::fs::ioctl_ficlone(&copy, &original).is_err() {
        os_linux::sparse::copy(&original, &copy).map_err(Error::file("write", target))?;
    }
    Ok(copy)
}

fn require_elf_kernel(path: &Path) -> Result<(), Error> {
    let mut magic = Vec::new();
    let read_magic = |file: File| file.take(ELF_MAGIC.len() as u64).read_to_end(&mut magic);
    File::open(path).and_then(read_magic).map_err(Error::file("read", path))?;
    if magic != ELF_MAGIC {
        let cause = format!("{} is not an uncompressed ELF kernel (vmlinux), which Firecracker needs", path.display());
        return Err(Error::Kernel(cause));
    }
    Ok(())
}
