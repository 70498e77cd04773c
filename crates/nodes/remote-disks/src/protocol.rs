//! The wire format.
//!
//! The client sends the export's secret token, and the server responds with a status byte and the size. The rest is the
//! transmission phase of the NBD protocol with simple replies. The server replies in request order.
//!
//! The reply to a flush or to a write means that the server has fsynced that request and all earlier ones. The
//! exception is a write with the *deferred sync* flag, an extension to NBD.
//!
//! A read or a write at [`PROFILE_OFFSET`] loads or saves the *start profile* of an image, which lists the blocks to read
//! ahead. For an attachment without a cluster, the server rejects it like any request beyond the end of the file, and
//! continues the session.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::io;

/// The name under which the protocol is negotiated in the TLS handshake.
pub const ALPN: &[u8] = b"socialweb/disk/1";
/// The maximum length of one read or write.
pub const MAX_PAYLOAD_BYTES: usize = 256 << 10;

pub(crate) const PROFILE_OFFSET: u64 = u64::MAX;
pub(crate) const PROFILE_BYTES: usize = 4096;

pub(crate) const STATUS_UNKNOWN_EXPORT: u8 = 0;
pub(crate) const STATUS_READ_ONLY: u8 = 1;
pub(crate) const STATUS_READ_WRITE: u8 = 2;

const REQUEST_MAGIC: u32 = 0x2560_9513;
const REQUEST_HEADER_BYTES: usize = 28;
const FLAGS_RANGE: std::ops::Range<usize> = 4..6;
/// NBD's "force unit access": the kernel needs this write to be durable when it completes.
const FLAG_FUA: u16 = 1;
const FLAG_DEFERRED_SYNC: u16 = 1 << 15;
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
    Read = 0,
    Write = 1,
    Disconnect = 2,
    Flush = 3,
    Trim = 4,
}

/// An NBD request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub command: Command,
    flags: u16,
    /// An ID that the reply repeats.
    cookie: u64,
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
        let flags = header.get_u16();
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
        Ok(Some(Self { command, flags, cookie, offset, length, encoded: buffer.split_to(encoded_length).freeze() }))
    }

    pub(crate) fn flush() -> Self {
        Self::new(Command::Flush, 0, 0, &[])
    }

    pub(crate) fn read(offset: u64, length: usize) -> Self {
        Self::new(Command::Read, offset, length, &[])
    }

    pub(crate) fn write(offset: u64, payload: &[u8]) -> Self {
        Self::new(Command::Write, offset, payload.len(), payload)
    }

    /// Creates a request that the kernel has not sent. It has no flags and no cookie.
    fn new(command: Command, offset: u64, length: usize, payload: &[u8]) -> Self {
        let mut encoded = BytesMut::with_capacity(REQUEST_HEADER_BYTES + payload.len());
        encoded.put_u32(REQUEST_MAGIC);
        encoded.put_u16(0);
        encoded.put_u16(command as u16);
        encoded.put_u64(0);
        encoded.put_u64(offset);
        encoded.put_u32(length as u32);
        encoded.put_slice(payload);
        Self { command, flags: 0, cookie: 0, offset, length, encoded: encoded.freeze() }
    }

    /// Returns a copy with or without the deferred sync flag. It shares no memory with the buffer that it was read into.
    pub(crate) fn with_deferred_sync(&self, is_deferred: bool) -> Self {
        let flags = if is_deferred { self.flags | FLAG_DEFERRED_SYNC } else { self.flags & !FLAG_DEFERRED_SYNC };
        let mut encoded = BytesMut::from(&self.encoded[..]);
        encoded[FLAGS_RANGE].copy_from_slice(&flags.to_be_bytes());
        Self { flags, encoded: encoded.freeze(), ..*self }
    }

    /// Whether the kernel lets this request complete before it is durable, if the disk has a write cache.
    pub(crate) fn is_cacheable(&self) -> bool {
        matches!(self.command, Command::Write | Command::Trim) && self.flags & FLAG_FUA == 0
    }

    /// Whether the server fsyncs the file between the execution of this request and its reply.
    pub(crate) fn needs_sync(&self) -> bool {
        self.command == Command::Flush || (self.command == Command::Write && self.flags & FLAG_DEFERRED_SYNC == 0)
    }

    /// The data of a write.
    #[cfg(feature = "server")]
    pub(crate) fn payload(&self) -> &[u8] {
        &self.encoded[REQUEST_HEADER_BYTES..]
    }

    /// The size of the request and of the data in its reply.
    pub(crate) fn transfer_bytes(&self) -> usize {
        self.encoded.len() + self.reply_payload_length()
    }

    /// The number of bytes that follow the header of a successful reply.
    pub(crate) fn reply_payload_length(&self) -> usize {
        if self.command == Command::Read { self.length } else { 0 }
    }

    /// Removes this request's reply from `buffer`, unless it is incomplete. Also returns whether it reports success.
    pub(crate) fn take_reply(&self, buffer: &mut BytesMut) -> Option<(BytesMut, bool)> {
        let succeeded = buffer.starts_with(&self.reply_header(0));
        let length = REPLY_HEADER_BYTES + if succeeded { self.reply_payload_length() } else { 0 };
        if buffer.len() < length {
            return None;
        }
        Some((buffer.split_to(length), succeeded))
    }

    /// Encodes the header of the reply. `errno` is 0 for success.
    pub(crate) fn reply_header(&self, errno: i32) -> Vec<u8> {
        [&REPLY_MAGIC.to_be_bytes()[..], &errno.to_be_bytes(), &self.cookie.to_be_bytes()].concat()
    }
}
