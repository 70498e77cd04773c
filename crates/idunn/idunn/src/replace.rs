//! Files that are replaced whole, and for good: after a power cut there is the old content or the new.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Replaces a file by one with this mode and content, or leaves it as it is.
pub(crate) fn replace_file(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    let staged = path.with_added_extension("new");
    let write = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&staged)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&staged, path)?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    // Of a full disk, nothing shall be left.
    write().inspect_err(|_| _ = fs::remove_file(&staged))
}
