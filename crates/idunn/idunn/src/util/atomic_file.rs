//! Atomic, durable file replacement. After a power failure, a file has either its old or its new content.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Writes `content` to a temporary file with `mode`, syncs it, and renames it to `path`.
pub(crate) fn replace_file(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    let staged = path.with_added_extension("new");
    let write = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&staged)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&staged, path)?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    // Do not leave a partial file behind, because the disk may be full.
    write().inspect_err(|_| _ = fs::remove_file(&staged))
}
