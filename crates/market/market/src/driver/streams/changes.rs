//! Follows the changes to records of given types, for components that keep no position in the stream.

use super::source::{Event, Source};
use crate::{Network, Result};
use atproto::event_stream::Subscription;
use market_protocol::RecordUri;

/// A connection to an event stream. Dropping it closes the connection.
pub struct RecordChanges {
    source: Source,
    subscription: Subscription,
    collections: Vec<String>,
}

impl Network {
    /// Subscribes to the future changes of all accounts' records in `collections`.
    pub async fn record_changes(&self, source: &Source, collections: &[&str]) -> Result<RecordChanges> {
        let subscription = source.connect(self.resolver().http(), collections, None).await?;
        let collections = collections.iter().map(ToString::to_string).collect();
        Ok(RecordChanges { source: source.clone(), subscription, collections })
    }
}

impl RecordChanges {
    /// Returns the records that the next relevant commit has created, updated or deleted. The stream is not trusted, so
    /// the caller must read them from their authors' PDSes. Cancel safe.
    pub async fn next(&mut self) -> Result<Vec<RecordUri>> {
        loop {
            if let Event::Records { mut changed, .. } = self.source.next(&mut self.subscription).await? {
                changed.retain(|uri| self.collections.contains(&uri.collection));
                if !changed.is_empty() {
                    return Ok(changed);
                }
            }
        }
    }
}
