//! Answers the kernel's reads of an image from the block cache, and decides which blocks to fetch. Does no I/O.

use super::block_cache::{BLOCK_BYTES, BlockCache, MAX_CACHED_BLOCKS};
use super::{Output, Pipeline, profile};
use crate::protocol::{Command, PROFILE_BYTES, PROFILE_OFFSET, REPLY_HEADER_BYTES, Request};
use bytes::{Bytes, BytesMut};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// The time after the mount whose reads make up the start profile.
const RECORDING_DURATION: Duration = Duration::from_secs(60);
/// Limits the transfer that a wrong profile wastes.
const MAX_UNUSED_BLOCKS: usize = MAX_CACHED_BLOCKS / 2;
/// Read-ahead pauses at this many blocks in flight, because a cache miss waits behind them.
const MAX_BLOCKS_IN_FLIGHT: usize = 64;

/// A read of the kernel, and those of its blocks that have arrived.
struct PendingRead {
    request: Request,
    blocks: BTreeMap<u64, Bytes>,
}

impl PendingRead {
    fn needed_blocks(&self) -> Range<u64> {
        self.request.offset / BLOCK_BYTES..(self.request.offset + self.request.length as u64).div_ceil(BLOCK_BYTES)
    }

    fn is_complete(&self) -> bool {
        self.blocks.len() == self.needed_blocks().count()
    }

    fn write_reply(&self, to_kernel: &mut BytesMut) {
        to_kernel.reserve(REPLY_HEADER_BYTES + self.request.length);
        to_kernel.extend_from_slice(&self.request.reply_header(0));
        for (block, data) in &self.blocks {
            let block_offset = block * BLOCK_BYTES;
            let start = self.request.offset.saturating_sub(block_offset);
            let end = BLOCK_BYTES.min(self.request.offset + self.request.length as u64 - block_offset);
            to_kernel.extend_from_slice(&data[start as usize..end as usize]);
        }
    }
}

pub(super) struct ImageReader {
    size_bytes: u64,
    cache: BlockCache,
    image_id: u64,
    /// The kernel's queue depth limits their number.
    pending_reads: Vec<PendingRead>,
    /// The requests without a reply from the server, oldest first.
    in_flight: VecDeque<Request>,
    blocks_in_flight: BTreeSet<u64>,
    /// The rest of the previous start's profile.
    predicted_blocks: VecDeque<u64>,
    /// The blocks that were read ahead and have served no read, including evicted ones.
    unused_blocks: BTreeSet<u64>,
    recorder: profile::Recorder,
    recording_ends_at: Instant,
    has_unsaved_reads: bool,
    output: Output,
}

impl ImageReader {
    pub(super) fn new(size_bytes: u64, cache: BlockCache) -> Self {
        let mut reader = Self {
            size_bytes,
            image_id: cache.new_image_id(),
            cache,
            pending_reads: Vec::new(),
            in_flight: VecDeque::new(),
            blocks_in_flight: BTreeSet::new(),
            predicted_blocks: VecDeque::new(),
            unused_blocks: BTreeSet::new(),
            recorder: profile::Recorder::default(),
            recording_ends_at: Instant::now() + RECORDING_DURATION,
            has_unsaved_reads: false,
            output: Output::default(),
        };
        reader.send(Request::read(PROFILE_OFFSET, PROFILE_BYTES));
        reader
    }

    fn send(&mut self, request: Request) {
        self.output.to_server.push_back(request.encoded.clone());
        self.in_flight.push_back(request);
    }

    fn is_cached_or_in_flight(&self, block: u64) -> bool {
        self.blocks_in_flight.contains(&block) || self.cache.get(self.image_id, block).is_some()
    }

    fn fetch(&mut self, block: u64) {
        let offset = block * BLOCK_BYTES;
        self.blocks_in_flight.insert(block);
        self.send(Request::read(offset, BLOCK_BYTES.min(self.size_bytes - offset) as usize));
    }

    fn read_ahead(&mut self) {
        while self.unused_blocks.len() < MAX_UNUSED_BLOCKS && self.blocks_in_flight.len() < MAX_BLOCKS_IN_FLIGHT {
            let Some(block) = self.predicted_blocks.pop_front() else { break };
            let was_fetched = self.recorder.contains(block) || self.unused_blocks.contains(&block);
            if block * BLOCK_BYTES < self.size_bytes && !was_fetched && !self.is_cached_or_in_flight(block) {
                self.unused_blocks.insert(block);
                self.fetch(block);
            }
        }
    }

    fn reply_or_wait(&mut self, read: PendingRead) {
        if read.is_complete() {
            read.write_reply(&mut self.output.to_kernel);
        } else {
            self.pending_reads.push(read);
        }
    }

    fn fail(&mut self, request: &Request, errno: Errno) {
        self.output.to_kernel.extend_from_slice(&request.reply_header(errno.raw_os_error()));
    }

    /// Passes a block to the reads that need it. `data` is `None` if the server could not read it.
    fn receive_block(&mut self, block: u64, data: Option<Bytes>) {
        self.blocks_in_flight.remove(&block);
        let waiting: Vec<_> = self.pending_reads.extract_if(.., |read| read.needed_blocks().contains(&block)).collect();
        let Some(data) = data else {
            return waiting.iter().for_each(|read| self.fail(&read.request, Errno::IO));
        };
        for mut read in waiting {
            read.blocks.insert(block, data.clone());
            self.reply_or_wait(read);
        }
        self.cache.insert(self.image_id, block, data);
    }
}

impl Pipeline for ImageReader {
    fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    fn push(&mut self, request: Request) {
        if request.command != Command::Read {
            return self.fail(&request, Errno::PERM);
        }
        if request.offset.saturating_add(request.length as u64) > self.size_bytes {
            return self.fail(&request, Errno::INVAL);
        }
        let is_recording = Instant::now() < self.recording_ends_at;
        let mut read = PendingRead { request, blocks: BTreeMap::new() };
        for block in read.needed_blocks() {
            if is_recording {
                self.has_unsaved_reads |= self.recorder.record(block);
            }
            if let Some(data) = self.cache.get(self.image_id, block) {
                read.blocks.insert(block, data);
                self.unused_blocks.remove(&block);
            } else if self.blocks_in_flight.contains(&block) {
                self.unused_blocks.remove(&block);
            } else {
                self.fetch(block);
            }
        }
        self.reply_or_wait(read);
        self.read_ahead();
    }

    fn take_replies(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        while let Some(request) = self.in_flight.front() {
            let Some((reply, succeeded)) = request.take_reply(buffer) else { break };
            let request = self.in_flight.pop_front().expect("the queue has a first request");
            let payload = &reply[REPLY_HEADER_BYTES..];
            if request.offset != PROFILE_OFFSET {
                // Without the copy, a cached block would keep the whole receive buffer allocated.
                let data = succeeded.then(|| Bytes::copy_from_slice(payload));
                self.receive_block(request.offset / BLOCK_BYTES, data);
            } else if succeeded && request.command == Command::Read {
                self.predicted_blocks = profile::decode(payload).collect();
            }
        }
        self.read_ahead();
        Ok(())
    }

    fn resend_all(&mut self) {
        self.output.to_server = self.in_flight.iter().map(|request| request.encoded.clone()).collect();
    }

    fn in_flight(&self) -> impl Iterator<Item = &Request> {
        self.in_flight.iter()
    }

    fn has_cached_writes(&self) -> bool {
        false
    }

    fn needs_flush(&self) -> bool {
        self.has_unsaved_reads
    }

    fn flush(&mut self) {
        self.has_unsaved_reads = false;
        self.send(Request::write(PROFILE_OFFSET, &self.recorder.encode()));
    }
}
