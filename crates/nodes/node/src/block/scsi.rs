//! Finds the block device of a SCSI disk that the host has attached to this VM. Every function blocks.
//!
//! The SCSI controller sends no hotplug events, so the kernel's devices change only when the agent requests it.

use crate::boot::modules::Modules;
use node_api::disk::DiskAddress;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const SCAN_TIMEOUT: Duration = Duration::from_secs(30);
const SCAN_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// A command that times out fails with an I/O error, and a busy host can take long to fsync.
const COMMAND_TIMEOUT_SECONDS: &str = "3600";
/// Size of the header that precedes the serial number in SCSI vital product data (VPD) page 0x80.
const VPD_HEADER_BYTES: usize = 4;

/// Registers an attached disk with the kernel and returns its device file.
pub(super) fn open(address: &DiskAddress) -> io::Result<PathBuf> {
    let unit = ScsiUnit::at(address)?;
    Modules::system().load("disk")?;
    if unit.sysfs_dir.exists() && !unit.has_expected_serial() {
        fs::write(unit.sysfs_dir.join("delete"), "1")?;
    }
    fs::write("/sys/class/scsi_host/host0/scan", format!("0 {} 0", unit.target))?;
    if !unit.has_expected_serial() {
        return Err(io::Error::other(format!("disk {} is not at SCSI target {}", unit.serial, unit.target)));
    }
    let deadline = Instant::now() + SCAN_TIMEOUT;
    loop {
        if let Some(device) = unit.device_file() {
            fs::write(unit.sysfs_dir.join("timeout"), COMMAND_TIMEOUT_SECONDS)?;
            return Ok(device);
        }
        if Instant::now() > deadline {
            return Err(io::Error::other(format!("disk {} did not appear within {SCAN_TIMEOUT:?}", unit.serial)));
        }
        std::thread::sleep(SCAN_POLL_INTERVAL);
    }
}

/// Makes the kernel read the size of a disk again.
pub(super) fn rescan(address: &DiskAddress) -> io::Result<()> {
    fs::write(ScsiUnit::at(address)?.sysfs_dir.join("rescan"), "1")
}

/// Flushes an unmounted disk and removes it from the kernel. The host may detach it afterwards.
pub(super) fn close(address: &DiskAddress) -> io::Result<()> {
    let unit = ScsiUnit::at(address)?;
    if unit.has_expected_serial() { fs::write(unit.sysfs_dir.join("delete"), "1") } else { Ok(()) }
}

/// A SCSI logical unit.
struct ScsiUnit<'a> {
    target: u8,
    serial: &'a str,
    sysfs_dir: PathBuf,
}

impl<'a> ScsiUnit<'a> {
    fn at(address: &'a DiskAddress) -> io::Result<Self> {
        let DiskAddress::Scsi { target, serial } = address else {
            return Err(io::Error::other(format!("this node does not support the disk address {address:?}")));
        };
        Ok(Self { target: *target, serial, sysfs_dir: format!("/sys/bus/scsi/devices/0:0:{target}:0").into() })
    }

    fn has_expected_serial(&self) -> bool {
        let page = fs::read(self.sysfs_dir.join("vpd_pg80")).unwrap_or_default();
        page.get(VPD_HEADER_BYTES..) == Some(self.serial.as_bytes())
    }

    /// The device file, once it can be opened. The kernel probes disks asynchronously.
    fn device_file(&self) -> Option<PathBuf> {
        let name = fs::read_dir(self.sysfs_dir.join("block")).ok()?.next()?.ok()?.file_name();
        let device = Path::new("/dev").join(name);
        fs::File::open(&device).is_ok().then_some(device)
    }
}
