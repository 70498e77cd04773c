//! Write requests, and the results of one group commit.
//!
//! The embedded store commits several requests with one fsync, normally to the journal (its write-ahead log). A
//! `CommitBatch` collects one outcome per request, in request order, so that callers and watchers are notified only
//! after that fsync. "History" is the old values that the store keeps for reads and watches at past revisions.

use super::journal::Transactions;
use super::schema::{State, corrupt};
use super::shared::Shared;
use crate::watch::Event;
use crate::{Commit, Error, Op, Revision, Txn};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

type ReplySender<T> = oneshot::Sender<Result<T, Error>>;

/// A request to the writer.
pub(super) enum Request {
    Commit {
        txn: Txn,
        reply: ReplySender<Commit>,
        /// The transaction's share of the queue's size limit: one permit per byte of its keys and values.
        permit: OwnedSemaphorePermit,
    },
    Compact {
        revision: Revision,
        reply: ReplySender<()>,
    },
}

/// How a commit treats history and disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitMode {
    /// Retains history as configured, and uses the journal if possible.
    Normal,
    /// Retains history as configured, and fsyncs the data file.
    Checkpoint,
    /// Discards history because the disk is full.
    DiskFull,
    /// Like `DiskFull`, and may also use the disk space reserved for deletions.
    DiskFullDeletion,
}

/// The results and watch events of one group commit, held until it is durable.
#[derive(Default)]
pub(super) struct CommitBatch {
    outcomes: Vec<Outcome>,
    pub(super) events: Vec<Arc<Event>>,
    pub(super) last_revision: Option<u64>,
    /// The payload of the batch's journal record.
    pub(super) transactions: Transactions,
}

enum Outcome {
    Committed(Commit),
    Compacted(Result<(), Error>),
}

impl CommitBatch {
    /// Publishes the events to watchers and replies to each request.
    pub(super) fn complete(self, shared: &Shared, requests: impl IntoIterator<Item = Request>) {
        let replies = requests.into_iter().zip(self.outcomes);
        shared.hub.publish(self.events, || replies.for_each(|(request, outcome)| request.reply(Ok(outcome))));
    }

    /// Runs `apply` on the request's transaction and records the outcome. If the transaction changed data, also adds it
    /// to the journal record and to the watch events.
    pub(super) fn apply(
        &mut self,
        request: &Request,
        apply: impl FnOnce(&Txn) -> Result<(Commit, Option<Event>), redb::Error>,
    ) -> Result<(), redb::Error> {
        let Request::Commit { txn, .. } = request else {
            return Err(corrupt("internal error: a compaction was handled as a transaction"));
        };
        let (commit, event) = apply(txn)?;
        if let Some(event) = event {
            self.last_revision = Some(event.revision.0);
            self.transactions.push(txn);
            self.events.push(Arc::new(event));
        }
        self.outcomes.push(Outcome::Committed(commit));
        Ok(())
    }

    /// Marks history before `revision` as compacted.
    pub(super) fn compact(&mut self, revision: Revision, state: &mut State) {
        let newest = Revision(state.revision);
        self.outcomes.push(Outcome::Compacted(if revision > newest {
            Err(Error::Future { requested: revision, newest })
        } else {
            state.compacted = state.compacted.max(revision.0);
            Ok(())
        }));
    }
}

impl Request {
    /// Returns an upper bound on the request's size in the journal, or `None` if it cannot be journaled.
    pub(super) fn journal_bytes(&self) -> Option<usize> {
        match self {
            Self::Commit { txn, permit, .. } => {
                Some(Transactions::max_encoded_bytes(txn.ops.len(), permit.num_permits()))
            }
            Self::Compact { .. } => None,
        }
    }

    /// Returns whether the request only removes data.
    pub(super) fn is_deletion(&self) -> bool {
        match self {
            Self::Commit { txn, .. } => !txn.ops.iter().any(|op| matches!(op, Op::Put { .. })),
            Self::Compact { .. } => true,
        }
    }

    /// Replies with an error.
    pub(super) fn reject(self, error: Error) {
        self.reply(Err(error));
    }

    /// Sends the result, unless the caller has stopped waiting.
    fn reply(self, outcome: Result<Outcome, Error>) {
        match self {
            Self::Commit { reply, .. } => {
                let _ = reply.send(outcome.and_then(|outcome| match outcome {
                    Outcome::Committed(commit) => Ok(commit),
                    Outcome::Compacted(_) => {
                        Err(Error::Failed("internal error: a transaction was handled as a compaction".into()))
                    }
                }));
            }
            Self::Compact { reply, .. } => {
                let _ = reply.send(outcome.and_then(|outcome| match outcome {
                    Outcome::Compacted(result) => result,
                    Outcome::Committed(_) => {
                        Err(Error::Failed("internal error: a compaction was handled as a transaction".into()))
                    }
                }));
            }
        }
    }
}
