//! Combines concurrent reads of single keys.
//!
//! A statement costs much more than a further key in it, so a read gets cheaper as the queue grows. These reads also use
//! only a part of the pool, which leaves connections for commits and lists. A statement is sent after all of its reads
//! have begun, so they stay linearizable.

use super::client::PostgresConnector;
use super::{decode_entry, decode_status};
use crate::Options;
use crate::failover::{Failover, Kind, no_response, unavailable};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Entry, Error, RangeResult, Revision};
use tokio::sync::{mpsc, oneshot};

/// Maximum number of reads that wait in the queue, and of keys in one statement.
const MAX_BATCH_KEYS: usize = 64;
const GET_MANY: &str = "SELECT revision, compacted, e.* FROM store_meta LEFT JOIN (
    SELECT key, value, created, modified FROM store_entries
    WHERE key = ANY ($1::bytea[]) AND replaced IS NULL) e ON true";

/// The queue of the reader task, which exits when this is dropped.
pub(super) struct Reader {
    queue: mpsc::Sender<Request>,
    request_timeout: Duration,
}

struct Request {
    key: Bytes,
    reply: oneshot::Sender<Result<RangeResult, Error>>,
}

impl Reader {
    pub(super) fn start(failover: Arc<Failover<PostgresConnector>>, options: &Options) -> Self {
        let (queue, requests) = mpsc::channel(MAX_BATCH_KEYS);
        runtime::spawn(run(failover, requests));
        Self { queue, request_timeout: options.request_timeout }
    }

    pub(super) async fn get(&self, key: Bytes) -> Result<RangeResult, Error> {
        let (reply, response) = oneshot::channel();
        let result = tokio::time::timeout(self.request_timeout, async {
            self.queue.send(Request { key, reply }).await.map_err(|_| Error::Closed)?;
            response.await.map_err(|_| Error::Closed)?
        });
        result.await.unwrap_or_else(|_| Err(unavailable(Kind::Idempotent, &no_response(self.request_timeout))))
    }
}

async fn run(failover: Arc<Failover<PostgresConnector>>, mut requests: mpsc::Receiver<Request>) {
    let mut batch = Vec::new();
    while requests.recv_many(&mut batch, MAX_BATCH_KEYS).await > 0 {
        // Skip the reads whose caller has left.
        batch.retain(|request| !request.reply.is_closed());
        if batch.is_empty() {
            continue;
        }
        let result = send(&failover, &batch).await;
        for Request { key, reply } in batch.drain(..) {
            let page = result.as_ref().map_err(Error::clone).map(|(revision, entries)| RangeResult {
                entries: entries.get(&key).cloned().into_iter().collect(),
                revision: *revision,
                more: false,
            });
            // The caller may have timed out.
            let _ = reply.send(page);
        }
    }
}

/// Returns the store's revision, and the entries that exist.
async fn send(
    failover: &Failover<PostgresConnector>,
    batch: &[Request],
) -> Result<(Revision, HashMap<Bytes, Entry>), Error> {
    let keys: &Vec<&[u8]> = &batch.iter().map(|request| &request.key[..]).collect();
    let rows = failover
        .call(Kind::Idempotent, |session| Box::pin(async move { session.connection.query(GET_MANY, &[keys]).await }));
    let rows = rows.await?;
    let entries = rows.iter().filter_map(decode_entry).map(|entry| (entry.key.clone(), entry)).collect();
    Ok((decode_status(&rows)?.revision, entries))
}
