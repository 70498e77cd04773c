//! Requests that are applied together, and what comes of them.

use super::journal::Transactions;
use super::schema::{State, corrupt};
use super::shared::Shared;
use crate::watch::Event;
use crate::{Commit, Error, Op, Revision, Txn};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

type Answer<T> = oneshot::Sender<Result<T, Error>>;

/// What callers ask of the writer.
pub(super) enum Request {
    Commit {
        txn: Txn,
        answer: Answer<Commit>,
        /// The transaction's share of the bytes that may wait: all of its keys and values.
        room: OwnedSemaphorePermit,
    },
    Compact {
        revision: Revision,
        answer: Answer<()>,
    },
}

/// How a step treats history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Keeps what the options say.
    Ordinary,
    /// The same, and leaves nothing to the journal.
    Lasting,
    /// Keeps none, because there is no room.
    Emergency,
    /// The same, and takes what room is left for deletions.
    Deletion,
}

/// What the requests of one step lead to, once the step is durable.
#[derive(Default)]
pub(super) struct Group {
    outcomes: Vec<Outcome>,
    pub(super) events: Vec<Arc<Event>>,
    pub(super) last_revision: Option<u64>,
    /// What makes it durable if the data file does not.
    pub(super) transactions: Transactions,
}

enum Outcome {
    Committed(Commit),
    Compacted(Result<(), Error>),
}

impl Group {
    /// Tells everybody what came of the requests.
    pub(super) fn conclude(self, shared: &Shared, requests: impl IntoIterator<Item = Request>) {
        let answers = requests.into_iter().zip(self.outcomes);
        shared.hub.publish(self.events, || answers.for_each(|(request, outcome)| request.answer(Ok(outcome))));
    }

    /// Applies the transaction of a request.
    pub(super) fn apply(
        &mut self,
        request: &Request,
        apply: impl FnOnce(&Txn) -> Result<(Commit, Option<Event>), redb::Error>,
    ) -> Result<(), redb::Error> {
        let Request::Commit { txn, .. } = request else {
            return Err(corrupt("a compaction was taken for a transaction"));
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

    /// Forgets history before a revision.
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
    /// Bytes that it may take in the journal; `None` if that cannot tell it.
    pub(super) fn journal_bytes(&self) -> Option<usize> {
        match self {
            Self::Commit { txn, room, .. } => Some(Transactions::size(txn.ops.len(), room.num_permits())),
            Self::Compact { .. } => None,
        }
    }

    /// Whether it only takes things away.
    pub(super) fn is_deletion(&self) -> bool {
        match self {
            Self::Commit { txn, .. } => !txn.ops.iter().any(|op| matches!(op, Op::Put { .. })),
            Self::Compact { .. } => true,
        }
    }

    /// Tells the caller that nothing came of it.
    pub(super) fn refuse(self, why: Error) {
        self.answer(Err(why));
    }

    /// Answers the caller, who may have gone away.
    fn answer(self, outcome: Result<Outcome, Error>) {
        match self {
            Self::Commit { answer, .. } => {
                let _ = answer.send(outcome.and_then(|outcome| match outcome {
                    Outcome::Committed(commit) => Ok(commit),
                    Outcome::Compacted(_) => Err(Error::Failed("a transaction was taken for a compaction".into())),
                }));
            }
            Self::Compact { answer, .. } => {
                let _ = answer.send(outcome.and_then(|outcome| match outcome {
                    Outcome::Compacted(result) => result,
                    Outcome::Committed(_) => Err(Error::Failed("a compaction was taken for a transaction".into())),
                }));
            }
        }
    }
}
