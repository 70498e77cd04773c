//! The queue for a session's standard input.
//!
//! The task that serves the client's connection must never wait for the VM to read: it also sends the VM's output, and
//! a command such as `cat` reads only as fast as it can write. Adding to this queue therefore never blocks. `handler`
//! bounds its length through the SSH window.

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;

const MAX_CHUNK_BYTES: usize = 32 << 10;
const CTRL_C: u8 = 3;

/// A byte queue with one consumer.
#[derive(Default)]
pub(crate) struct Input {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    buffer: BytesMut,
    is_at_eof: bool,
}

impl Input {
    pub(crate) fn push(&self, data: &[u8]) {
        self.state.lock().buffer.extend_from_slice(data);
        self.changed.notify_one();
    }

    pub(crate) fn push_eof(&self) {
        self.state.lock().is_at_eof = true;
        self.changed.notify_one();
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.state.lock().buffer.len()
    }

    /// Removes the next bytes. Returns `None` at the end of the input.
    pub(crate) async fn next(&self) -> Option<Bytes> {
        loop {
            {
                let mut state = self.state.lock();
                match state.buffer.len().min(MAX_CHUNK_BYTES) {
                    0 if state.is_at_eof => return None,
                    0 => {}
                    length => return Some(state.buffer.split_to(length).freeze()),
                }
            }
            self.changed.notified().await;
        }
    }

    /// Waits until the queue holds the byte that a terminal sends for Ctrl-C.
    pub(crate) async fn wait_for_ctrl_c(&self) {
        while !self.state.lock().buffer.contains(&CTRL_C) {
            self.changed.notified().await;
        }
    }
}
