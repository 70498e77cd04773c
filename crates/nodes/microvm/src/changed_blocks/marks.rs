//! Implements [`compute_api::changes`] with one dirty bitmap per writable disk. The bitmap's name holds the mark.
//!
//! QEMU cannot list the ranges of a bitmap, and a block that was changed to zeros looks like any other hole in the copy.
//! The backup job therefore writes through the driver `blklogwrites`, whose log has the position of each write.

use super::{backup_action, end_job, find, log_name, logged_name, query, run_jobs, target_name};
use crate::hotplug::{add_backup_target, block_node_name};
use crate::monitor::Monitor;
use compute_api::changes::{self, ALIGNMENT_BYTES, ChangeRequest, Changes};
use rustix::fs::{Mode, OFlags};
use serde_json::{Value, json};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const BITMAP_PREFIX: &str = "changes-";
/// The unit of the log, and of the positions in it.
const SECTOR_BYTES: u64 = 4096;
const FLAG_FLUSH: u64 = 1;

/// A disk whose bitmap has the requested mark.
struct Tracked<'a> {
    request: &'a ChangeRequest,
    node: String,
    bitmap: String,
    size: u64,
    changed_bytes: u64,
}

/// Starts to track the writes to a block node under `mark`.
pub(crate) fn add_bitmap(monitor: &mut Monitor, node: &str, mark: &str) -> io::Result<()> {
    monitor.execute("block-dirty-bitmap-add", &bitmap_arguments(node, mark), None).map(drop)
}

/// Answers the requests for the files that are attached for writing. Temporary files go to `scratch_dir`.
pub(crate) fn take(
    monitor: &mut Monitor,
    scratch_dir: &Path,
    requests: &[ChangeRequest],
    max_bytes: u64,
) -> io::Result<Vec<(PathBuf, Changes)>> {
    let nodes = query(monitor, "query-named-block-nodes", json!({"flat": true}))?;
    let mut answers = Vec::new();
    let mut tracked = Vec::new();
    let mut remaining_bytes = max_bytes;
    for request in requests {
        let name = block_node_name(&request.file);
        let Some(node) = find(&nodes, "node-name", &name).filter(|node| node["ro"] == false) else { continue };
        // A crash during an earlier request may have left its job.
        if find(&nodes, "node-name", &target_name(&name)).is_some() {
            end_job(monitor, &name)?;
        }
        let wanted = request.since.as_ref().map(|mark| format!("{BITMAP_PREFIX}{mark}"));
        let bitmap = wanted.as_ref().and_then(|wanted| find(&node["dirty-bitmaps"], "name", wanted));
        let changed_bytes = bitmap.and_then(|bitmap| bitmap["count"].as_u64());
        // A request that has failed leaves two bitmaps, and either may lack changes.
        let is_only_bitmap = bitmap_names(node).count() == 1;
        match (wanted, changed_bytes) {
            (Some(bitmap), Some(changed_bytes)) if is_only_bitmap && changed_bytes <= remaining_bytes => {
                remaining_bytes -= changed_bytes;
                // QEMU is not trusted.
                let size =
                    node["image"]["virtual-size"].as_u64().unwrap_or_default().min(request.file.metadata()?.len());
                tracked.push(Tracked { request, node: name, bitmap, size, changed_bytes });
            }
            _ => {
                bitmap_names(node).try_for_each(|bitmap| remove_bitmap(monitor, &name, bitmap))?;
                add_bitmap(monitor, &name, &request.next)?;
                answers.push((request.file.clone(), Changes::Unknown));
            }
        }
    }
    if tracked.iter().all(|disk| disk.changed_bytes == 0) {
        answers.extend(tracked.iter().map(|disk| (disk.request.file.clone(), Changes::None)));
        return Ok(answers);
    }
    let logs = copy(monitor, scratch_dir, &tracked);
    let ended = tracked.iter().try_for_each(|disk| end_job(monitor, &disk.node));
    let logs = logs?;
    ended?;
    for (disk, log) in tracked.iter().zip(logs) {
        remove_bitmap(monitor, &disk.node, &disk.bitmap)?;
        answers.push((disk.request.file.clone(), Changes::Copied(read_log(&log, disk.size)?)));
    }
    Ok(answers)
}

/// Copies the changed blocks of all disks and starts their next bitmaps, at one instant. Returns the logs.
fn copy(monitor: &mut Monitor, scratch_dir: &Path, disks: &[Tracked<'_>]) -> io::Result<Vec<File>> {
    let mut actions = Vec::new();
    let mut logs = Vec::new();
    for Tracked { request, node, bitmap, size, .. } in disks {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let log = File::from(rustix::fs::open(scratch_dir, flags, Mode::RUSR | Mode::WUSR)?);
        request.copy.set_len(*size)?;
        add_backup_target(monitor, &target_name(node), request.copy.try_clone()?)?;
        add_backup_target(monitor, &log_name(node), log.try_clone()?)?;
        let logged = json!({
            "driver": "blklogwrites", "node-name": logged_name(node), "file": target_name(node), "log": log_name(node),
            "log-sector-size": SECTOR_BYTES, "cache": {"no-flush": true},
        });
        monitor.execute("blockdev-add", &logged, None)?;
        actions.push(json!({"type": "block-dirty-bitmap-add", "data": bitmap_arguments(node, &request.next)}));
        actions.push(backup_action(node, &logged_name(node), bitmap));
        logs.push(log);
    }
    run_jobs(monitor, actions, disks.iter().map(|disk| disk.node.as_str()))?;
    Ok(logs)
}

/// Returns the written ranges. After its first sector, the log has one sector per request, followed by the written data.
/// That sector starts with the position, the length and the flags, in little-endian order.
fn read_log(log: &File, disk_bytes: u64) -> io::Result<Vec<Range<u64>>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "QEMU has logged an invalid write");
    let log_bytes = log.metadata()?.len();
    // A job writes each block once, and flushes its target a few times.
    let mut remaining_entries = disk_bytes / ALIGNMENT_BYTES + 16;
    let mut ranges = Vec::new();
    let mut position = SECTOR_BYTES;
    while position < log_bytes {
        remaining_entries = remaining_entries.checked_sub(1).ok_or_else(invalid)?;
        let mut fields = [[0; 8]; 3];
        log.read_exact_at(fields.as_flattened_mut(), position)?;
        let [sector, sectors, flags] = fields.map(u64::from_le_bytes);
        position += SECTOR_BYTES;
        if flags == FLAG_FLUSH && sectors == 0 {
            continue;
        }
        let start = sector.saturating_mul(SECTOR_BYTES);
        let end = start.saturating_add(sectors.saturating_mul(SECTOR_BYTES));
        let is_end_aligned = end.is_multiple_of(ALIGNMENT_BYTES) || end == disk_bytes;
        if flags != 0 || sectors == 0 || end > disk_bytes || !start.is_multiple_of(ALIGNMENT_BYTES) || !is_end_aligned {
            return Err(invalid());
        }
        position += end - start;
        ranges.push(start..end);
    }
    Ok(changes::merge(ranges))
}

fn bitmap_arguments(node: &str, mark: &str) -> Value {
    json!({"node": node, "name": format!("{BITMAP_PREFIX}{mark}")})
}

fn bitmap_names(node: &Value) -> impl Iterator<Item = &str> {
    let bitmaps = node["dirty-bitmaps"].as_array().into_iter().flatten();
    bitmaps.filter_map(|bitmap| bitmap["name"].as_str()).filter(|name| name.starts_with(BITMAP_PREFIX))
}

fn remove_bitmap(monitor: &mut Monitor, node: &str, bitmap: &str) -> io::Result<()> {
    monitor.execute("block-dirty-bitmap-remove", &json!({"node": node, "name": bitmap}), None).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hotplug::add_block_node;
    use compute_api::DiskAccess;
    use std::process::{Child, Command, Stdio};
    use std::sync::Arc;
    use std::time::Duration;

    const KIB: u64 = 1 << 10;
    const DISK_BYTES: u64 = (8 << 20) + 4 * KIB;

    /// A QEMU without a guest, which is killed on drop.
    struct Qemu(Child);

    impl Drop for Qemu {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[test]
    fn qemu_returns_written_zeroed_and_discarded_blocks_once() {
        let (socket, qemu_end) = crate::monitor::socket_pair().unwrap();
        let mut command = Command::new(format!("qemu-system-{}", std::env::consts::ARCH));
        command.args(["-M", "none", "-nodefaults", "-display", "none"]);
        command.args(["-chardev", "socket,id=qmp,fd=0", "-mon", "chardev=qmp,mode=control"]);
        let _qemu = Qemu(command.stdin(qemu_end).stdout(Stdio::null()).spawn().unwrap());
        let mut monitor = Monitor::new(socket, Duration::from_secs(60)).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk.img");
        std::fs::write(&path, vec![9; DISK_BYTES as usize]).unwrap();
        let first_mark = changes::stamp(&path.metadata().unwrap());
        let node = block_node_name(&path);
        let file = File::options().read(true).write(true).open(&path).unwrap();
        add_block_node(&mut monitor, &node, file, DiskAccess::ReadWrite).unwrap();

        let mut write_and_take = |writes: &[&str], since: &str, next: &str, max_bytes| {
            for write in writes {
                let arguments = json!({"command-line": format!("qemu-io {node} \"{write}\"")});
                monitor.execute("human-monitor-command", &arguments, None).unwrap();
            }
            let copy = Arc::new(tempfile::tempfile().unwrap());
            let request = ChangeRequest {
                file: path.clone(),
                since: Some(since.to_owned()),
                next: next.to_owned(),
                copy: copy.clone(),
            };
            let (_, changes) = take(&mut monitor, directory.path(), &[request], max_bytes).unwrap().remove(0);
            if let Changes::Copied(ranges) = &changes {
                let disk = std::fs::read(&path).unwrap();
                for range in ranges {
                    let mut copied = vec![0; (range.end - range.start) as usize];
                    copy.read_exact_at(&mut copied, range.start).unwrap();
                    assert!(copied == disk[range.start as usize..range.end as usize], "{range:?}");
                }
            }
            changes
        };
        assert_eq!(write_and_take(&[], &first_mark, "a", u64::MAX), Changes::None);
        let writes = ["write -P 1 4k 4k", "write -z 1M 64k", "discard 2M 2M", "write -P 2 8M 4k"];
        let ranges = vec![0..64 * KIB, 1024 * KIB..1088 * KIB, 2048 * KIB..4096 * KIB, 8192 * KIB..DISK_BYTES];
        assert_eq!(write_and_take(&writes, &first_mark, "b", u64::MAX), Changes::Copied(ranges));
        assert_eq!(write_and_take(&[], "b", "c", u64::MAX), Changes::None);
        assert_eq!(write_and_take(&[], &first_mark, "d", u64::MAX), Changes::Unknown);
        assert_eq!(write_and_take(&["write 0 128k"], "d", "e", 64 * KIB), Changes::Unknown);
        let writes = ["write 64k 4k", "write 256k 4k"];
        let ranges = vec![64 * KIB..128 * KIB, 256 * KIB..320 * KIB];
        assert_eq!(write_and_take(&writes, "e", "f", u64::MAX), Changes::Copied(ranges));
    }
}
