//! Scans a guest's serial console for status lines.
//!
//! Guest output is untrusted, so lines are truncated and stripped of control characters.

#[cfg(test)]
mod tests;

use crate::{Error, files};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

const READY: &str = "socialweb-node: ready";
const WAITING: &str = "socialweb-node: waiting";
const FATAL: &str = "socialweb-node: fatal:";
const PANIC: &str = "Kernel panic - not syncing";

/// Longer lines are truncated.
const MAX_LINE_BYTES: usize = 1024;
/// Size of the read buffer.
const CHUNK_BYTES: usize = 64 * 1024;

/// The boot status parsed from the console so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsoleStatus {
    /// The agent has reported that it is ready.
    pub ready: bool,
    /// The agent has reported that it can be snapshotted.
    pub waiting: bool,
    /// The first fatal error of the agent or kernel panic.
    pub fatal: Option<String>,
    /// The last line that is not empty.
    pub last: String,
}

/// Follows one console file.
#[derive(Debug, Default)]
pub(crate) struct Scanner {
    offset: u64,
    line: Vec<u8>,
    pub status: ConsoleStatus,
}

impl Scanner {
    /// Scans new output, and rotates the file if it exceeds `max` bytes.
    pub(crate) fn poll(&mut self, path: &Path, max: u64) -> Result<(), Error> {
        let mut file = File::open(path).map_err(Error::file("read", path))?;
        let length = file.metadata().map_err(Error::file("read", path))?.len();
        if length < self.offset {
            self.offset = 0;
        }
        file.seek(SeekFrom::Start(self.offset)).map_err(Error::file("read", path))?;
        let mut buffer = vec![0; CHUNK_BYTES.min(usize::try_from(max).unwrap_or(CHUNK_BYTES))];
        loop {
            let count = file.read(&mut buffer).map_err(Error::file("read", path))?;
            if count == 0 {
                break;
            }
            self.feed(&buffer[..count]);
            self.offset += count as u64;
        }
        // The guest's last status line may lack a newline.
        let line = printable(&self.line);
        self.status.ready |= line.contains(READY);
        self.status.waiting |= line.contains(WAITING);
        if self.offset > max {
            rotate(path, max / 4)?;
            self.offset = 0;
        }
        Ok(())
    }

    /// Scans an unterminated last line after the guest has exited.
    pub(crate) fn finish(&mut self) {
        let line = std::mem::take(&mut self.line);
        self.status.line(&line);
    }

    fn feed(&mut self, bytes: &[u8]) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let remaining = MAX_LINE_BYTES.saturating_sub(self.line.len());
            self.line.extend(&part[..part.len().min(remaining)]);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.status.line(&line);
            }
        }
    }
}

impl ConsoleStatus {
    fn line(&mut self, line: &[u8]) {
        let line = printable(line);
        if line.is_empty() {
            return;
        }
        self.ready |= line.contains(READY);
        self.waiting |= line.contains(WAITING);
        if self.fatal.is_none() {
            // Firmware output may precede the marker on the same line.
            self.fatal = [FATAL, PANIC].iter().find_map(|marker| Some(line[line.find(marker)?..].to_owned()));
        }
        self.last = line;
    }
}

/// Text without control characters, trimmed.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let text: String =
        String::from_utf8_lossy(bytes).chars().filter(|c| !c.is_control()).take(MAX_LINE_BYTES).collect();
    text.trim().to_owned()
}

/// Saves the last `keep` bytes as `<name>.old` and truncates the log. Its writer uses append mode.
fn rotate(path: &Path, keep: u64) -> Result<(), Error> {
    let newest = files::tail(path, keep).map_err(Error::file("read", path))?;
    OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(|file| file.set_len(0))
        .map_err(Error::file("truncate", path))?;
    let old = path.with_extension("old");
    fs::write(&old, newest).map_err(Error::file("write", &old))
}
