//! Attaches files to a running QEMU VM (a *machine*) as SCSI disks.
//!
//! QEMU holds the only state: its devices, and the descriptor that carries each file's lock. So attachments survive a
//! restart of the control plane, and the kernel releases the locks exactly when QEMU can no longer write.

use crate::changed_blocks::{end_job, marks};
use crate::files;
use crate::monitor::Monitor;
use compute_api::{DiskAccess, DiskError};
use node_api::disk::DiskAddress;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

const DEVICE_PREFIX: &str = "target";
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to retry locking a file. Between `fork` and `exec`, a child of this process briefly holds copies of its
/// descriptors, and therefore their locks.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Attaches a file, or completes an interrupted attachment.
pub(crate) fn attach(monitor: &mut Monitor, path: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
    let name = block_node_name(path);
    let read_only = access == DiskAccess::ReadOnly;
    let file = File::options().read(true).write(!read_only).open(path).map_err(disk_error)?;
    let targets = scsi_targets(monitor).map_err(disk_error)?;
    let existing_target = targets.get(&name).copied();
    let target =
        existing_target.or_else(|| (0..=u8::MAX).find(|candidate| !targets.values().any(|used| used == candidate)));
    let target = target.ok_or_else(|| DiskError::Failed("the node has the maximum of 256 disks".to_owned()))?;
    match block_node_access(monitor, &name).map_err(disk_error)? {
        Some(current_access) if current_access != access => return Err(DiskError::InUse),
        Some(DiskAccess::ReadOnly) => {}
        Some(DiskAccess::ReadWrite) => {
            let size = file.metadata().map_err(disk_error)?.len();
            end_job(monitor, &name).map_err(disk_error)?;
            monitor.execute("block_resize", &json!({"node-name": name, "size": size}), None).map_err(disk_error)?;
        }
        None => {
            lock_file(&file, access)?;
            add_block_node(monitor, &name, file, access).map_err(disk_error)?;
        }
    }
    if existing_target.is_none() {
        if access == DiskAccess::ReadWrite {
            File::open(path).and_then(|file| compute_api::changes::advance_stamp(&file)).map_err(disk_error)?;
        }
        add_device(monitor, &name, target).map_err(disk_error)?;
    }
    Ok(DiskAddress::Scsi { target, serial: name })
}

/// Adds the SCSI disk for a block node.
pub(crate) fn add_device(monitor: &mut Monitor, name: &str, target: u8) -> io::Result<()> {
    // If the host's disk is full, QEMU pauses the machine and repeats the write later.
    let device = json!({
        "driver": "scsi-hd", "id": format!("{DEVICE_PREFIX}{target}"), "bus": "scsi.0", "scsi-id": target, "lun": 0,
        "drive": name, "serial": name, "werror": "enospc", "rotation_rate": 1,
    });
    monitor.execute("device_add", &device, None).map(drop)
}

/// Detaches a file. QEMU flushes and closes it before this returns.
pub(crate) fn detach(monitor: &mut Monitor, path: &Path) -> io::Result<()> {
    let name = block_node_name(path);
    end_job(monitor, &name)?;
    if let Some(target) = scsi_targets(monitor)?.get(&name) {
        monitor.execute("device_del", &json!({"id": format!("{DEVICE_PREFIX}{target}")}), None)?;
    }
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while block_node_access(monitor, &name)?.is_some() {
        match monitor.execute("blockdev-del", &json!({"node-name": name}), None) {
            // QEMU destroys the device asynchronously.
            Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            result => return result.map(drop),
        }
    }
    Ok(())
}

pub(crate) fn disk_error(error: io::Error) -> DiskError {
    DiskError::Failed(error.to_string())
}

/// Returns the name of a file's QEMU block node, which is also the disk's serial number. The path is canonicalized,
/// because the state directory may be reached by another path after a restart.
pub(crate) fn block_node_name(path: &Path) -> String {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    format!("d{}", &files::sha256(path.as_os_str().as_encoded_bytes())[..19])
}

pub(crate) fn lock_file(file: &File, access: DiskAccess) -> Result<(), DiskError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match if access == DiskAccess::ReadOnly { file.try_lock_shared() } else { file.try_lock() } {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            Err(TryLockError::WouldBlock) => return Err(DiskError::InUse),
            Err(TryLockError::Error(error)) => return Err(disk_error(error)),
        }
    }
}

/// Adds a locked file. The writes to it are tracked from the start.
pub(crate) fn add_block_node(monitor: &mut Monitor, name: &str, file: File, access: DiskAccess) -> io::Result<()> {
    let options = json!({"read-only": access == DiskAccess::ReadOnly, "cache": {"no-flush": false}});
    let mark = compute_api::changes::stamp(&file.metadata()?);
    add_file_node(monitor, name, file, options)?;
    if access == DiskAccess::ReadWrite {
        marks::add_bitmap(monitor, name, &mark)?;
    }
    Ok(())
}

/// Adds the target of a backup job. QEMU never fsyncs it: the guest would wait until the whole copy is on the disk.
/// A caller that keeps the copy fsyncs it.
pub(crate) fn add_backup_target(monitor: &mut Monitor, name: &str, file: File) -> io::Result<()> {
    add_file_node(monitor, name, file, json!({"read-only": false, "cache": {"no-flush": true}}))
}

fn add_file_node(monitor: &mut Monitor, name: &str, file: File, mut block_node: serde_json::Value) -> io::Result<()> {
    let fdset_id = monitor.execute("add-fd", &json!({}), Some(file.into()))?["fdset-id"].clone();
    block_node["driver"] = json!("file");
    block_node["node-name"] = json!(name);
    block_node["filename"] = json!(format!("/dev/fdset/{fdset_id}"));
    block_node["locking"] = json!("off");
    block_node["discard"] = json!("unmap");
    let added = monitor.execute("blockdev-add", &block_node, None);
    // The block node has its own duplicate of the descriptor.
    monitor.execute("remove-fd", &json!({"fdset-id": fdset_id}), None).and(added).map(drop)
}

/// Returns the access mode of a block node, or `None` if QEMU has no block node with this name.
fn block_node_access(monitor: &mut Monitor, name: &str) -> io::Result<Option<DiskAccess>> {
    let block_nodes = monitor.execute("query-named-block-nodes", &json!({"flat": true}), None)?;
    let block_node = block_nodes.as_array().into_iter().flatten().find(|block_node| block_node["node-name"] == name);
    Ok(block_node.map(|block_node| if block_node["ro"] == true { DiskAccess::ReadOnly } else { DiskAccess::ReadWrite }))
}

/// The SCSI target of each attached block node.
pub(crate) fn scsi_targets(monitor: &mut Monitor) -> io::Result<BTreeMap<String, u8>> {
    let devices = monitor.execute("query-block", &json!({}), None)?;
    let targets = devices.as_array().into_iter().flatten().filter_map(|device| {
        let target = device["qdev"].as_str()?.strip_prefix(DEVICE_PREFIX)?.parse().ok()?;
        Some((device["inserted"]["node-name"].as_str()?.to_owned(), target))
    });
    Ok(targets.collect())
}
