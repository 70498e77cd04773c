//! The build log. It is size-limited, and unbuffered so that `idunn logs --follow` sees output immediately.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// An open build log.
#[derive(Debug)]
pub struct Log(File);

impl Log {
    /// Creates a log, replacing any existing one.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create(path: &Path) -> io::Result<Self> {
        // Unlink the old file first, so that its readers are not affected and a symlink is not followed.
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Self(OpenOptions::new().append(true).create_new(true).mode(0o640).open(path)?))
    }

    /// Writes a status line.
    pub fn write_status(&mut self, text: &str) {
        // A failure to write the log must not fail the build.
        let _ = writeln!(self.0, "==> {text}");
    }

    /// Copies a step's output until EOF. Output beyond `limit` bytes is counted and dropped.
    ///
    /// # Errors
    /// Fails if the output cannot be read.
    pub(super) fn copy_from(&mut self, from: &mut impl Read, limit: u64) -> io::Result<()> {
        let (mut remaining, mut dropped) = (limit, 0);
        let mut buffer = [0; 16 * 1024];
        loop {
            let count = from.read(&mut buffer)?;
            if count == 0 {
                break;
            }
            let kept = usize::try_from(remaining).unwrap_or(count).min(count);
            let written = self.0.write_all(&buffer[..kept]).is_ok();
            remaining -= kept as u64;
            dropped += if written { count - kept } else { count } as u64;
        }
        if dropped > 0 {
            self.write_status(&format!("{dropped} more bytes of output were dropped"));
        }
        Ok(())
    }
}
