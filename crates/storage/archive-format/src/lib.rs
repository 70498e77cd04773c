//! The file format that cluster exports and server backups share.
//!
//! ```text
//! archive   "socialweb-computer archive", version: u32, header frame, block frames, 0: u32, SHA-256 of all of these
//! frame     length: u32, bytes
//! header    JSON, never encrypted
//! block     whole records, compressed with DEFLATE, then encrypted if the header names a key
//! ```
//!
//! Numbers are big-endian. The checksum can be verified without the key. An encrypted block is authenticated together
//! with the header and its own position, and the last record marks the end, so no block can be changed, moved or
//! dropped. A writer that fails sends the length `0xffffffff` and a frame with the reason.
//!
//! This crate has the parts that a client needs to transfer and verify an archive. `backup` handles the records.

mod error;
mod header;
mod omission;
mod reader;
pub mod stored_messages;
pub mod stream;

pub use error::{Error, Result};
pub use header::{Header, Kind};
pub use omission::Omission;
pub use reader::Reader;
pub use stored_messages::{MISSING, NOT_MOUNTED, TRUNCATED};

/// The media type of an archive.
pub const MEDIA_TYPE: &str = "application/octet-stream";
/// The first bytes of an archive.
pub const MAGIC: &[u8; 26] = b"socialweb-computer archive";
/// The version of the format that this release writes, unless [`PRIVATE_FORMAT_VERSION`] applies.
pub const FORMAT_VERSION: u32 = 1;
/// The version of a private cluster's export. It has the same layout, but the releases that would import it as a public
/// cluster refuse it.
pub const PRIVATE_FORMAT_VERSION: u32 = 2;
/// The limit of a block, both compressed and uncompressed. It leaves room for the largest store entry.
pub const MAX_BLOCK_BYTES: usize = 8 << 20;
/// The frame length with which a writer reports a failure.
pub const ABORT_MARKER: u32 = u32::MAX;
