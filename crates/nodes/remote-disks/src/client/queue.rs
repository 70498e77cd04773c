//! The requests that a client must be able to resend, and the decision when the kernel gets its replies. Does no I/O.
//!
//! In write-back mode, the queue is the disk's write cache. A write completes as soon as the queue has room for it, and
//! stays there until the server has fsynced it. The server executes requests in order, so a read sees every completed
//! write, and a flush covers it, without waiting for its reply.
//!
//! Resending can briefly undo a write with an older one to the same block. Both are unflushed as far as the kernel
//! knows, so it expects either after a crash.

use super::{Output, Pipeline};
use crate::protocol::{Command, Request};
use bytes::{Buf, BytesMut};
use std::collections::VecDeque;
use std::io;

/// The size of the write cache.
const MAX_CACHED_BYTES: usize = 8 << 20;
/// The client flushes after this much data, so that the cache has room again before it is full.
const FLUSH_INTERVAL_BYTES: usize = MAX_CACHED_BYTES / 4;
/// A smaller request counts as this size, which limits the number of cached requests.
const MIN_REQUEST_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CacheMode {
    /// Every write is durable when it completes.
    WriteThrough,
    /// A write is durable after the next flush.
    WriteBack,
}

/// The progress of a request from the kernel's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Completion {
    /// The kernel gets the server's reply.
    OnReply,
    /// A write or a trim that completes when the cache has room for it, or when it is durable.
    WhenCached,
    /// A write or a trim that has completed.
    Cached,
    /// A flush of the client's own.
    Never,
}

struct Entry {
    request: Request,
    completion: Completion,
}

impl Entry {
    fn cache_bytes(&self) -> usize {
        self.request.encoded.len().max(MIN_REQUEST_BYTES)
    }
}

pub(super) struct Queue {
    mode: CacheMode,
    /// The writes and trims that the server has executed but not fsynced, oldest first.
    unsynced: VecDeque<Entry>,
    /// The requests without a reply from the server, oldest first. All are newer than those in `unsynced`.
    in_flight: VecDeque<Entry>,
    /// The size of the entries that are `Cached`.
    cached_bytes: usize,
    /// The size of the cacheable requests that no queued request makes durable.
    unflushed_bytes: usize,
    output: Output,
}

impl Queue {
    pub(super) fn new(mode: CacheMode) -> Self {
        Self {
            mode,
            unsynced: VecDeque::new(),
            in_flight: VecDeque::new(),
            cached_bytes: 0,
            unflushed_bytes: 0,
            output: Output::default(),
        }
    }

    fn send(&mut self, entry: Entry) {
        if entry.request.needs_sync() {
            self.unflushed_bytes = 0;
        }
        self.output.to_server.push_back(entry.request.encoded.clone());
        self.in_flight.push_back(entry);
    }

    /// Removes the writes that an fsync has made durable, and gives their room to the waiting ones.
    fn remove_synced(&mut self) {
        for entry in self.unsynced.drain(..) {
            if entry.completion == Completion::Cached {
                self.cached_bytes -= entry.cache_bytes();
            } else {
                self.output.to_kernel.extend_from_slice(&entry.request.reply_header(0));
            }
        }
        for entry in self.in_flight.iter_mut().filter(|entry| entry.completion == Completion::WhenCached) {
            complete_if_cache_has_room(entry, &mut self.cached_bytes, &mut self.output.to_kernel);
        }
    }
}

impl Pipeline for Queue {
    fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    fn in_flight(&self) -> impl Iterator<Item = &Request> {
        self.in_flight.iter().map(|entry| &entry.request)
    }

    fn has_cached_writes(&self) -> bool {
        self.cached_bytes > 0
    }

    /// Whether a write stays in the queue until another flush is added.
    fn needs_flush(&self) -> bool {
        self.unflushed_bytes > 0
    }

    fn push(&mut self, request: Request) {
        if self.mode == CacheMode::WriteThrough || !request.is_cacheable() {
            return self.send(Entry { request, completion: Completion::OnReply });
        }
        let mut entry = Entry { request: request.with_deferred_sync(true), completion: Completion::WhenCached };
        complete_if_cache_has_room(&mut entry, &mut self.cached_bytes, &mut self.output.to_kernel);
        self.unflushed_bytes += entry.cache_bytes();
        self.send(entry);
        if self.unflushed_bytes >= FLUSH_INTERVAL_BYTES {
            self.flush();
        }
    }

    /// Adds a flush of the client's own.
    fn flush(&mut self) {
        self.send(Entry { request: Request::flush(), completion: Completion::Never });
    }

    /// Queues every request for a new stream, because the server may have lost all that it has not fsynced.
    ///
    /// The writes are resent without deferred sync. Each reply then shortens the queue, so that even a series of
    /// short-lived streams empties it.
    fn resend_all(&mut self) {
        self.output.to_server.clear();
        let (unsynced, in_flight) = (std::mem::take(&mut self.unsynced), std::mem::take(&mut self.in_flight));
        for Entry { request, completion } in unsynced.into_iter().chain(in_flight) {
            self.send(Entry { request: request.with_deferred_sync(false), completion });
        }
    }

    /// Removes the complete replies from `buffer`. Fails if the server could not store a write that the kernel may
    /// consider complete, because no later flush may succeed then.
    fn take_replies(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        while let Some(Entry { request, .. }) = self.in_flight.front() {
            let Some((reply, succeeded)) = request.take_reply(buffer) else { break };
            let entry = self.in_flight.pop_front().expect("the queue has a first entry");
            let is_durable = succeeded && entry.request.needs_sync();
            match entry.completion {
                Completion::OnReply => self.output.to_kernel.unsplit(reply),
                // A trim is only a hint.
                _ if !succeeded && entry.request.command != Command::Trim => return Err(write_error(&reply)),
                Completion::WhenCached | Completion::Cached => self.unsynced.push_back(entry),
                Completion::Never => {}
            }
            if is_durable {
                self.remove_synced();
            }
        }
        Ok(())
    }
}

fn complete_if_cache_has_room(entry: &mut Entry, cached_bytes: &mut usize, to_kernel: &mut BytesMut) {
    if *cached_bytes + entry.cache_bytes() <= MAX_CACHED_BYTES {
        *cached_bytes += entry.cache_bytes();
        entry.completion = Completion::Cached;
        to_kernel.extend_from_slice(&entry.request.reply_header(0));
    }
}

fn write_error(mut reply: &[u8]) -> io::Error {
    let (_magic, errno) = (reply.get_u32(), reply.get_i32());
    io::Error::other(format!("the control plane could not store a write: {}", io::Error::from_raw_os_error(errno)))
}
