//! What a service prints, in two files that together never grow beyond their bound.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// Writes to one file until it is full, then keeps that as the older one and begins anew.
pub(super) struct Output {
    path: PathBuf,
    file: File,
    length: u64,
    most: u64,
}

impl Output {
    /// Appends at `path`; both files together stay within `most_bytes`.
    pub(super) fn open(path: &Path, most_bytes: u64) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let length = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, length, most: (most_bytes / 2).max(1) })
    }

    /// Copies all that comes. What cannot be written, as on a full disk, is lost: the service must not wait for it.
    pub(super) fn copy(mut self, mut from: impl Read) {
        let mut buffer = vec![0; 1 << 14];
        loop {
            match from.read(&mut buffer) {
                Ok(0) => return,
                Ok(count) => drop(self.write(&buffer[..count])),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.length >= self.most {
                fs::rename(&self.path, older(&self.path))?;
                *self = Self::open(&self.path, self.most * 2)?;
            }
            let room = usize::try_from(self.most - self.length).unwrap_or(usize::MAX).min(bytes.len());
            self.file.write_all(&bytes[..room])?;
            self.length += room as u64;
            bytes = &bytes[room..];
        }
        Ok(())
    }
}

fn older(path: &Path) -> PathBuf {
    path.with_extension("1")
}

/// The last bytes of what was printed, at most `most`.
pub(super) fn tail(path: &Path, most: usize) -> io::Result<Vec<u8>> {
    let newest = tail_of(path, most)?;
    let mut text = tail_of(&older(path), most - newest.len())?;
    text.extend(newest);
    Ok(text)
}

fn tail_of(path: &Path, most: usize) -> io::Result<Vec<u8>> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(most as u64)))?;
    let mut text = Vec::new();
    file.take(most as u64).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    //! What is kept of a long output.
    #![allow(clippy::unwrap_used)]

    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn the_end_of_the_output_is_kept_within_the_bound(
            pieces in proptest::collection::vec(0usize..40, 0..20),
            most in 2u64..64,
            asked in 0usize..80,
        ) {
            let directory = test_support::tempdir();
            let path = directory.path().join("output");
            let all: Vec<u8> = (0..pieces.iter().sum::<usize>()).map(|index| index as u8).collect();
            let mut rest = all.as_slice();
            for length in pieces {
                let (piece, after) = rest.split_at(length);
                // Opened anew each time, as after a restart.
                Output::open(&path, most).unwrap().copy(piece);
                rest = after;
            }
            let kept = tail(&path, usize::MAX).unwrap();
            prop_assert!(kept.len() as u64 <= most);
            prop_assert!(kept.len() as u64 >= (all.len() as u64).min(most / 2));
            prop_assert!(all.ends_with(&kept));
            prop_assert!(kept.ends_with(&tail(&path, asked).unwrap()));
        }
    }
}
