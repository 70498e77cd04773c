//! Detects and decodes gzip and zstd streams.

use std::io::{self, BufRead, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// How a stream is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Uncompressed.
    None,
    /// One or more gzip members.
    Gzip,
    /// One or more zstd frames, with a window of at most 128 MiB.
    Zstd,
}

impl Compression {
    /// Detects the compression by the magic number, because media types in manifests are often wrong.
    pub fn detect(input: &mut impl BufRead) -> io::Result<Self> {
        Ok(match input.fill_buf()? {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second pattern is the magic number of a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            _ => Self::None,
        })
    }

    /// Returns a reader of the uncompressed data.
    pub(crate) fn decoder<'a>(self, input: &'a mut dyn BufRead) -> Box<dyn Read + 'a> {
        match self {
            Self::None => Box::new(input),
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Zstd => Box::new(ZstdFrames { input, decoder: FrameDecoder::new() }),
        }
    }
}

/// Decodes consecutive frames and ignores skippable ones, as `zstd:chunked` layers require.
struct ZstdFrames<'a> {
    input: &'a mut dyn BufRead,
    decoder: FrameDecoder,
}

impl Read for ZstdFrames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoder.can_collect() == 0 {
            if !self.decoder.is_finished() {
                let strategy = BlockDecodingStrategy::UptoBlocks(1);
                self.decoder.decode_blocks(&mut self.input, strategy).map_err(io::Error::other)?;
                continue;
            }
            if self.input.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.decoder.reset(&mut self.input) {
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    io::copy(&mut (&mut self.input).take(length.into()), &mut io::sink())?;
                }
                result => result.map_err(io::Error::other)?,
            }
        }
        self.decoder.read(buffer)
    }
}
