//! Appends block-aligned data to the file that is being built.

use std::io::Read;
use std::os::unix::fs::FileExt;

use oci::registry::BlobFile;
use oci::{Error, IoContext};

pub(super) const BLOCK_BYTES: usize = 4096;
const BUFFER_BYTES: usize = 256 * BLOCK_BYTES;
const WRITE_CONTEXT: &str = "write the image's file system";

pub(super) struct Output<'a> {
    file: &'a dyn BlobFile,
    max_bytes: u64,
    written_bytes: u64,
    buffer: Vec<u8>,
    /// Always a multiple of the block size.
    buffered_bytes: usize,
}

impl<'a> Output<'a> {
    /// Creates an output that starts at block 1, because block 0 is reserved for the superblock.
    pub(super) fn new(file: &'a dyn BlobFile, max_bytes: u64) -> Self {
        let max_bytes = max_bytes.min(u64::from(u32::MAX) * BLOCK_BYTES as u64);
        Self { file, max_bytes, written_bytes: 0, buffer: vec![0; BUFFER_BYTES], buffered_bytes: BLOCK_BYTES }
    }

    pub(super) fn next_block(&self) -> u32 {
        ((self.written_bytes + self.buffered_bytes as u64) / BLOCK_BYTES as u64) as u32
    }

    /// Appends `length` bytes, padded with zeros to whole blocks, and returns the first block.
    pub(super) fn append(&mut self, data: &mut dyn Read, mut length: u64) -> Result<u32, Error> {
        if length.saturating_add(self.written_bytes + self.buffered_bytes as u64) > self.max_bytes {
            return Err(Error::TooLarge("the unpacked image"));
        }
        let first_block = self.next_block();
        while length > 0 {
            let count = length.min((BUFFER_BYTES - self.buffered_bytes) as u64);
            let end = self.buffered_bytes + count as usize;
            data.read_exact(&mut self.buffer[self.buffered_bytes..end]).context("read a layer")?;
            self.buffered_bytes = end.next_multiple_of(BLOCK_BYTES);
            self.buffer[end..self.buffered_bytes].fill(0);
            length -= count;
            if self.buffered_bytes == BUFFER_BYTES {
                self.flush()?;
            }
        }
        Ok(first_block)
    }

    pub(super) fn append_bytes(&mut self, mut data: &[u8]) -> Result<u32, Error> {
        let length = data.len() as u64;
        self.append(&mut data, length)
    }

    /// Writes the remaining data, then `header` at `offset` in block 0.
    pub(super) fn finish(mut self, header: &[u8], offset: u64) -> Result<(), Error> {
        self.flush()?;
        self.file.file().write_all_at(header, offset).context(WRITE_CONTEXT)
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.file.reserve(self.buffered_bytes as u64)?;
        self.file
            .file()
            .write_all_at(&self.buffer[..self.buffered_bytes], self.written_bytes)
            .context(WRITE_CONTEXT)?;
        self.written_bytes += std::mem::take(&mut self.buffered_bytes) as u64;
        Ok(())
    }
}
