//! Expands sparse files in the GNU and PAX 1.0 tar formats.

use std::collections::VecDeque;
use std::io::{self, Read, Take};
use std::ops::Range;

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{Extensions, READ_CONTEXT, corrupt, parse_decimal, read_bytes, skip_padding};
use crate::{Error, IoContext};

const MAX_EXTENTS: usize = 1 << 16;
const MAX_DIGITS: usize = 20;

/// The ranges of a file that the archive stores, in ascending order. All other bytes are zero.
pub(super) struct SparseMap {
    pub(super) length: u64,
    extents: VecDeque<Range<u64>>,
}

impl SparseMap {
    /// Reads the map of a GNU sparse entry, which continues in blocks after the header.
    pub(super) fn from_gnu(header: &Header, input: &mut dyn Read) -> Result<Option<Self>, Error> {
        let Some(gnu) = header.as_gnu().filter(|_| header.entry_type().is_gnu_sparse()) else { return Ok(None) };
        let mut map = Self::new(gnu.real_size().map_err(corrupt)?);
        map.push_gnu(&gnu.sparse)?;
        let mut has_more_blocks = gnu.is_extended();
        while has_more_blocks {
            let mut block = GnuExtSparseHeader::new();
            input.read_exact(block.as_mut_bytes()).context(READ_CONTEXT)?;
            map.push_gnu(block.sparse())?;
            has_more_blocks = block.is_extended();
        }
        Ok(Some(map))
    }

    /// Reads the map from the start of a PAX sparse entry's data. An ordinary entry has a single extent.
    pub(super) fn from_pax(extensions: &Extensions, data: &mut Take<impl Read>) -> Result<Self, Error> {
        if extensions.contains_key(b"GNU.sparse.size".as_slice()) {
            return Err(Error::malformed("sparse files in the PAX 0.x formats are not supported"));
        }
        let stored_bytes = data.limit();
        let Some(length) = extensions.get(b"GNU.sparse.realsize".as_slice()) else {
            let mut map = Self::new(stored_bytes);
            map.push(0, stored_bytes)?;
            return Ok(map);
        };
        let mut map = Self::new(parse_decimal(length)?);
        for _ in 0..read_number(data)? {
            map.push(read_number(data)?, read_number(data)?)?;
        }
        let consumed = stored_bytes - data.limit();
        skip_padding(data, consumed)?;
        Ok(map)
    }

    /// Returns a reader of exactly `self.length` bytes.
    pub(super) fn expand(self, data: &mut dyn Read) -> impl Read {
        ExpandingReader { map: self, data, position: 0 }
    }

    fn new(length: u64) -> Self {
        Self { length, extents: VecDeque::new() }
    }

    fn push_gnu(&mut self, extents: &[GnuSparseHeader]) -> Result<(), Error> {
        let mut used = extents.iter().filter(|extent| !extent.is_empty());
        used.try_for_each(|extent| self.push(extent.offset().map_err(corrupt)?, extent.length().map_err(corrupt)?))
    }

    fn push(&mut self, start: u64, length: u64) -> Result<(), Error> {
        let end = start.saturating_add(length);
        if end > self.length || self.extents.back().is_some_and(|last| last.end > start) {
            return Err(corrupt("invalid sparse file map"));
        }
        if self.extents.len() == MAX_EXTENTS {
            return Err(Error::TooLarge("the map of a sparse file"));
        }
        self.extents.push_back(start..end);
        Ok(())
    }
}

fn read_number(data: &mut dyn Read) -> Result<u64, Error> {
    let mut digits = Vec::new();
    loop {
        match read_bytes(data, 1)?[..] {
            [b'\n'] => return parse_decimal(&digits),
            [digit] if digits.len() < MAX_DIGITS => digits.push(digit),
            _ => return Err(corrupt("invalid sparse file map")),
        }
    }
}

struct ExpandingReader<'a> {
    map: SparseMap,
    data: &'a mut dyn Read,
    position: u64,
}

impl Read for ExpandingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.map.extents.front().is_some_and(|extent| extent.end <= self.position) {
            self.map.extents.pop_front();
        }
        let next_extent = self.map.extents.front().cloned().unwrap_or(self.map.length..self.map.length);
        let in_hole = self.position < next_extent.start;
        let end = if in_hole { next_extent.start } else { next_extent.end };
        let count = (end - self.position).min(buffer.len() as u64) as usize;
        if in_hole {
            buffer[..count].fill(0);
        } else {
            self.data.read_exact(&mut buffer[..count])?;
        }
        self.position += count as u64;
        Ok(count)
    }
}
