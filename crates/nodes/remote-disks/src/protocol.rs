//! The wire format.
//!
//! The client sends the export's secret token, and the server responds with a status byte and the size. The rest is the
//! transmission phase of the NBD protocol with simple replies. The server replies in request order.

use bytes::{Buf, Bytes, BytesMut};
use std::io;

/// The name under which the protocol is negotiated in the TLS handshake.
pub const ALPN: &[u8] = b"socialweb/disk/1";
/// The maximum length of one read or write.
pub const MAX_PAYLOAD_BYTES: usize = 256 << 10;

pub(crate) const STATUS_UNKNOWN_EXPORT: u8 = 0;
pub(crate) const STATUS_READ_ONLY: u8 = 1;
pub(crate) const STATUS_READ_WRITE: u8 = 2;

const REQUEST_MAGIC: u32 = 0x2560_9513;
const REQUEST_HEADER_BYTES: usize = 28;
const REPLY_MAGIC: u32 = 0x6744_6698;
pub(crate) const REPLY_HEADER_BYTES: usize = 16;

/// The properties of an exported file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportInfo {
    /// The size of the file.
    pub size_bytes: u64,
    /// Whether the server rejects writes.
    pub read_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Read,
    Write,
    Disconnect,
    Flush,
    Trim,
}

/// An NBD request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub command: Command,
    /// An ID that the reply repeats.
    cookie: u64,
    #[cfg_attr(not(feature = "server"), expect(dead_code))]
    pub offset: u64,
    pub length: usize,
    /// The header, followed by the data of a write.
    pub encoded: Bytes,
}

impl Request {
    /// Removes the first request from `buffer`. Returns `None` if it is incomplete.
    pub(crate) fn decode(buffer: &mut BytesMut) -> io::Result<Option<Self>> {
        let invalid = |message| Err(io::Error::new(io::ErrorKind::InvalidData, message));
        let Some(mut header) = buffer.get(..REQUEST_HEADER_BYTES) else { return Ok(None) };
        if header.get_u32() != REQUEST_MAGIC {
            return invalid("not an NBD request");
        }
        let _flags = header.get_u16();
        let command = match header.get_u16() {
            0 => Command::Read,
            1 => Command::Write,
            2 => Command::Disconnect,
            3 => Command::Flush,
            4 => Command::Trim,
            _ => return invalid("unsupported NBD command"),
        };
        let (cookie, offset, length) = (header.get_u64(), header.get_u64(), header.get_u32() as usize);
        if command != Command::Trim && length > MAX_PAYLOAD_BYTES {
            return invalid("the NBD request exceeds the size limit");
        }
        let encoded_length = REQUEST_HEADER_BYTES + if command == Command::Write { length } else { 0 };
        if buffer.len() < encoded_length {
            return Ok(None);
        }
        Ok(Some(Self { command, cookie, offset, length, encoded: buffer.split_to(encoded_length).freeze() }))
    }

    /// The data of a write.
    #[cfg(feature = "server")]
    pub(crate) fn payload(&self) -> &[u8] {
        &self.encoded[REQUEST_HEADER_BYTES..]
    }

    /// The number of bytes that follow the header of a successful reply.
    pub(crate) fn reply_payload_length(&self) -> usize {
        if self.command == Command::Read { self.length } else { 0 }
    }

    /// Encodes the header of the reply. `errno` is 0 for success.
    pub(crate) fn reply_header(&self, errno: i32) -> Vec<u8> {
        [&REPLY_MAGIC.to_be_bytes()[..], &errno.to_be_bytes(), &self.cookie.to_be_bytes()].concat()
    }
}
