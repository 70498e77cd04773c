//! The records in the blocks of an archive.
//!
//! A record is a tag byte followed by its fields in order. A number has 8 bytes, and a string is its length as a number
//! followed by its bytes.

use crate::{Error, Result};
use bytes::{Buf, Bytes};
use store::{Entry, Revision};

/// The tag that follows the last record.
pub(super) const END: u8 = 0;
const MANIFEST: u8 = 1;
const OBJECT: u8 = 2;
const ENTRY: u8 = 3;
const FILE: u8 = 4;
const DATA: u8 = 5;

/// One item of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// JSON that describes the exported cluster. It is the first record of an export. In a backup, it describes a
    /// file that could not be copied.
    Manifest(Bytes),
    /// A Kubernetes object of the exported cluster.
    Object {
        /// `<group or "core">/<resource>/<namespace or "_">/<name>`.
        path: String,
        /// Empty for a default object that was deleted.
        json: Bytes,
    },
    /// An entry of the server's store in a backup, or a secret of the cluster's vault in an export.
    Entry(Entry),
    /// The start of a file. The `Data` records that follow hold its content, and all other bytes are zero.
    File {
        /// A volume's file name in an export, or a path relative to the state directory in a backup.
        path: String,
        /// The file's length.
        size: u64,
    },
    /// A part of the current file. Parts are in ascending order and do not overlap.
    Data {
        /// The position in the file.
        offset: u64,
        /// At least one byte.
        bytes: Bytes,
    },
}

impl Record {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |tag: u8, strings: &[&[u8]], numbers: &[u64]| {
            out.push(tag);
            for string in strings {
                out.extend_from_slice(&(string.len() as u64).to_be_bytes());
                out.extend_from_slice(string);
            }
            out.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
        };
        match self {
            Self::Manifest(json) => put(MANIFEST, &[json], &[]),
            Self::Object { path, json } => put(OBJECT, &[path.as_bytes(), json], &[]),
            Self::Entry(entry) => put(ENTRY, &[&entry.key, &entry.value], &[entry.created.0, entry.modified.0]),
            Self::File { path, size } => put(FILE, &[path.as_bytes()], &[*size]),
            Self::Data { offset, bytes } => put(DATA, &[bytes], &[*offset]),
        }
    }

    /// Takes one record from `block`. Returns `None` for the end tag.
    pub(super) fn decode(block: &mut Bytes) -> Result<Option<Self>> {
        Ok(Some(match block.try_get_u8().map_err(|_| MALFORMED)? {
            END => return Ok(None),
            MANIFEST => Self::Manifest(bytes(block)?),
            OBJECT => Self::Object { path: text(block)?, json: bytes(block)? },
            ENTRY => Self::Entry(Entry {
                key: bytes(block)?,
                value: bytes(block)?,
                created: Revision(number(block)?),
                modified: Revision(number(block)?),
            }),
            FILE => Self::File { path: text(block)?, size: number(block)? },
            DATA => Self::Data { bytes: bytes(block)?, offset: number(block)? },
            _ => return Err(MALFORMED),
        }))
    }
}

const MALFORMED: Error = Error::Damaged("a record is malformed");

fn number(block: &mut Bytes) -> Result<u64> {
    block.try_get_u64().map_err(|_| MALFORMED)
}

fn bytes(block: &mut Bytes) -> Result<Bytes> {
    let length = usize::try_from(number(block)?).ok().filter(|length| *length <= block.len());
    Ok(block.split_to(length.ok_or(MALFORMED)?))
}

fn text(block: &mut Bytes) -> Result<String> {
    String::from_utf8(bytes(block)?.to_vec()).map_err(|_| MALFORMED)
}
