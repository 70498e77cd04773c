//! A *start profile* lists the blocks that a node has read after it mounted an image, in the order of their first reads.
//!
//! It is encoded as runs of consecutive blocks, padded with zeros. A run has three big-endian bytes for its first block,
//! and one for its length.

use crate::protocol::PROFILE_BYTES;
use std::collections::BTreeSet;
use std::ops::Range;

const RUN_BYTES: usize = 4;
const MAX_RUN_BLOCKS: u64 = u8::MAX as u64;
const MAX_BLOCK_INDEX: u64 = (1 << 24) - 1;
const MAX_BLOCKS: usize = 16_384;

#[derive(Default)]
pub(super) struct Recorder {
    runs: Vec<Range<u64>>,
    blocks: BTreeSet<u64>,
}

impl Recorder {
    pub(super) fn contains(&self, block: u64) -> bool {
        self.blocks.contains(&block)
    }

    /// Records a read unless the profile is full. Returns whether the profile has changed.
    pub(super) fn record(&mut self, block: u64) -> bool {
        let is_full = self.runs.len() == PROFILE_BYTES / RUN_BYTES || self.blocks.len() == MAX_BLOCKS;
        if is_full || block > MAX_BLOCK_INDEX || self.contains(block) {
            return false;
        }
        self.blocks.insert(block);
        match self.runs.last_mut() {
            Some(run) if run.end == block && run.end - run.start < MAX_RUN_BLOCKS => run.end += 1,
            _ => self.runs.push(block..block + 1),
        }
        true
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(PROFILE_BYTES);
        for run in &self.runs {
            let word = (run.start << 8) | (run.end - run.start);
            encoded.extend((word as u32).to_be_bytes());
        }
        encoded.resize(PROFILE_BYTES, 0);
        encoded
    }
}

/// Returns the blocks of a profile. Another node has written it, so they may repeat or lie outside the image.
pub(super) fn decode(encoded: &[u8]) -> impl Iterator<Item = u64> {
    let runs = encoded.as_chunks::<RUN_BYTES>().0.iter().map(|run| {
        let first = u64::from(u32::from_be_bytes([0, run[0], run[1], run[2]]));
        first..first + u64::from(run[3])
    });
    runs.flatten().take(MAX_BLOCKS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_keeps_the_first_reads_that_fit() {
        for (step, expected_blocks) in [(1, MAX_BLOCKS), (2, PROFILE_BYTES / RUN_BYTES)] {
            let blocks = (0..100_000).step_by(step);
            let mut recorder = Recorder::default();
            assert!(!recorder.record(MAX_BLOCK_INDEX + 1));
            for block in blocks.clone() {
                recorder.record(block);
                assert!(!recorder.record(block));
            }
            assert!(decode(&recorder.encode()).eq(blocks.take(expected_blocks)));
        }
    }
}
