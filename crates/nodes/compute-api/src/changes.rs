//! Reads the blocks that a machine has written to a disk since an earlier instant, for a continuous backup.
//!
//! A *mark* names an instant. The holder of a writable attachment tracks the writes since one mark, which at first is
//! [`stamp`] of the file. Each [`ChangeRequest`] replaces the mark, so the changes since a mark are returned at most
//! once. A reader with an outdated mark learns that it has missed changes.

use std::fs::{File, Metadata};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Each changed range starts at a multiple of this, and ends at one or at the end of the disk.
pub const ALIGNMENT_BYTES: u64 = 16 << 10;

/// Returns a text that changes whenever the file is written, resized or replaced.
pub fn stamp(file: &Metadata) -> String {
    format!("{}-{}-{}.{}", file.ino(), file.len(), file.mtime(), file.mtime_nsec())
}

/// Changes the file's [`stamp`] durably. The holder of an attachment calls this after it has set its first mark, and
/// before its first write.
///
/// `fdatasync` does not store the modification time. After a power failure, the file could otherwise have new content
/// and its old stamp.
pub fn advance_stamp(file: &File) -> std::io::Result<()> {
    file.set_modified(std::time::SystemTime::now())?;
    file.sync_all()
}

/// Asks for the changes of one disk.
#[derive(Clone, Debug)]
pub struct ChangeRequest {
    /// The disk image.
    pub file: PathBuf,
    /// The mark of the instant at which the reader knows the content.
    pub since: Option<String>,
    /// The mark for the instant of this request. It has never been used.
    pub next: String,
    /// An empty file, which receives the changed blocks at their offsets in the disk.
    pub copy: Arc<File>,
}

/// The answer to a [`ChangeRequest`].
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Changes {
    /// Nothing was written. The mark is still `since`.
    None,
    /// The copy has these ranges, which ascend and may be empty. The mark is now `next`.
    Copied(Vec<Range<u64>>),
    /// The mark was not `since`, or the changes exceed the limit. The mark is now `next`.
    Unknown,
}

/// Sorts ranges, and joins those that touch or overlap.
pub fn merge(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, previous| {
        let touches = next.start <= previous.end;
        if touches {
            previous.end = previous.end.max(next.end);
        }
        touches
    });
    ranges
}

#[cfg(test)]
mod tests {
    #[test]
    fn ranges_that_touch_or_overlap_are_joined() {
        assert_eq!(super::merge(vec![8..9, 2..4, 0..2, 1..3, 6..7]), [0..4, 6..7, 8..9]);
    }
}
