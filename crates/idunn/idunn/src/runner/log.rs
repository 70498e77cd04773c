//! The log of a build: everything that its steps say, up to a limit, written as it comes so that it can be followed.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A log that is written.
#[derive(Debug)]
pub struct Log(File);

impl Log {
    /// Begins a log anew.
    ///
    /// # Errors
    /// When the file cannot be made.
    pub fn create(path: &Path) -> io::Result<Self> {
        // Who follows the old one keeps it; a link is not written through.
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Self(OpenOptions::new().append(true).create_new(true).mode(0o640).open(path)?))
    }

    /// Writes a line of our own.
    pub fn say(&mut self, text: &str) {
        // A build does not fail for its log, so neither here nor below.
        let _ = writeln!(self.0, "==> {text}");
    }

    /// Takes what a step says until it ends. Of more than `most` bytes the rest is dropped, and counted.
    ///
    /// # Errors
    /// When the step cannot be heard any more.
    pub(super) fn take(&mut self, from: &mut impl Read, most: u64) -> io::Result<()> {
        let (mut room, mut dropped) = (most, 0);
        let mut buffer = [0; 16 * 1024];
        loop {
            let count = from.read(&mut buffer)?;
            if count == 0 {
                break;
            }
            let kept = usize::try_from(room).unwrap_or(count).min(count);
            let written = self.0.write_all(&buffer[..kept]).is_ok();
            room -= kept as u64;
            dropped += if written { count - kept } else { count } as u64;
        }
        if dropped > 0 {
            self.say(&format!("{dropped} more bytes of output were dropped"));
        }
        Ok(())
    }
}
