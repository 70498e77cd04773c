//! Version 1 of the CAR format: a header that names the root, followed by blocks with their CIDs. The header and each
//! block are *sections*, which start with their length as an unsigned LEB128 number.

use super::Blocks;
use crate::error::{Error, Result};
use atproto::data::{self, Cid};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const VERSION: u64 = 1;
/// The bytes of the longest accepted length prefix, which has 28 bits.
const MAX_PREFIX_BYTES: usize = 4;

#[derive(Serialize, Deserialize)]
struct Header {
    roots: Vec<Cid>,
    version: u64,
}

pub(super) fn write(root: Cid, blocks: &Blocks) -> Result<Vec<u8>> {
    let mut file = Vec::new();
    write_section(&mut file, &data::encode(&Header { roots: vec![root], version: VERSION })?);
    for (cid, block) in blocks {
        write_section(&mut file, &[cid.to_bytes().as_slice(), block].concat());
    }
    Ok(file)
}

/// Returns the first root and the blocks. Verifies the hash of each block.
pub(super) fn read(mut file: &[u8]) -> Result<(Cid, Blocks)> {
    let header: Header = data::decode(read_section(&mut file)?)?;
    let (VERSION, Some(root)) = (header.version, header.roots.first()) else {
        return Err(Error::invalid("the CAR file is not of version 1 or has no root"));
    };
    let mut blocks = Blocks::new();
    while !file.is_empty() {
        let mut section = read_section(&mut file)?;
        let cid = Cid::read_bytes(&mut section).map_err(Error::invalid)?;
        if data::block_cid(section) != cid {
            return Err(Error::invalid("a block does not match its CID"));
        }
        blocks.insert(cid, Bytes::copy_from_slice(section));
    }
    Ok((*root, blocks))
}

fn write_section(file: &mut Vec<u8>, section: &[u8]) {
    let mut length = section.len();
    while length >= 0x80 {
        file.push(length as u8 | 0x80);
        length >>= 7;
    }
    file.push(length as u8);
    file.extend_from_slice(section);
}

fn read_section<'a>(file: &mut &'a [u8]) -> Result<&'a [u8]> {
    let malformed = || Error::invalid("a section of the CAR file is truncated or too long");
    let last_prefix_byte = file.iter().take(MAX_PREFIX_BYTES).position(|byte| *byte < 0x80).ok_or_else(malformed)?;
    let (prefix, rest) = file.split_at(last_prefix_byte + 1);
    let length = prefix.iter().rev().fold(0, |length, byte| (length << 7) | usize::from(byte & 0x7f));
    let (section, rest) = rest.split_at_checked(length).ok_or_else(malformed)?;
    *file = rest;
    Ok(section)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_back_and_a_damaged_one_is_rejected() {
        let block = Bytes::from(vec![7; 20_000]);
        let root = data::block_cid(&block);
        let blocks = Blocks::from([(root, block)]);
        let mut file = write(root, &blocks).unwrap();
        assert_eq!(read(&file), Ok((root, blocks)));
        let error = |file: &[u8]| read(file).unwrap_err().to_string();
        for truncated in [&file[..0], &file[..10], &file[..file.len() - 1], &[0xff; 16]] {
            assert!(error(truncated).contains("truncated or too long"));
        }
        *file.last_mut().unwrap() = 8;
        assert_eq!(error(&file), "a block does not match its CID");
    }
}
