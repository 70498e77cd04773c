//! The queue between an account's watch and its client.
//!
//! The store also queues changes for each watch, but cannot charge them to a budget. A task therefore takes them as they
//! arrive, and queues their events, which are charged. A watch whose events find no room ends, and its client resumes.

use super::EventStream;
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;

/// Reads `events` in the background until they end or the result is dropped.
pub(super) fn read_ahead(mut events: EventStream) -> EventStream {
    // The budget limits the queue.
    let (sender, mut receiver) = mpsc::unbounded_channel();
    runtime::spawn(async move {
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                () = sender.closed() => None,
            };
            if event.is_none_or(|event| sender.send(event).is_err()) {
                return;
            }
        }
    });
    stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed()
}
