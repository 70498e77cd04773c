//! The files and QEMU configuration of a node's VM.

use crate::acceleration::TRANSLATION_CACHE_MIB;
use crate::prepared::Prepared;
use crate::qemu::{Drive, Guest, Memory};
use crate::{Error, HostOptions, files};
use node_api::disk::NODE_DISK_SERIAL;
use os_linux::ext4::{self, Durability};
use std::path::{Path, PathBuf};

pub(crate) const RECORD: &str = "record.json";
pub(crate) const DISK: &str = "disk.img";
pub(crate) const SEED: &str = "seed.iso";
pub(crate) const JOIN: &str = "join.img";
pub(crate) const CONSOLE: &str = "console.log";
pub(crate) const LOG: &str = "qemu.log";

const COMMAND_LINE: &str = "console=ttyS0 quiet panic=-1 cryptomgr.notests";

/// The CPUs and memory of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory, in MiB.
    pub memory_mib: u32,
}

/// The CPUs, memory and disk of a machine. Each combination has its own snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hardware {
    pub size: Size,
    pub disk_mib: u32,
}

/// Creates the node's disk: a sparse file with an empty file system.
pub(crate) fn create_disk(dir: &Path, disk_mib: u32) -> Result<(), Error> {
    let path = dir.join(DISK);
    files::create(&path, 0o600)?
        .set_len(u64::from(disk_mib) << 20)
        .and_then(|()| ext4::format(&path, Durability::Scratch))
        .map_err(Error::file("format", &path))
}

/// Returns a QEMU process name that is unique to the directory.
pub(crate) fn process_name(dir: &Path) -> String {
    format!("sw-{}", &files::sha256(dir.as_os_str().as_encoded_bytes())[..24])
}

/// Writes the seed and join drives.
pub(crate) fn write_drives(dir: &Path, seed: &[u8], join: &[u8]) -> Result<(), Error> {
    files::write_atomically(&dir.join(SEED), &[seed])?;
    files::write_atomically(&dir.join(JOIN), &[join])
}

/// Builds the configuration of the VM in `dir`.
pub(crate) fn guest(dir: &Path, size: Size, memory: Memory, prepared: &Prepared, options: &HostOptions) -> Guest {
    let drive = |serial: String, path: PathBuf| Drive { serial, path, writable: false };
    let mut drives = vec![drive("cidata".to_owned(), dir.join(SEED)), drive("join".to_owned(), dir.join(JOIN))];
    for (index, archive) in options.image_archives.iter().enumerate() {
        drives.push(drive(format!("image{index}"), archive.clone()));
    }
    drives.push(Drive { serial: NODE_DISK_SERIAL.to_owned(), path: dir.join(DISK), writable: true });
    Guest {
        name: process_name(dir),
        acceleration: prepared.acceleration,
        translation_cache_mib: TRANSLATION_CACHE_MIB,
        cpus: size.cpus,
        memory_mib: size.memory_mib,
        memory,
        kernel: prepared.kernel.clone(),
        initramfs: Some(prepared.initramfs.clone()),
        command_line: COMMAND_LINE,
        node_devices: true,
        descriptors: None,
        drives,
        console: dir.join(CONSOLE),
        log: dir.join(LOG),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_directory_has_its_own_process_name() {
        assert_ne!(process_name(Path::new("/a/x")), process_name(Path::new("/b/x")));
        assert_eq!(process_name(Path::new("/a/x")).len(), 27);
    }
}
