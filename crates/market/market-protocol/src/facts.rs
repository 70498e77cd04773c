//! Read access to repositories and DID documents, for state machines that perform no I/O.

use crate::error::{ensure, invalid};
use crate::{ErrorKind, Record, RecordType, RecordUri, Result, StrongRef};
use atproto::{Did, DidDocument, RecordKey};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Limits the reads that a peer's records can cause in one operation.
const MAX_QUERIES: usize = 1024;

/// The public data that decisions depend on.
///
/// `Ok(None)` means that the authoritative server confirmed the absence, and [`ErrorKind::Forbidden`] that it reports
/// the account as deactivated, taken down or deleted. An outage must be [`ErrorKind::Unavailable`], because a bidder
/// destroys a VM in the other two cases.
pub trait Facts {
    /// Returns the current version of a record from its author's PDS.
    fn record(&self, uri: &RecordUri) -> Result<Option<Record>>;

    /// Returns a DID document.
    fn document(&self, did: &Did) -> Result<Option<DidDocument>>;

    /// Returns whether `follower` has an `app.bsky.graph.follow` record for `subject`.
    fn follows(&self, follower: &Did, subject: &Did) -> Result<bool>;
}

impl dyn Facts + '_ {
    /// Returns exactly the referenced version of a record.
    pub(crate) fn resolve(&self, reference: &StrongRef) -> Result<Record> {
        let uri = &reference.uri;
        let record = self.record(uri)?.ok_or_else(|| invalid(format!("{uri} does not exist")))?;
        ensure!(record.reference() == *reference, InvalidRequest, "{uri} does not have the CID {}", reference.cid);
        Ok(record)
    }

    /// Returns a typed record, treating a malformed one as absent.
    pub(crate) fn find<T: RecordType>(&self, repo: &Did, rkey: RecordKey) -> Result<Option<T>> {
        Ok(self.record(&RecordUri::new::<T>(repo, rkey))?.and_then(|record| record.parse().ok()))
    }
}

/// A read that the driver must perform and add to a [`Snapshot`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Query {
    /// See [`Facts::record`].
    Record(RecordUri),
    /// See [`Facts::document`].
    Document(Did),
    /// See [`Facts::follows`].
    Follows(Did, Did),
}

/// The results of the reads for one operation. It connects the synchronous [`Facts`] trait to an asynchronous driver.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// The results of [`Query::Record`].
    pub records: BTreeMap<RecordUri, Result<Option<Record>>>,
    /// The results of [`Query::Document`].
    pub documents: BTreeMap<Did, Result<Option<DidDocument>>>,
    /// The results of [`Query::Follows`].
    pub follows: BTreeMap<(Did, Did), Result<bool>>,
}

impl Snapshot {
    /// Runs `operation` and returns its output if the snapshot had all the data that it read.
    ///
    /// Otherwise returns the missing queries. The caller adds their results, including failures, and calls `run` again.
    /// The operation must therefore modify only a copy of the state.
    pub fn run<T>(&self, operation: impl FnOnce(&dyn Facts) -> T) -> Result<T, BTreeSet<Query>> {
        let reader = SnapshotReader { snapshot: self, missing: RefCell::default() };
        let output = operation(&reader);
        let missing = reader.missing.into_inner();
        if missing.is_empty() { Ok(output) } else { Err(missing) }
    }
}

struct SnapshotReader<'a> {
    snapshot: &'a Snapshot,
    missing: RefCell<BTreeSet<Query>>,
}

impl SnapshotReader<'_> {
    fn report_missing<T>(&self, query: Query) -> Result<T> {
        let Snapshot { records, documents, follows } = self.snapshot;
        let mut missing = self.missing.borrow_mut();
        let queries = records.len() + documents.len() + follows.len() + missing.len();
        ensure!(queries < MAX_QUERIES, Unavailable, "the operation needs more than {MAX_QUERIES} reads");
        missing.insert(query);
        Err(ErrorKind::Unavailable.error("not loaded yet"))
    }
}

impl Facts for SnapshotReader<'_> {
    fn record(&self, uri: &RecordUri) -> Result<Option<Record>> {
        let record = self
            .snapshot
            .records
            .get(uri)
            .cloned()
            .unwrap_or_else(|| self.report_missing(Query::Record(uri.clone())))?;
        // The URI determines the author, so a PDS must not be able to substitute another one.
        ensure!(
            record.as_ref().is_none_or(|record| record.uri == *uri),
            Unavailable,
            "the PDS returned another record for {uri}"
        );
        Ok(record)
    }

    fn document(&self, did: &Did) -> Result<Option<DidDocument>> {
        self.snapshot.documents.get(did).cloned().unwrap_or_else(|| self.report_missing(Query::Document(did.clone())))
    }

    fn follows(&self, follower: &Did, subject: &Did) -> Result<bool> {
        let pair = (follower.clone(), subject.clone());
        self.snapshot.follows.get(&pair).cloned().unwrap_or_else(|| self.report_missing(Query::Follows(pair.0, pair.1)))
    }
}
