//! Fetches the data for one decision of a state machine.
//!
//! A decision is a synchronous function that reads from a `Snapshot`. If the snapshot lacks data, the decision reports
//! the missing `Query`s. They are fetched concurrently, and the decision runs again.

use super::Network;
use crate::{ErrorKind, Result};
use atproto::{Did, DidDocument};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use market_protocol::facts::{Query, Snapshot};
use market_protocol::records::{Bid, Rfp};
use market_protocol::{Facts, Record, RecordUri};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The time limit for all reads of one decision.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on the total size of the records that one decision holds in memory.
const MAX_TOTAL_BYTES: usize = 2 << 20;

/// The finished and running reads of one decision.
pub(crate) struct Reads {
    pub(crate) snapshot: Snapshot,
    network: Network,
    /// Set when the first read starts.
    deadline: Option<Instant>,
    total_bytes: usize,
    started: BTreeSet<Query>,
    running: FuturesUnordered<BoxFuture<'static, Response>>,
}

enum Response {
    Record(RecordUri, Result<Option<Record>>),
    Document(Did, Result<Option<DidDocument>>),
    Follows(Did, Did, Result<bool>),
}

impl Reads {
    pub(crate) fn new(network: &Network) -> Self {
        Self {
            snapshot: Snapshot::default(),
            network: network.clone(),
            deadline: None,
            total_bytes: 0,
            started: BTreeSet::new(),
            running: FuturesUnordered::new(),
        }
    }

    /// Runs `operation` until the snapshot has all the data that it reads.
    pub(crate) async fn evaluate<T>(&mut self, operation: impl Fn(&dyn Facts) -> T) -> T {
        loop {
            let missing = match self.snapshot.run(&operation) {
                Ok(output) => return output,
                Err(missing) => missing,
            };
            self.fetch(missing).await;
        }
    }

    /// Adds the results of `queries` to the snapshot. If it is cancelled, the next call continues the running reads.
    pub(crate) async fn fetch(&mut self, mut queries: BTreeSet<Query>) {
        for query in &queries {
            self.start(query.clone());
        }
        while !queries.is_empty()
            && let Some(response) = self.running.next().await
        {
            queries.remove(&self.store(response));
        }
    }

    fn start(&mut self, query: Query) {
        if !self.started.insert(query.clone()) {
            return;
        }
        let network = self.network.clone();
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + TIMEOUT);
        let read = async move {
            match query {
                Query::Record(uri) => {
                    Response::Record(uri.clone(), with_deadline(deadline, network.record(&uri)).await)
                }
                Query::Document(did) => {
                    Response::Document(did.clone(), with_deadline(deadline, network.document(&did)).await)
                }
                Query::Follows(follower, subject) => {
                    let result = with_deadline(deadline, network.follows(&follower, &subject)).await;
                    Response::Follows(follower, subject, result)
                }
            }
        };
        self.running.push(read.boxed());
    }

    /// Adds a response to the snapshot, and returns its query.
    fn store(&mut self, response: Response) -> Query {
        match response {
            Response::Record(uri, mut result) => {
                if let Ok(Some(record)) = &result {
                    self.total_bytes += record.value.to_string().len();
                    if self.total_bytes > MAX_TOTAL_BYTES {
                        result = Err(ErrorKind::Unavailable
                            .error(format!("the records exceed {MAX_TOTAL_BYTES} bytes in total")));
                    } else {
                        self.prefetch_attachments(record);
                    }
                }
                self.snapshot.records.insert(uri.clone(), result);
                Query::Record(uri)
            }
            Response::Document(did, result) => {
                self.snapshot.documents.insert(did.clone(), result);
                Query::Document(did)
            }
            Response::Follows(follower, subject, result) => {
                self.snapshot.follows.insert((follower.clone(), subject.clone()), result);
                Query::Follows(follower, subject)
            }
        }
    }

    /// Starts reading the records that an RFP or a bid refers to, which saves a round trip for each.
    fn prefetch_attachments(&mut self, record: &Record) {
        let attachments = match (record.parse::<Rfp>(), record.parse::<Bid>()) {
            (Ok(rfp), _) => [Some(rfp.payload), rfp.policies.into_iter().next()],
            (_, Ok(bid)) => [Some(bid.payload), bid.config],
            _ => return,
        };
        for uri in attachments.into_iter().flatten().map(|attachment| attachment.uri) {
            // Excluding these two types prevents recursion.
            if uri.repo == record.uri.repo && !uri.is::<Rfp>() && !uri.is::<Bid>() {
                self.start(Query::Record(uri));
            }
        }
    }
}

async fn with_deadline<T>(deadline: Instant, read: impl Future<Output = Result<T>>) -> Result<T> {
    let timed_out = |_| ErrorKind::Unavailable.error(format!("reading the records took longer than {TIMEOUT:?}"));
    tokio::time::timeout_at(deadline, read).await.map_err(timed_out)?
}
