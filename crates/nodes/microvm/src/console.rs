//! Scans a guest's serial console for kernel panics and for the status lines of the node agent, which is the guest's
//! init process.
//!
//! Guest output is untrusted, so lines are truncated and stripped of control characters.

#[cfg(test)]
mod tests;

use crate::{Error, files};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

const READY_MARKER: &str = "socialweb-node: ready";
const SNAPSHOT_READY_MARKER: &str = "socialweb-node: waiting";
const FATAL_MARKER: &str = "socialweb-node: fatal:";
const PANIC_MARKER: &str = "Kernel panic - not syncing";
/// The last line of a kernel that halts after a panic.
const HALT_MARKER: &str = "---[ end Kernel panic - not syncing";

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
    pub snapshot_ready: bool,
    /// The first fatal error of the agent or kernel panic.
    pub fatal_error: Option<String>,
    /// The last line that is not empty.
    pub last_line: String,
}

/// Follows one console file.
#[derive(Debug, Default)]
pub(crate) struct ConsoleScanner {
    offset: u64,
    partial_line: Vec<u8>,
    pub status: ConsoleStatus,
}

impl ConsoleScanner {
    /// Scans new output, and rotates the file if it exceeds `max_bytes` bytes.
    pub(crate) fn poll(&mut self, path: &Path, max_bytes: u64) -> Result<(), Error> {
        let mut file = File::open(path).map_err(Error::file("read", path))?;
        let length = file.metadata().map_err(Error::file("read", path))?.len();
        if length < self.offset {
            self.offset = 0;
        }
        file.seek(SeekFrom::Start(self.offset)).map_err(Error::file("read", path))?;
        let mut buffer = vec![0; CHUNK_BYTES.min(usize::try_from(max_bytes).unwrap_or(CHUNK_BYTES))];
        loop {
            let count = file.read(&mut buffer).map_err(Error::file("read", path))?;
            if count == 0 {
                break;
            }
            self.feed(&buffer[..count]);
            self.offset += count as u64;
        }
        // The guest's last status line may lack a newline.
        let line = sanitize(&self.partial_line);
        self.status.ready |= line.contains(READY_MARKER);
        self.status.snapshot_ready |= line.contains(SNAPSHOT_READY_MARKER);
        if self.offset > max_bytes {
            rotate(path, max_bytes / 4)?;
            self.offset = 0;
        }
        Ok(())
    }

    /// Scans an unterminated last line after the guest has exited.
    pub(crate) fn finish(&mut self) {
        let line = std::mem::take(&mut self.partial_line);
        self.status.observe_line(&line);
    }

    fn feed(&mut self, bytes: &[u8]) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let remaining = MAX_LINE_BYTES.saturating_sub(self.partial_line.len());
            self.partial_line.extend(&part[..part.len().min(remaining)]);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial_line);
                self.status.observe_line(&line);
            }
        }
    }
}

impl ConsoleStatus {
    /// Returns the kernel's message if the output ends with a panic after which the kernel has halted.
    pub(crate) fn halting_panic(&self) -> Option<String> {
        let line = &self.last_line[self.last_line.find(HALT_MARKER)?..];
        Some(line.trim_start_matches("---[ end ").trim_end_matches(" ]---").to_owned())
    }

    fn observe_line(&mut self, line: &[u8]) {
        let line = sanitize(line);
        if line.is_empty() {
            return;
        }
        self.ready |= line.contains(READY_MARKER);
        self.snapshot_ready |= line.contains(SNAPSHOT_READY_MARKER);
        if self.fatal_error.is_none() {
            // Firmware output may precede the marker on the same line.
            self.fatal_error =
                [FATAL_MARKER, PANIC_MARKER].iter().find_map(|marker| Some(line[line.find(marker)?..].to_owned()));
        }
        self.last_line = line;
    }
}

/// Converts guest output to trimmed text of bounded length, without control characters.
pub(crate) fn sanitize(bytes: &[u8]) -> String {
    let text: String =
        String::from_utf8_lossy(bytes).chars().filter(|c| !c.is_control()).take(MAX_LINE_BYTES).collect();
    text.trim().to_owned()
}

/// Saves the last `keep_bytes` bytes as `<name>.old` and truncates the log. Its writer uses append mode.
pub(crate) fn rotate(path: &Path, keep_bytes: u64) -> Result<(), Error> {
    let tail = files::read_tail(path, keep_bytes).map_err(Error::file("read", path))?;
    OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(|file| file.set_len(0))
        .map_err(Error::file("truncate", path))?;
    let rotated_path = path.with_extension("old");
    fs::write(&rotated_path, tail).map_err(Error::file("write", &rotated_path))
}
