//! The files and QEMU configuration of a node's VM.
//!
//! The host keeps each VM (a *machine*) in its own directory, with its saved state (`record.json`), drives and logs.
//! The guest reads its boot configuration from the *seed* drive, and a single-use token for joining its cluster from
//! the *join* drive.

use crate::acceleration::TRANSLATION_CACHE_MIB;
use crate::platform::Platform;
use crate::prepared::BootFiles;
use crate::qemu::{Drive, Memory, VmConfig};
use crate::{CpuFeatures, Error, HostOptions, files};
use durable_files::Durability;
use node_api::disk::{MODULES_DRIVE_SERIAL, NODE_DISK_SERIAL};
use os_linux::ext4;
use std::path::Path;

// The names of the files in a machine's directory.
pub(crate) const RECORD_FILE: &str = "record.json";
pub(crate) const DISK_FILE: &str = "disk.img";
pub(crate) const SEED_FILE: &str = "seed.iso";
pub(crate) const JOIN_FILE: &str = "join.img";
pub(crate) const CONSOLE_FILE: &str = "console.log";
pub(crate) const QEMU_LOG_FILE: &str = "qemu.log";
/// Lists the machine's egress rules for the operator.
pub(crate) const EGRESS_RULES_FILE: &str = "egress.rules";

const KERNEL_COMMAND_LINE: &str = "quiet panic=-1 cryptomgr.notests";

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
    pub cpu_features: CpuFeatures,
}

/// Creates the node's disk: a sparse file with an empty file system.
pub(crate) fn create_disk(dir: &Path, disk_mib: u32) -> Result<(), Error> {
    let path = dir.join(DISK_FILE);
    files::create(&path, 0o600)?
        .set_len(u64::from(disk_mib) << 20)
        .and_then(|()| ext4::format(&path, ext4::Durability::Scratch))
        .map_err(Error::file("format", &path))
}

/// Returns a QEMU process name that is unique to the directory.
pub(crate) fn process_name(dir: &Path) -> String {
    format!("sw-{}", &files::sha256(dir.as_os_str().as_encoded_bytes())[..24])
}

/// Writes the seed drive, which holds the boot configuration, and the join drive, which holds the join secret. Only a
/// suspended machine outlasts a power failure, and the suspension fsyncs the seed drive.
pub(crate) fn write_drives(dir: &Path, seed_image: &[u8], join_drive: &[u8]) -> Result<(), Error> {
    files::write_with_durability(&dir.join(SEED_FILE), &[seed_image], Durability::None)?;
    files::write_with_durability(&dir.join(JOIN_FILE), &[join_drive], Durability::None)
}

/// Builds the configuration of the VM in `dir`.
pub(crate) fn node_vm_config(
    dir: &Path,
    Hardware { size, cpu_features, .. }: Hardware,
    memory: Memory,
    boot_files: &BootFiles,
    options: &HostOptions,
) -> VmConfig {
    let mut drives =
        vec![Drive::read_only("cidata", dir.join(SEED_FILE)), Drive::read_only("join", dir.join(JOIN_FILE))];
    for (index, archive) in options.image_archives.iter().enumerate() {
        drives.push(Drive::read_only(&format!("image{index}"), archive.clone()));
    }
    drives.push(Drive { serial: NODE_DISK_SERIAL.to_owned(), path: dir.join(DISK_FILE), writable: true, base: None });
    drives.extend(boot_files.module_drive.clone().map(|path| Drive::read_only(MODULES_DRIVE_SERIAL, path)));
    VmConfig {
        name: process_name(dir),
        platform: Platform::of(options.architecture()),
        acceleration: boot_files.acceleration,
        translation_cache_mib: TRANSLATION_CACHE_MIB,
        cpus: size.cpus,
        cpu_features,
        memory_mib: size.memory_mib,
        memory,
        kernel: boot_files.kernel.clone(),
        initramfs: Some(boot_files.initramfs.clone()),
        kernel_command_line: KERNEL_COMMAND_LINE,
        has_node_devices: true,
        has_balloon: boot_files.has_balloon,
        can_reboot: false,
        descriptors: None,
        drives,
        console_path: dir.join(CONSOLE_FILE),
        log_path: dir.join(QEMU_LOG_FILE),
        event_log_path: None,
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
