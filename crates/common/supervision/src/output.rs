//! A service's output log, rotated between two files of bounded total size.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// A log writer that rotates its file when it is full.
#[derive(Debug)]
pub struct Output {
    path: PathBuf,
    file: File,
    length: u64,
    max_file_bytes: u64,
}

impl Output {
    /// Opens `path` for appending. Both files together stay within `max_bytes`.
    pub fn open(path: &Path, max_bytes: u64) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let length = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, length, max_file_bytes: (max_bytes / 2).max(1) })
    }

    /// Copies until EOF. Drops output that cannot be written, as on a full disk, so that the service never blocks.
    pub fn copy(mut self, mut reader: impl Read) {
        let mut buffer = vec![0; 1 << 14];
        loop {
            match reader.read(&mut buffer) {
                Ok(0) => return,
                Ok(count) => drop(self.write(&buffer[..count])),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.length >= self.max_file_bytes {
                fs::rename(&self.path, rotated_path(&self.path))?;
                *self = Self::open(&self.path, self.max_file_bytes * 2)?;
            }
            let count = usize::try_from(self.max_file_bytes - self.length).unwrap_or(usize::MAX).min(bytes.len());
            self.file.write_all(&bytes[..count])?;
            self.length += count as u64;
            bytes = &bytes[count..];
        }
        Ok(())
    }
}

fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("1")
}

/// Returns the last `max_bytes` of the log.
pub fn tail(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let newest = tail_of(path, max_bytes)?;
    let mut text = tail_of(&rotated_path(path), max_bytes - newest.len())?;
    text.extend(newest);
    Ok(text)
}

fn tail_of(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(max_bytes as u64)))?;
    let mut text = Vec::new();
    file.take(max_bytes as u64).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn keeps_the_latest_output_within_the_limit(
            chunk_sizes in proptest::collection::vec(0usize..40, 0..20),
            max_bytes in 2u64..64,
            requested in 0usize..80,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("output");
            let written: Vec<u8> = (0..chunk_sizes.iter().sum::<usize>()).map(|index| index as u8).collect();
            let mut rest = written.as_slice();
            for length in chunk_sizes {
                let (chunk, after) = rest.split_at(length);
                // Reopen each time, as after a restart.
                Output::open(&path, max_bytes).unwrap().copy(chunk);
                rest = after;
            }
            let retained = tail(&path, usize::MAX).unwrap();
            prop_assert!(retained.len() as u64 <= max_bytes);
            prop_assert!(retained.len() as u64 >= (written.len() as u64).min(max_bytes / 2));
            prop_assert!(written.ends_with(&retained));
            prop_assert!(retained.ends_with(&tail(&path, requested).unwrap()));
        }
    }
}
