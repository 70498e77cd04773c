//! Follows the changes to records of given types, for components that keep no position in the stream.

use super::source::{Connection, Event, Source};
use crate::network::traffic::REQUESTER_BYTES_PER_HOUR;
use crate::{Network, Result};
use market_protocol::RecordUri;

/// A connection to an event stream. Dropping it closes the connection.
pub struct RecordChanges {
    connection: Connection,
    collections: Vec<String>,
}

impl Network {
    /// Subscribes to the future changes of all accounts' records in `collections`.
    pub async fn record_changes(&self, source: &Source, collections: &[&str]) -> Result<RecordChanges> {
        let connection = source.connect(self, collections, None).await?;
        Ok(RecordChanges { connection, collections: collections.iter().map(ToString::to_string).collect() })
    }

    /// Runs `follow` while `source` is within a requester's hourly allowance of bytes. Cancels it when the allowance is
    /// used up, and starts it again in the next hour. Returns when `follow` does.
    pub async fn follow_within_allowance<F: Future<Output = ()>>(&self, source: &Source, follow: impl Fn() -> F) {
        let meter = self.traffic.meter(source);
        loop {
            meter.wait_until_allowed(REQUESTER_BYTES_PER_HOUR).await;
            tokio::select! {
                () = follow() => return,
                () = meter.wait_until_exceeded(REQUESTER_BYTES_PER_HOUR) => {}
            }
        }
    }
}

impl RecordChanges {
    /// Returns the records that the next relevant commit has created, updated or deleted. The stream is not trusted, so
    /// the caller must read them from their authors' PDSes. Cancel safe.
    pub async fn next(&mut self) -> Result<Vec<RecordUri>> {
        loop {
            if let Event::Records { mut changed, .. } = self.connection.next().await? {
                changed.retain(|uri| self.collections.contains(&uri.collection));
                if !changed.is_empty() {
                    return Ok(changed);
                }
            }
        }
    }

    /// Renews the stream's allowance. Call it after a change that concerns one of the caller's own accounts.
    pub fn renew_allowance(&self) {
        self.connection.meter.renew(REQUESTER_BYTES_PER_HOUR);
    }
}
