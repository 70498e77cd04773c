//! The log of one run of a container.

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use node_api::tunnel::LogOptions;
use std::collections::VecDeque;
use tokio::sync::{mpsc, watch};

/// Older lines are discarded.
const MAX_LINES: usize = 10_000;

#[derive(Default)]
pub(crate) struct Log(watch::Sender<Lines>);

#[derive(Default)]
struct Lines {
    complete: VecDeque<(Timestamp, Vec<u8>)>,
    discarded_count: usize,
    /// The output after the last line break.
    partial: Vec<u8>,
    is_closed: bool,
}

impl Lines {
    fn finish_line(&mut self) {
        self.complete.push_back((Timestamp::now(), std::mem::take(&mut self.partial)));
        if self.complete.len() > MAX_LINES {
            self.complete.pop_front();
            self.discarded_count += 1;
        }
    }

    fn total_count(&self) -> usize {
        self.discarded_count + self.complete.len()
    }
}

impl Log {
    pub(crate) fn append(&self, data: &[u8]) {
        self.0.send_modify(|lines| {
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                lines.partial.extend_from_slice(part);
                if part.ends_with(b"\n") {
                    lines.finish_line();
                }
            }
        });
    }

    /// Ends the streams that follow the log.
    pub(crate) fn close(&self) {
        self.0.send_modify(|lines| {
            if !lines.partial.is_empty() {
                lines.finish_line();
            }
            lines.is_closed = true;
        });
    }

    /// Sends the lines that `options` select.
    pub(crate) async fn send(&self, options: &LogOptions, sender: &mpsc::Sender<Bytes>) {
        let since = start_time(options).unwrap_or(Timestamp::MIN);
        let as_count = |limit: Option<u64>| limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
        let mut remaining_bytes = as_count(options.limit_bytes);
        let mut updates = self.0.subscribe();
        let mut next_line = updates.borrow().total_count().saturating_sub(as_count(options.tail_lines));
        loop {
            let mut chunk = Vec::new();
            let is_closed = {
                let lines = updates.borrow_and_update();
                let unsent = lines.complete.iter().skip(next_line.saturating_sub(lines.discarded_count));
                for (time, line) in unsent.filter(|(time, _)| *time >= since) {
                    if options.timestamps {
                        chunk.extend_from_slice(format!("{time:.9} ").as_bytes());
                    }
                    chunk.extend_from_slice(line);
                }
                next_line = lines.total_count();
                lines.is_closed
            };
            chunk.truncate(remaining_bytes);
            remaining_bytes -= chunk.len();
            let is_disconnected = !chunk.is_empty() && sender.send(chunk.into()).await.is_err();
            if is_disconnected || is_closed || !options.follow || remaining_bytes == 0 {
                return;
            }
            tokio::select! {
                _ = updates.changed() => {}
                () = sender.closed() => return,
            }
        }
    }
}

fn start_time(options: &LogOptions) -> Option<Timestamp> {
    match options.since_seconds {
        Some(seconds) => Timestamp::now().checked_sub(SignedDuration::from_secs(seconds.try_into().ok()?)).ok(),
        None => options.since_time.as_ref()?.parse().ok(),
    }
}
