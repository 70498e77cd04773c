//! Tracks the writes to an export, and copies the written blocks as of one instant. Every function blocks.

use super::Export;
use crate::server::written_blocks::WrittenBlocks;
use compute_api::changes::{self, ChangeRequest, Changes};
use parking_lot::MutexGuard;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// A copy pauses the node's I/O once this much is left, or after [`MAX_COPY_ROUNDS`].
const MAX_BYTES_WHILE_PAUSED: u64 = 1 << 20;
const MAX_COPY_ROUNDS: usize = 8;

/// The reader of a set of written blocks.
#[derive(Clone, Copy)]
enum Purpose {
    Snapshot,
    ContinuousBackup,
}

/// The written blocks for each [`Purpose`]. They change only while the export's file is locked.
#[derive(Default)]
pub(super) struct Trackers {
    /// Present between [`Export::track_writes`] and [`Export::copy_writes`].
    snapshot: Option<WrittenBlocks>,
    /// The writes since the export's mark.
    since_mark: WrittenBlocks,
}

impl Trackers {
    pub(super) fn add(&mut self, bytes: Range<u64>) {
        if let Some(blocks) = &mut self.snapshot {
            blocks.add(bytes.clone());
        }
        self.since_mark.add(bytes);
    }

    fn get(&mut self, purpose: Purpose) -> Option<&mut WrittenBlocks> {
        match purpose {
            Purpose::Snapshot => self.snapshot.as_mut(),
            Purpose::ContinuousBackup => Some(&mut self.since_mark),
        }
    }
}

/// The ranges that were copied, or `None` if the copy is incomplete.
type Copied = Option<Vec<Range<u64>>>;

impl Export {
    /// Starts to record which blocks the node writes.
    pub(in crate::server) fn track_writes(&self) {
        let _file = self.lock_file();
        self.trackers.lock().snapshot = Some(WrittenBlocks::default());
    }

    /// Writes the tracked blocks of each export to its copy, and stops tracking. Returns whether each copy is complete.
    pub(in crate::server) fn copy_writes(copies: &[(&Self, &File)]) -> io::Result<Vec<bool>> {
        let copied = Self::copy_tracked(copies, Purpose::Snapshot);
        copies.iter().for_each(|(export, _)| export.trackers.lock().snapshot = None);
        Ok(copied?.iter().map(Option::is_some).collect())
    }

    /// Answers requests that are sorted by their file. An export that has no file, or is being closed, has no answer.
    pub(in crate::server) fn take_changes(
        requests: &[(&Self, &ChangeRequest)],
        max_bytes: u64,
    ) -> io::Result<Vec<Option<Changes>>> {
        let mut marks: Vec<_> = requests.iter().map(|(export, _)| export.mark.lock()).collect();
        let mut answers = vec![None; requests.len()];
        let mut tracked = Vec::new();
        let mut remaining_bytes = max_bytes;
        for (index, (export, request)) in requests.iter().enumerate() {
            let file = export.lock_file();
            if file.is_none() {
                continue;
            }
            let blocks = &mut export.trackers.lock().since_mark;
            if request.since.is_some() && *marks[index] == request.since && blocks.bytes() <= remaining_bytes {
                remaining_bytes -= blocks.bytes();
                tracked.push(index);
                answers[index] = Some(Changes::None);
            } else {
                *blocks = WrittenBlocks::default();
                *marks[index] = Some(request.next.clone());
                answers[index] = Some(Changes::Unknown);
            }
        }
        if remaining_bytes == max_bytes {
            return Ok(answers);
        }
        // After a failure, the tracked blocks are incomplete for every mark.
        tracked.iter().for_each(|index| *marks[*index] = None);
        let copies: Vec<_> = tracked.iter().map(|index| (requests[*index].0, &*requests[*index].1.copy)).collect();
        for (index, ranges) in tracked.into_iter().zip(Self::copy_tracked(&copies, Purpose::ContinuousBackup)?) {
            if ranges.is_some() {
                *marks[index] = Some(requests[index].1.next.clone());
            }
            answers[index] = ranges.map(|ranges| Changes::Copied(changes::merge(ranges)));
        }
        Ok(answers)
    }

    /// The I/O of all exports waits during the last round, so the copies are of one instant.
    ///
    /// [`Self::close`] runs under a lock that all accounts share. Closing an export therefore ends the last round after
    /// the current block, and no copy is then complete.
    fn copy_tracked(copies: &[(&Self, &File)], purpose: Purpose) -> io::Result<Vec<Copied>> {
        let mut ranges = vec![Vec::new(); copies.len()];
        for _ in 0..MAX_COPY_ROUNDS {
            let tracked_bytes = |export: &Self| export.trackers.lock().get(purpose).map_or(0, |blocks| blocks.bytes());
            if copies.iter().map(|(export, _)| tracked_bytes(export)).sum::<u64>() <= MAX_BYTES_WHILE_PAUSED {
                break;
            }
            for ((export, copy), ranges) in copies.iter().zip(&mut ranges) {
                export.copy_between_writes(copy, purpose, ranges)?;
            }
        }
        let files: Vec<_> = copies.iter().map(|(export, _)| export.lock_file()).collect();
        let is_closing =
            || copies.iter().zip(&files).any(|((export, _), file)| file.is_some() && export.closed.is_triggered());
        let mut copied = Vec::new();
        for (((export, copy), file), mut ranges) in copies.iter().zip(&files).zip(ranges) {
            let blocks = export.trackers.lock().get(purpose).map(std::mem::take);
            let (Some(file), Some(blocks)) = (file.as_ref(), blocks) else {
                copied.push(None);
                continue;
            };
            copy.set_len(file.metadata()?.len())?;
            for block in blocks.ranges() {
                if is_closing() {
                    return Ok(vec![None; copies.len()]);
                }
                ranges.push(copy_block(file, copy, block)?);
            }
            copied.push(Some(ranges));
        }
        Ok(copied)
    }

    /// Copies the blocks that are tracked now, and tracks the writes that happen meanwhile.
    fn copy_between_writes(&self, copy: &File, purpose: Purpose, copied: &mut Vec<Range<u64>>) -> io::Result<()> {
        let blocks = {
            let _file = self.lock_file();
            self.trackers.lock().get(purpose).map(std::mem::take)
        };
        for block in blocks.unwrap_or_default().ranges() {
            let file = self.lock_file();
            let Some(source) = file.as_ref() else { break };
            copied.push(copy_block(source, copy, block)?);
            MutexGuard::unlock_fair(file);
        }
        Ok(())
    }
}

/// Copies one tracked block, and returns its part of the file. A block of zeroes becomes a hole.
fn copy_block(file: &File, copy: &File, block: Range<u64>) -> io::Result<Range<u64>> {
    let end = file.metadata()?.len().clamp(block.start, block.end);
    let mut data = vec![0; (end - block.start) as usize];
    file.read_exact_at(&mut data, block.start)?;
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    if data.iter().any(|byte| *byte != 0) || fallocate(copy, hole, block.start, data.len() as u64).is_err() {
        copy.write_all_at(&data, block.start)?;
    }
    Ok(block.start..end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::written_blocks::BLOCK_BYTES;
    use compute_api::{BandwidthLimits, Throttle};
    use std::sync::Arc;

    /// Returns an export of `bytes`, which are all tracked, and whose last byte is 1.
    fn export_with_writes(bytes: u64) -> Export {
        let export = Export::new(false, Arc::new(Throttle::new(BandwidthLimits::default().disk)));
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[1], bytes - 1).unwrap();
        export.install(file);
        export.track_writes();
        export.trackers.lock().add(0..bytes);
        export
    }

    #[test]
    fn many_blocks_are_copied_before_the_pause() {
        let bytes = MAX_BYTES_WHILE_PAUSED + BLOCK_BYTES;
        let export = export_with_writes(bytes);
        let copy = tempfile::tempfile().unwrap();
        assert_eq!(Export::copy_writes(&[(&export, &copy)]).unwrap(), [true]);
        let mut last_byte = [0];
        copy.read_exact_at(&mut last_byte, bytes - 1).unwrap();
        assert_eq!((last_byte, copy.metadata().unwrap().len()), ([1], bytes));
    }

    #[test]
    fn an_export_that_is_closing_does_not_wait_for_the_copy_of_another() {
        let exports = [BLOCK_BYTES; 2].map(export_with_writes);
        let copies = [(); 2].map(|()| tempfile::tempfile().unwrap());
        exports[1].closed.trigger();
        let pairs: Vec<_> = exports.iter().zip(&copies).collect();
        assert_eq!(Export::copy_writes(&pairs).unwrap(), [false, false]);
    }

    #[test]
    fn the_changes_since_a_mark_are_returned_once_and_a_snapshot_takes_none_of_them() {
        let bytes = 2 * MAX_BYTES_WHILE_PAUSED + 4096;
        let export = export_with_writes(bytes);
        let first_mark = changes::stamp(&export.lock_file().as_ref().unwrap().metadata().unwrap());
        Export::copy_writes(&[(&export, &tempfile::tempfile().unwrap())]).unwrap();
        let take = |since: &str, next: &str, max_bytes| {
            let copy = Arc::new(tempfile::tempfile().unwrap());
            let request =
                ChangeRequest { file: "disk".into(), since: Some(since.to_owned()), next: next.to_owned(), copy };
            Export::take_changes(&[(&export, &request)], max_bytes).unwrap().remove(0)
        };
        assert_eq!(take(&first_mark, "a", u64::MAX), Some(Changes::Copied(std::iter::once(0..bytes).collect())));
        assert_eq!(take("a", "b", u64::MAX), Some(Changes::None));
        assert_eq!(take(&first_mark, "c", u64::MAX), Some(Changes::Unknown));
        export.trackers.lock().add(0..BLOCK_BYTES + 1);
        assert_eq!(take("c", "d", BLOCK_BYTES), Some(Changes::Unknown));
        export.close();
        assert_eq!(take("d", "e", u64::MAX), None);
    }
}
