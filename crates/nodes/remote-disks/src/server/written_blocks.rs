//! A set of written blocks. It needs at most 2 KiB per GiB of the disk.

use std::ops::Range;

pub(super) const BLOCK_BYTES: u64 = 64 << 10;
const WORD_BITS: u64 = u64::BITS as u64;

#[derive(Default)]
pub(super) struct WrittenBlocks {
    words: Vec<u64>,
    count: u64,
}

impl WrittenBlocks {
    /// Adds the blocks that a range of bytes touches.
    pub(super) fn add(&mut self, bytes: Range<u64>) {
        for block in bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES) {
            let index = (block / WORD_BITS) as usize;
            if index >= self.words.len() {
                self.words.resize(index + 1, 0);
            }
            let bit = 1 << (block % WORD_BITS);
            self.count += u64::from(self.words[index] & bit == 0);
            self.words[index] |= bit;
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.count * BLOCK_BYTES
    }

    /// Iterates over the bytes of each block, in ascending order.
    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let words = (0..).zip(&self.words).filter(|(_, word)| **word != 0);
        let blocks = words.flat_map(|(index, word): (u64, &u64)| {
            (0..WORD_BITS).filter(move |bit| word & (1 << bit) != 0).map(move |bit| index * WORD_BITS + bit)
        });
        blocks.map(|block| block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES)
    }
}
