//! Writes a container's output to its log, and rotates full files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use super::format::{Stream, line_prefix, write_line};

/// Longer lines are split into partial records, as in other runtimes.
const MAX_TEXT_BYTES: usize = 16 << 10;

/// Appends to one log.
pub(in crate::container) struct LogWriter {
    path: PathBuf,
    file: File,
    file_bytes: u64,
    max_bytes: u64,
    max_files: usize,
    /// The time of the latest rotation, in Unix seconds.
    rotated_at: Option<i64>,
    partial_stdout: Vec<u8>,
    partial_stderr: Vec<u8>,
}

impl LogWriter {
    /// Opens the log, creating it and its parent directories if necessary.
    pub(in crate::container) fn open(path: &Path, max_bytes: u64, max_files: usize) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = open_for_append(path)?;
        let file_bytes = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            file,
            file_bytes,
            max_bytes,
            max_files,
            rotated_at: None,
            partial_stdout: Vec::new(),
            partial_stderr: Vec::new(),
        })
    }

    /// Logs the complete lines in `bytes`, and buffers an unterminated last line.
    pub(in crate::container) fn write(&mut self, stream: Stream, bytes: &[u8]) -> io::Result<()> {
        let prefix = line_prefix(Timestamp::now(), stream);
        let mut out = Vec::with_capacity(bytes.len() + 64);
        let partial_line = match stream {
            Stream::Stdout => &mut self.partial_stdout,
            Stream::Stderr => &mut self.partial_stderr,
        };
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            let (text, ends_line) = match chunk.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (chunk, false),
            };
            partial_line.extend_from_slice(text);
            while partial_line.len() > MAX_TEXT_BYTES {
                let rest = partial_line.split_off(MAX_TEXT_BYTES);
                write_line(&mut out, &prefix, false, partial_line);
                *partial_line = rest;
            }
            if ends_line {
                write_line(&mut out, &prefix, true, partial_line);
                partial_line.clear();
            }
        }
        self.append_and_rotate(&out)
    }

    /// Flushes unterminated lines as partial records, to which readers add no newline.
    pub(in crate::container) fn finish(&mut self) -> io::Result<()> {
        let mut out = Vec::new();
        for (stream, partial_line) in
            [(Stream::Stdout, &mut self.partial_stdout), (Stream::Stderr, &mut self.partial_stderr)]
        {
            if !partial_line.is_empty() {
                write_line(&mut out, &line_prefix(Timestamp::now(), stream), false, &std::mem::take(partial_line));
            }
        }
        self.append_and_rotate(&out)
    }

    fn append_and_rotate(&mut self, lines: &[u8]) -> io::Result<()> {
        // Rotate only between lines, so that each file can be parsed on its own.
        let mut start = 0;
        let mut end = 0;
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let length = (end - start + line.len()) as u64;
            if self.file_bytes + length > self.max_bytes && self.file_bytes + ((end - start) as u64) > 0 {
                self.write_to_file(&lines[start..end])?;
                self.rotate()?;
                start = end;
            }
            end += line.len();
        }
        self.write_to_file(&lines[start..end])
    }

    fn write_to_file(&mut self, lines: &[u8]) -> io::Result<()> {
        self.file.write_all(lines)?;
        self.file_bytes += lines.len() as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let now = Timestamp::now();
        // The kubelet's names have whole seconds. Further files of the same second get a fraction, and sort after it.
        let is_same_second = self.rotated_at.replace(now.as_second()) == Some(now.as_second());
        let timestamp = now.strftime(if is_same_second { "%Y%m%d-%H%M%S.%9f" } else { "%Y%m%d-%H%M%S" }).to_string();
        let mut rotated_path = self.path.clone().into_os_string();
        rotated_path.push(format!(".{timestamp}"));
        fs::rename(&self.path, rotated_path)?;
        self.file = open_for_append(&self.path)?;
        self.file_bytes = 0;
        let files = super::list_files(&self.path)?;
        for old_file in files.iter().take(files.len().saturating_sub(self.max_files.max(1))) {
            fs::remove_file(old_file)?;
        }
        Ok(())
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}
