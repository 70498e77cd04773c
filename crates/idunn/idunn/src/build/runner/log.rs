//! The build log. It is size-limited, and unbuffered so that `idunn logs --follow` sees output immediately.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// An open build log.
#[derive(Debug)]
pub(crate) struct Log(File);

impl Log {
    /// Creates a log, replacing any existing one.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        // Unlink the old file first, so that its readers are not affected and a symlink is not followed.
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Self(OpenOptions::new().append(true).create_new(true).mode(0o640).open(path)?))
    }

    /// Writes a status line.
    pub(crate) fn write_status(&mut self, text: &str) {
        // A failure to write the log must not fail the build.
        let _ = writeln!(self.0, "==> {text}");
    }

    /// Copies a step's output until EOF. Output beyond `max_bytes` is counted and dropped.
    pub(super) fn copy_from(&mut self, output: &mut impl Read, max_bytes: u64) -> io::Result<()> {
        let (mut remaining, mut dropped) = (max_bytes, 0);
        let mut buffer = [0; 16 * 1024];
        loop {
            let bytes_read = output.read(&mut buffer)?;
            if bytes_read == 0 {
                break;
            }
            let bytes_to_log = usize::try_from(remaining).unwrap_or(bytes_read).min(bytes_read);
            let write_succeeded = self.0.write_all(&buffer[..bytes_to_log]).is_ok();
            remaining -= bytes_to_log as u64;
            dropped += if write_succeeded { bytes_read - bytes_to_log } else { bytes_read } as u64;
        }
        if dropped > 0 {
            self.write_status(&format!("{dropped} more bytes of output were dropped"));
        }
        Ok(())
    }
}
