//! The optional header of the embedded store's data file. It holds the label: opaque bytes with which the store's user
//! describes how the stored values are encoded.
//!
//! Format 1 is a plain redb file. Format 2 puts one block in front of it: a magic string, the format version, the
//! label's length, its CRC-32 and the label. The block is written once, when the file is created, so it can be read
//! without the lock. Release 0.1.0 does not recognize format 2 as a redb file and rejects it without writing to it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The size of the header. A whole block keeps redb's pages aligned.
pub(super) const HEADER_BYTES: usize = 4096;

const MAGIC: &[u8; 8] = b"SWCDATA\0";
const REDB_MAGIC: &[u8; 4] = b"redb";
const FORMAT_VERSION: u32 = 2;
const MAX_LABEL_BYTES: usize = 4000;

pub(super) fn encode(label: &[u8]) -> io::Result<Vec<u8>> {
    if label.len() > MAX_LABEL_BYTES {
        return Err(io::Error::other(format!("the label is longer than {MAX_LABEL_BYTES} bytes")));
    }
    let fields = [FORMAT_VERSION, label.len() as u32, crc32fast::hash(label)].map(u32::to_be_bytes);
    let mut header = [MAGIC, fields.as_flattened(), label].concat();
    header.resize(HEADER_BYTES, 0);
    Ok(header)
}

/// Returns the label of a data file, or `None` if the file is empty or has format 1.
pub(super) fn read_label(file: &File) -> io::Result<Option<Vec<u8>>> {
    let file_bytes = file.metadata()?.len();
    let mut header = vec![0; file_bytes.min(HEADER_BYTES as u64) as usize];
    file.read_exact_at(&mut header, 0)?;
    if header.is_empty() || header.starts_with(REDB_MAGIC) {
        return Ok(None);
    }
    let mut rest = header.strip_prefix(MAGIC).ok_or_else(damaged)?;
    let version = take_u32(&mut rest)?;
    if version != FORMAT_VERSION {
        return Err(io::Error::other(format!(
            "the data file has format {version}, but this program reads formats up to {FORMAT_VERSION}: run the newer \
             release that wrote it. No file was changed"
        )));
    }
    let (length, checksum) = (take_u32(&mut rest)?, take_u32(&mut rest)?);
    match rest.get(..length as usize) {
        // redb would initialize an empty database in a file that ends after the header.
        Some(label) if crc32fast::hash(label) == checksum && file_bytes > HEADER_BYTES as u64 => {
            Ok(Some(label.to_vec()))
        }
        _ => Err(damaged()),
    }
}

fn take_u32(bytes: &mut &[u8]) -> io::Result<u32> {
    let (number, rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
    *bytes = rest;
    Ok(u32::from_be_bytes(*number))
}

fn damaged() -> io::Error {
    io::Error::other("the header of the data file is damaged: restore the store from a backup")
}
