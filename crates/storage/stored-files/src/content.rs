//! Reads and copies sparse files, and checks the free space for a write. All functions block.

use rustix::fs::{SeekFrom, copy_file_range, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;

const CHUNK_BYTES: u64 = 1 << 20;
static ZEROS: [u8; 4096] = [0; 4096];

/// Returns the space that unprivileged users have on the file system of an open file or directory.
pub fn free_bytes(file: &File) -> io::Result<u64> {
    let stats = rustix::fs::fstatvfs(file)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Requires `bytes` of free space on the file system of `target`.
///
/// # Errors
/// [`ErrorKind::StorageFull`] if it has less.
pub fn require_free_space(target: &File, bytes: u64) -> io::Result<()> {
    if free_bytes(target)? < bytes {
        let message = "the host's disk has too little free space for the copy; its operator must free space";
        return Err(io::Error::new(ErrorKind::StorageFull, message));
    }
    Ok(())
}

/// Whether the file system reports a hole in the first `size` bytes. CephFS, and NFS before 4.2, never do.
pub fn has_holes(file: &File, size: u64) -> io::Result<bool> {
    match seek(file, SeekFrom::Hole(0)) {
        // The file is empty.
        Err(Errno::NXIO) => Ok(false),
        first_hole => Ok(first_hole? < size),
    }
}

/// Makes the empty file `target` share the blocks of `source`. Returns false if the file system has no reflinks.
pub fn reflink(source: &File, target: &File) -> bool {
    rustix::fs::ioctl_ficlone(target, source).is_ok()
}

/// Copies `size` bytes into the empty file `target`, and keeps it sparse. `before_write` gets the length of each write,
/// and can stop the copy.
pub fn copy(source: &File, target: &File, size: u64, before_write: impl Fn(u64) -> io::Result<()>) -> io::Result<()> {
    target.set_len(size)?;
    // If no hole is reported, only a read can tell which parts are unused.
    let mut copies_in_kernel = has_holes(source, size)?;
    let mut offset = 0;
    while let Some(chunk) = next_chunk(source, offset, size)? {
        offset = chunk.end;
        if copies_in_kernel {
            before_write(chunk.end - chunk.start)?;
            copies_in_kernel = copy_in_kernel(source, target, &chunk)?;
        }
        if !copies_in_kernel && let Some(bytes) = read_unless_zero(source, &chunk)? {
            before_write(bytes.len() as u64)?;
            target.write_all_at(&bytes, chunk.start)?;
        }
    }
    Ok(())
}

/// Visits the parts of a file that are neither holes nor all zero, up to `size`.
pub fn for_each_chunk<E: From<io::Error>>(
    file: &File,
    size: u64,
    mut visit: impl FnMut(u64, Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let mut offset = 0;
    while let Some(chunk) = next_chunk(file, offset, size)? {
        offset = chunk.end;
        if let Some(bytes) = read_unless_zero(file, &chunk)? {
            visit(chunk.start, bytes)?;
        }
    }
    Ok(())
}

/// Returns the first range of data between `offset` and `size`, with at most [`CHUNK_BYTES`].
fn next_chunk(file: &File, offset: u64, size: u64) -> io::Result<Option<Range<u64>>> {
    let start = match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => return Ok(None),
        start => start?,
    };
    if start >= size {
        return Ok(None);
    }
    // A concurrent writer may have punched a hole at `start`. Reading one byte ensures progress.
    let end = seek(file, SeekFrom::Hole(start))?.max(start + 1);
    Ok(Some(start..end.min(size).min(start + CHUNK_BYTES)))
}

fn read_unless_zero(file: &File, range: &Range<u64>) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    let has_data = bytes.chunks(ZEROS.len()).any(|page| page != &ZEROS[..page.len()]);
    Ok(has_data.then_some(bytes))
}

/// Copies a range with `copy_file_range`, which an NFS server executes itself. Returns false if the kernel cannot do
/// that for these files.
fn copy_in_kernel(source: &File, target: &File, range: &Range<u64>) -> io::Result<bool> {
    let mut source_offset = range.start;
    let mut target_offset = range.start;
    while source_offset < range.end {
        let length = (range.end - source_offset) as usize;
        match copy_file_range(source, Some(&mut source_offset), target, Some(&mut target_offset), length) {
            Ok(0) | Err(Errno::XDEV | Errno::NOSYS | Errno::OPNOTSUPP | Errno::INVAL | Errno::PERM) => {
                return Ok(false);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    const SIZE: u64 = 8 << 20;

    fn content(file: &File) -> Vec<u8> {
        let mut bytes = vec![0; SIZE as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    #[test]
    fn a_copy_is_sparse_whether_or_not_the_source_has_holes() {
        for is_allocated in [false, true] {
            let source = tempfile::tempfile().unwrap();
            source.set_len(SIZE).unwrap();
            if is_allocated {
                source.write_all_at(&vec![0; SIZE as usize], 0).unwrap();
            }
            source.write_all_at(&vec![7; (1 << 20) + 10], (2 << 20) + 5).unwrap();
            source.write_all_at(b"end", SIZE - 3).unwrap();

            let target = tempfile::tempfile().unwrap();
            copy(&source, &target, SIZE, |_| Ok(())).unwrap();
            assert!(content(&target) == content(&source), "the copy differs");
            assert!(target.metadata().unwrap().blocks() * 512 <= SIZE / 2, "allocated: {is_allocated}");

            let target = tempfile::tempfile().unwrap();
            let stopped = copy(&source, &target, SIZE, |_| require_free_space(&target, u64::MAX));
            assert_eq!(stopped.unwrap_err().kind(), ErrorKind::StorageFull);
            assert_eq!(target.metadata().unwrap().blocks(), 0);
        }
    }
}
