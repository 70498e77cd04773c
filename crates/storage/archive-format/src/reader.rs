//! Reads the header and the blocks of an archive, and verifies its checksum.

use crate::{ABORT_MARKER, Error, FORMAT_VERSION, Header, MAGIC, MAX_BLOCK_BYTES, PRIVATE_FORMAT_VERSION, Result};
use ring::digest::{Context, Digest, SHA256, SHA256_OUTPUT_LEN};
use std::io::{ErrorKind, Read};

const MAX_HEADER_BYTES: usize = 64 << 10;

/// Reads an archive, which may be untrusted, without decrypting or decompressing it.
///
/// Reads block, and fail if the archive is truncated or damaged.
pub struct Reader<R> {
    frames: Frames<R>,
    header: Header,
    header_digest: Digest,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// If the input is not an archive of a known version.
    pub fn open(input: R) -> Result<Self> {
        let mut frames = Frames { input, checksum: Context::new(&SHA256) };
        match frames.read_array() {
            Ok(magic) if magic == *MAGIC => {}
            Ok(_) | Err(Error::Truncated) => return Err(Error::NotAnArchive),
            Err(error) => return Err(error),
        }
        match u32::from_be_bytes(frames.read_array()?) {
            FORMAT_VERSION | PRIVATE_FORMAT_VERSION => {}
            0 => return Err(Error::NotAnArchive),
            version => return Err(Error::NewerFormat(version)),
        }
        let header: Header = serde_json::from_slice(&frames.next(MAX_HEADER_BYTES)?)
            .map_err(|_| Error::Damaged("its header is malformed"))?;
        let header_digest = frames.checksum.clone().finish();
        Ok(Self { frames, header, header_digest })
    }

    /// The archive's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The SHA-256 of the bytes before the first block.
    pub fn header_digest(&self) -> &Digest {
        &self.header_digest
    }

    /// Returns the next block as it is stored. An empty block marks the end.
    pub fn next_block(&mut self) -> Result<Vec<u8>> {
        self.frames.next(MAX_BLOCK_BYTES)
    }

    /// Verifies the checksum that follows the empty block, and that the input ends there.
    pub fn verify_end(&mut self) -> Result<()> {
        self.frames.verify_end()
    }

    /// Reads the rest of the archive and verifies its checksum.
    pub fn verify_checksum(mut self) -> Result<Header> {
        while !self.next_block()?.is_empty() {}
        self.verify_end()?;
        Ok(self.header)
    }
}

/// Splits the input into frames, and computes its checksum.
struct Frames<R> {
    input: R,
    checksum: Context,
}

impl<R: Read> Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.input.read_exact(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => Error::Truncated,
            _ => Error::Io(error),
        })?;
        self.checksum.update(buffer);
        Ok(())
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut array = [0; N];
        self.read(&mut array).map(|()| array)
    }

    fn next(&mut self, max_bytes: usize) -> Result<Vec<u8>> {
        let length = u32::from_be_bytes(self.read_array()?);
        if length != ABORT_MARKER {
            return self.read_content(length, max_bytes);
        }
        let length = u32::from_be_bytes(self.read_array()?);
        let reason = self.read_content(length, MAX_HEADER_BYTES)?;
        Err(Error::Aborted(String::from_utf8_lossy(&reason).replace(char::is_control, " ")))
    }

    fn read_content(&mut self, length: u32, max_bytes: usize) -> Result<Vec<u8>> {
        if length as usize > max_bytes {
            return Err(Error::Damaged("a block is too large"));
        }
        let mut bytes = vec![0; length as usize];
        self.read(&mut bytes).map(|()| bytes)
    }

    fn verify_end(&mut self) -> Result<()> {
        let computed = self.checksum.clone().finish();
        if self.read_array::<SHA256_OUTPUT_LEN>()? != computed.as_ref() {
            return Err(Error::Damaged("its checksum does not match"));
        }
        match self.read_array::<1>() {
            Err(Error::Truncated) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(Error::Damaged("other data follows its checksum")),
        }
    }
}
