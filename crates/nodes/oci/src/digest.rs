//! SHA-256 digests and a hashing reader.

use std::fmt;
use std::io::{self, Read};

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::Error;

/// A validated digest: `sha256:` and 64 lowercase hexadecimal digits. It is safe to use in a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest(String);

/// A malformed digest, or one with an unsupported algorithm.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a SHA-256 digest: {0:?}")]
pub struct InvalidDigest(String);

impl Digest {
    /// The digest of some bytes.
    pub fn of(bytes: &[u8]) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(bytes);
        Self::finish(context)
    }

    /// The digest from its 64 hexadecimal digits alone.
    pub fn from_hex(hex: &str) -> Result<Self, InvalidDigest> {
        Self::try_from(format!("sha256:{hex}"))
    }

    /// The 64 hexadecimal digits.
    pub fn hex(&self) -> &str {
        &self.0["sha256:".len()..]
    }

    /// The digest with its `sha256:` prefix.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Fails with [`Error::Digest`] unless `found` is this digest.
    pub fn check(&self, found: Self) -> Result<(), Error> {
        if found == *self { Ok(()) } else { Err(Error::Digest { expected: self.clone(), found }) }
    }

    fn finish(context: Context) -> Self {
        Self(format!("sha256:{}", data_encoding::HEXLOWER.encode(context.finish().as_ref())))
    }
}

impl TryFrom<String> for Digest {
    type Error = InvalidDigest;

    fn try_from(text: String) -> Result<Self, InvalidDigest> {
        let valid = text
            .strip_prefix("sha256:")
            .is_some_and(|hex| hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')));
        if valid { Ok(Self(text)) } else { Err(InvalidDigest(text.chars().take(100).collect())) }
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> String {
        digest.0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// A reader that hashes its input and enforces a size limit.
pub struct DigestReader<R> {
    inner: R,
    context: Context,
    remaining_bytes: u64,
}

impl<R: Read> DigestReader<R> {
    /// Reads at most `max_bytes` bytes from `inner`.
    pub fn new(inner: R, max_bytes: u64) -> Self {
        Self { inner, context: Context::new(&SHA256), remaining_bytes: max_bytes }
    }

    /// The number of bytes that may still be read.
    pub(crate) fn remaining(&self) -> u64 {
        self.remaining_bytes
    }

    /// Reads to EOF, and returns the digest and the inner reader.
    pub fn finish(mut self) -> io::Result<(Digest, R)> {
        io::copy(&mut self, &mut io::sink())?;
        Ok((Digest::finish(self.context), self.inner))
    }
}

impl<R: Read> Read for DigestReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.remaining_bytes = self
            .remaining_bytes
            .checked_sub(count as u64)
            .ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, "larger than allowed"))?;
        self.context.update(&buffer[..count]);
        Ok(count)
    }
}
