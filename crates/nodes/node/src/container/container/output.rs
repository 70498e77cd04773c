//! Sends a container's output to its attached clients, at the rate of the slowest one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runtime::Shutdown;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, broadcast};

use crate::container::logs::Stream;

/// Room for the content of a container's pipes, which is read at its exit without waiting for clients.
const RESERVED_CHUNKS: usize = 256;

/// A chunk of output and the stream that it came from.
type Chunk = (Stream, Bytes);

/// The sending side. Subscriptions end after all clones have been dropped.
#[derive(Clone)]
pub(in crate::container) struct OutputChannel {
    sender: broadcast::Sender<Chunk>,
    backlog: usize,
    consumed: Arc<Notify>,
    exited: Shutdown,
}

impl OutputChannel {
    /// Creates a channel whose clients may be `backlog` chunks behind.
    pub(in crate::container) fn new(backlog: usize) -> Self {
        let backlog = backlog.max(1);
        let sender = broadcast::Sender::new(backlog + RESERVED_CHUNKS);
        Self { sender, backlog, consumed: Arc::default(), exited: Shutdown::new() }
    }

    pub(super) fn subscribe(&self) -> Subscription {
        Subscription {
            receiver: self.sender.subscribe(),
            consumed: NotifyOnDrop(self.consumed.clone()),
            chunks_after_detach: self.backlog + RESERVED_CHUNKS,
        }
    }

    /// Waits until every client has room for a chunk. Cancel safe.
    pub(super) async fn wait_for_room(&self) {
        while self.sender.len() >= self.backlog {
            tokio::select! {
                () = self.consumed.notified() => {}
                () = self.exited.triggered() => return,
            }
        }
    }

    /// Lets the output of other containers pass, and waits for `delay` or the container's exit. The container's writes
    /// block when its pipe is full.
    pub(super) async fn pause(&self, delay: Duration) {
        tokio::task::yield_now().await;
        if !delay.is_zero() {
            let _ = self.exited.unless_triggered(tokio::time::sleep(delay)).await;
        }
    }

    /// Keeps slow clients and pauses from delaying the log and the status of an exited container.
    pub(super) fn stop_waiting(&self) {
        self.exited.trigger();
    }

    pub(super) fn send(&self, stream: Stream, chunk: &[u8]) {
        if self.sender.receiver_count() > 0 {
            let _ = self.sender.send((stream, Bytes::copy_from_slice(chunk)));
        }
    }
}

/// The output for one client.
pub(super) struct Subscription {
    receiver: broadcast::Receiver<Chunk>,
    /// Declared after `receiver`, so that the sender wakes after the unread chunks have been released.
    consumed: NotifyOnDrop,
    /// Ends the session of a detached client that never catches up.
    chunks_after_detach: usize,
}

impl Subscription {
    /// Returns `None` at the end of the output, or when a detached client has received the pending chunks. Cancel safe.
    pub(super) async fn next(&mut self, detached: &Shutdown) -> Option<Chunk> {
        if detached.is_triggered() {
            self.chunks_after_detach = self.chunks_after_detach.checked_sub(1)?;
        }
        loop {
            let received = if self.receiver.is_empty() {
                detached.unless_triggered(self.receiver.recv()).await
            } else {
                Some(self.receiver.recv().await)
            };
            match received {
                Some(Ok(chunk)) => {
                    self.consumed.0.notify_one();
                    return Some(chunk);
                }
                Some(Err(RecvError::Lagged(chunks))) => {
                    tracing::warn!(
                        chunks,
                        "an attached client lost output that was written after the container's exit"
                    );
                }
                Some(Err(RecvError::Closed)) => return None,
                None if self.receiver.is_empty() => return None,
                None => {}
            }
        }
    }
}

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test]
    async fn the_writer_waits_until_each_client_reads_or_disconnects() {
        let channel = OutputChannel::new(1);
        let mut reading = channel.subscribe();
        let stalled = channel.subscribe();
        channel.send(Stream::Stdout, b"first");
        let mut room = pin!(channel.wait_for_room());
        assert_eq!(reading.next(&Shutdown::new()).await.unwrap().1, "first");
        assert!(room.as_mut().now_or_never().is_none());
        drop(stalled);
        assert!(room.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_with_the_container() {
        let channel = OutputChannel::new(1);
        let delay = Duration::from_secs(10);
        let start = tokio::time::Instant::now();
        channel.pause(delay).await;
        channel.stop_waiting();
        channel.pause(delay).await;
        assert_eq!(start.elapsed().as_secs(), 10);
    }

    #[tokio::test]
    async fn pending_output_is_delivered_after_an_exit_and_a_detach() {
        let channel = OutputChannel::new(1);
        let mut client = channel.subscribe();
        channel.stop_waiting();
        let chunks = ["first", "second", "third"];
        for chunk in chunks {
            assert!(channel.wait_for_room().now_or_never().is_some());
            channel.send(Stream::Stdout, chunk.as_bytes());
        }
        let detached = Shutdown::new();
        detached.trigger();
        for chunk in chunks {
            assert_eq!(client.next(&detached).await.unwrap().1, chunk);
        }
        assert!(client.next(&detached).await.is_none());
    }
}
