//! The files that the provider has attached to a machine. Every function blocks.
//!
//! As with QEMU, the machine holds the `flock(2)` lock of each file, so an attachment outlives the server's process.

use compute_api::changes::{self, ALIGNMENT_BYTES, Changes};
use node_api::disk::DiskAddress;
use parking_lot::Mutex;
use server_base::simulated_nodes::protocol::{Failure, Marks, Writes};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The unit in which writes are tracked.
const BLOCK_BYTES: u64 = 4096;
/// Between `fork` and `exec`, a child of the server holds copies of its descriptors, and therefore their locks.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The disks by canonical path.
#[derive(Default)]
pub(crate) struct Disks(Mutex<BTreeMap<PathBuf, Disk>>);

struct Disk {
    file: File,
    is_writable: bool,
    target: u8,
    serial: String,
    /// The numbers of the blocks that were written since tracking began.
    written_blocks: Option<BTreeSet<u64>>,
    /// The [mark](changes), and the offsets of the aligned blocks that were written since.
    mark: String,
    changed_offsets: BTreeSet<u64>,
    /// Present while the machine is suspended, and the file is not locked.
    saved_version: Option<FileVersion>,
}

/// The inode and the modification time.
type FileVersion = (u64, SystemTime);

impl Disk {
    fn lock(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            let result = if self.is_writable { self.file.try_lock() } else { self.file.try_lock_shared() };
            match result {
                Ok(()) => return Ok(()),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(LOCK_POLL_INTERVAL),
                Err(TryLockError::WouldBlock) => return Err(Failure::InUse),
                Err(TryLockError::Error(error)) => return Err(error.into()),
            }
        }
    }

    /// Sets the first mark of an attachment.
    fn start_tracking(&mut self) -> io::Result<()> {
        self.mark = changes::stamp(&self.file.metadata()?);
        self.changed_offsets.clear();
        if self.is_writable {
            changes::advance_stamp(&self.file)?;
        }
        Ok(())
    }

    fn address(&self) -> DiskAddress {
        DiskAddress::Scsi { target: self.target, serial: self.serial.clone() }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Closing would leave the lock to a child process that has not called `exec` yet.
        let _ = self.file.unlock();
    }
}

impl Disks {
    pub(crate) fn attach(&self, path: &Path, is_writable: bool) -> Result<DiskAddress, Failure> {
        let path = path.canonicalize()?;
        let mut disks = self.0.lock();
        if let Some(disk) = disks.get(&path) {
            return if disk.is_writable == is_writable { Ok(disk.address()) } else { Err(Failure::InUse) };
        }
        let target = (0..=u8::MAX).find(|target| disks.values().all(|disk| disk.target != *target));
        let target = target.ok_or_else(|| Failure::Failed("the node has the maximum of 256 disks".into()))?;
        let file = File::options().read(true).write(is_writable).open(&path)?;
        let serial = serial_number(&file.metadata()?);
        let mut disk = Disk {
            file,
            is_writable,
            target,
            serial,
            written_blocks: None,
            mark: String::new(),
            changed_offsets: BTreeSet::new(),
            saved_version: None,
        };
        disk.lock()?;
        disk.start_tracking()?;
        let address = disk.address();
        disks.insert(path, disk);
        Ok(address)
    }

    pub(crate) fn detach(&self, path: &Path) {
        self.0.lock().remove(&canonical(path));
    }

    pub(crate) fn detach_all(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn contains(&self, serial: &str) -> bool {
        self.with_disk(serial, |_| Ok(())).is_ok()
    }

    pub(crate) fn read(&self, serial: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.with_disk(serial, |disk| disk.file.read_exact_at(buffer, offset))
    }

    pub(crate) fn write(&self, serial: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with_disk(serial, |disk| {
            if let Some(blocks) = &mut disk.written_blocks {
                blocks.extend(offset / BLOCK_BYTES..(offset + data.len() as u64).div_ceil(BLOCK_BYTES));
            }
            let first_offset = offset - offset % ALIGNMENT_BYTES;
            disk.changed_offsets.extend((first_offset..offset + data.len() as u64).step_by(ALIGNMENT_BYTES as usize));
            disk.file.write_all_at(data, offset)
        })
    }

    pub(crate) fn flush(&self, serial: &str) -> io::Result<()> {
        self.with_disk(serial, |disk| disk.file.sync_data())
    }

    fn with_disk(&self, serial: &str, operation: impl FnOnce(&mut Disk) -> io::Result<()>) -> io::Result<()> {
        let mut disks = self.0.lock();
        match disks.values_mut().find(|disk| disk.serial == serial && disk.saved_version.is_none()) {
            Some(disk) => operation(disk),
            None => Err(io::Error::other("the disk is not attached")),
        }
    }

    /// Starts to track the writes to those of `paths` that are attached.
    pub(crate) fn track_writes(&self, paths: &[PathBuf]) {
        let mut disks = self.0.lock();
        for path in paths {
            if let Some(disk) = disks.get_mut(&canonical(path)) {
                disk.written_blocks = Some(BTreeSet::new());
            }
        }
    }

    /// Returns the written blocks of those of `paths` that are tracked, as of one instant, and stops tracking them.
    pub(crate) fn take_writes(&self, paths: &[PathBuf]) -> io::Result<Vec<Writes>> {
        let mut disks = self.0.lock();
        let mut all_writes = Vec::new();
        for path in paths {
            let Some(disk) = disks.get_mut(&canonical(path)) else { continue };
            let Some(numbers) = disk.written_blocks.take() else { continue };
            let mut writes = Writes { file: path.clone(), length: disk.file.metadata()?.len(), blocks: Vec::new() };
            for offset in numbers.into_iter().map(|number| number * BLOCK_BYTES) {
                let mut block = vec![0; BLOCK_BYTES as usize];
                disk.file.read_exact_at(&mut block, offset)?;
                writes.blocks.push((offset, block));
            }
            all_writes.push(writes);
        }
        Ok(all_writes)
    }

    /// Answers the requests for the disks that are attached for writing, as of one instant.
    pub(crate) fn take_changes(&self, requests: &[Marks], max_bytes: u64) -> io::Result<Vec<(Writes, Changes)>> {
        let mut disks = self.0.lock();
        let mut answers = Vec::new();
        let mut remaining_bytes = max_bytes;
        for Marks { file, since, next } in requests {
            let disk = disks.get_mut(&canonical(file)).filter(|disk| disk.is_writable && disk.saved_version.is_none());
            let Some(disk) = disk else { continue };
            let mut writes = Writes { file: file.clone(), length: disk.file.metadata()?.len(), blocks: Vec::new() };
            let changed_bytes = disk.changed_offsets.len() as u64 * ALIGNMENT_BYTES;
            let is_known = since.as_ref() == Some(&disk.mark) && changed_bytes <= remaining_bytes;
            if is_known && changed_bytes == 0 {
                answers.push((writes, Changes::None));
                continue;
            }
            disk.mark.clone_from(next);
            let offsets = std::mem::take(&mut disk.changed_offsets);
            if !is_known {
                answers.push((writes, Changes::Unknown));
                continue;
            }
            remaining_bytes -= changed_bytes;
            let ranges: Vec<_> =
                offsets.iter().map(|offset| *offset..writes.length.min(offset + ALIGNMENT_BYTES)).collect();
            for range in &ranges {
                let mut block = vec![0; (range.end - range.start) as usize];
                disk.file.read_exact_at(&mut block, range.start)?;
                writes.blocks.push((range.start, block));
            }
            answers.push((writes, Changes::Copied(changes::merge(ranges))));
        }
        Ok(answers)
    }

    /// Unlocks the files for a suspension, and records their versions.
    pub(crate) fn suspend(&self) -> io::Result<()> {
        for (path, disk) in self.0.lock().iter_mut() {
            disk.saved_version = Some(file_version(path)?);
            disk.written_blocks = None;
            disk.file.unlock()?;
        }
        Ok(())
    }

    /// Checks that no file has changed since [`Self::suspend`].
    pub(crate) fn check_unchanged(&self) -> Result<(), Failure> {
        for (path, disk) in self.0.lock().iter() {
            if disk.saved_version.is_some() && disk.saved_version != file_version(path).ok() {
                return Err(Failure::Unusable("a disk has changed since the node was suspended".into()));
            }
        }
        Ok(())
    }

    /// Locks all files again, or none.
    pub(crate) fn resume(&self) -> Result<(), Failure> {
        let locked = self.0.lock().values().try_for_each(Disk::lock);
        let result = locked.and_then(|()| self.check_unchanged());
        for disk in self.0.lock().values_mut() {
            match result {
                Ok(()) => {
                    disk.saved_version = None;
                    disk.start_tracking()?;
                }
                Err(_) => disk.file.unlock()?,
            }
        }
        result
    }
}

/// Images and volumes can be on different file systems, so an inode number alone does not identify a disk.
fn serial_number(file: &fs::Metadata) -> String {
    format!("{:x}-{:x}", file.dev(), file.ino())
}

fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn file_version(path: &Path) -> io::Result<FileVersion> {
    let metadata = fs::metadata(path)?;
    Ok((metadata.ino(), metadata.modified()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_inode_numbers_on_two_file_systems_give_different_serial_numbers() {
        // The roots of procfs and sysfs both have the inode number 1.
        let [proc, sys] = ["/proc", "/sys"].map(|root| serial_number(&fs::metadata(root).unwrap()));
        assert_ne!(proc, sys);
    }
}
