//! The queue for a session's standard input.
//!
//! The task that serves the client's connection must never wait for the VM to read: it also sends the VM's output, and
//! a command such as `cat` reads only as fast as it can write. Adding to this queue therefore never blocks. `handler`
//! bounds its length through the SSH window.

use bytes::{Bytes, BytesMut};
use controller_runtime::{CallBudget, Reservation};
use parking_lot::Mutex;
use tokio::sync::Notify;

const MAX_CHUNK_BYTES: usize = 32 << 10;
/// This much is not charged, so that a full budget does not end a connection that has only interactive input.
const FREE_BYTES: usize = 256 << 10;
/// The rest is charged in these steps. A charge of up to 1 MiB would take the room that is kept for heartbeats.
const CHARGE_STEP_BYTES: usize = 1280 << 10;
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
    is_aborted: bool,
    /// One for each step. They are refunded when the queue is empty.
    reservations: Vec<Reservation>,
}

impl Input {
    /// Charges the room for `bytes` more. Fails if the account's budget stays full.
    pub(crate) async fn reserve(&self, budget: &CallBudget, bytes: usize) -> std::io::Result<()> {
        while !self.has_room_for(bytes) {
            let mut reservation = budget.reservation();
            let reserved = reservation.add_bytes(CHARGE_STEP_BYTES as u64).await;
            reserved.map_err(|error| std::io::Error::other(error.message))?;
            self.state.lock().reservations.push(reservation);
        }
        Ok(())
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        let state = self.state.lock();
        state.buffer.len() + bytes <= FREE_BYTES + state.reservations.len() * CHARGE_STEP_BYTES
    }

    pub(crate) fn push(&self, data: &[u8]) {
        self.state.lock().buffer.extend_from_slice(data);
        self.changed.notify_one();
    }

    pub(crate) fn push_eof(&self) {
        self.state.lock().is_at_eof = true;
        self.changed.notify_one();
    }

    /// Ends the input of a closed channel.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        if !state.is_at_eof {
            state.is_aborted = true;
        }
        drop(state);
        self.push_eof();
    }

    /// Whether the client has closed the channel without an EOF, which is how SSH reports a failed connection.
    pub(crate) fn is_aborted(&self) -> bool {
        self.state.lock().is_aborted
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.state.lock().buffer.len()
    }

    /// Removes the next bytes. Returns `None` at the end of the input.
    pub(crate) async fn next(&self) -> Option<Bytes> {
        loop {
            {
                let mut state = self.state.lock();
                if state.buffer.is_empty() && !state.reservations.is_empty() {
                    state.buffer = BytesMut::new();
                    state.reservations.clear();
                }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_close_without_an_eof_aborts_the_input_after_its_data() {
        for has_eof in [true, false] {
            let input = Input::default();
            input.push(b"data");
            if has_eof {
                input.push_eof();
            }
            input.close();
            assert_eq!((input.next().await, input.next().await), (Some(Bytes::from_static(b"data")), None));
            assert_eq!(input.is_aborted(), !has_eof);
        }
    }

    #[tokio::test]
    async fn a_long_queue_is_charged_until_it_has_been_read() {
        let input = Input::default();
        for (bytes, charged_steps) in [(FREE_BYTES, 0), (1, 1), (CHARGE_STEP_BYTES, 2)] {
            let chunk = vec![0; bytes];
            input.reserve(&CallBudget::unlimited(), chunk.len()).await.unwrap();
            input.push(&chunk);
            assert_eq!(input.state.lock().reservations.len(), charged_steps);
        }
        input.push_eof();
        while input.next().await.is_some() {}
        assert!(input.state.lock().reservations.is_empty());
    }
}
