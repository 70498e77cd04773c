//! Group commit for PostgreSQL.
//!
//! Writers hold one row lock until their commit is flushed, so the database runs one commit at a time. Sending all
//! waiting transactions in one statement lets them share that flush. Each still has its own conditions and revision.

use super::client::PostgresConnector;
use super::{MAX_KEY_BYTES, revision_column, to_sql, upper_bound};
use crate::Options;
use crate::failover::{Failover, Kind, no_response, unavailable};
use crate::remote::successor;
use bytes::Bytes;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use store::{Condition, Error, Op, Revision, Txn};
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::Row;

/// Maximum number of transactions that wait in the queue, and in one batch.
const MAX_BATCH_TRANSACTIONS: usize = 128;
/// A batch takes no further transactions once it has this size.
const MAX_BATCH_BYTES: usize = 4 << 20;
const COMMIT: &str = "SELECT * FROM store_commit($1, $2, $3, $4)";

/// The queue of the writer task, which exits when this is dropped.
pub(super) struct Writer {
    queue: mpsc::Sender<Request>,
    request_timeout: Duration,
}

/// The result of one transaction.
pub(super) struct Outcome {
    /// The store's revision after the transaction.
    pub(super) revision: Revision,
    /// The key whose condition failed.
    pub(super) conflict: Option<Bytes>,
}

struct Request {
    txn: Txn,
    bytes: usize,
    reply: oneshot::Sender<Result<Outcome, Error>>,
}

impl Writer {
    pub(super) fn start(failover: Arc<Failover<PostgresConnector>>, options: &Options) -> Self {
        let (queue, requests) = mpsc::channel(MAX_BATCH_TRANSACTIONS);
        runtime::spawn(run(failover, requests));
        Self { queue, request_timeout: options.request_timeout }
    }

    pub(super) async fn commit(&self, txn: Txn, bytes: usize) -> Result<Outcome, Error> {
        // The database would fail the whole batch.
        for op in &txn.ops {
            if let Op::Put { key, .. } = op
                && key.len() > MAX_KEY_BYTES
            {
                return Err(Error::TooLarge { bytes: key.len(), limit: MAX_KEY_BYTES });
            }
        }
        let (reply, response) = oneshot::channel();
        let outcome = tokio::time::timeout(self.request_timeout, async {
            self.queue.send(Request { txn, bytes, reply }).await.map_err(|_| Error::Closed)?;
            response.await.map_err(|_| Error::Closed)?
        });
        outcome.await.unwrap_or_else(|_| Err(unavailable(Kind::Commit, &no_response(self.request_timeout))))
    }
}

async fn run(failover: Arc<Failover<PostgresConnector>>, mut requests: mpsc::Receiver<Request>) {
    while let Some(first) = requests.recv().await {
        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while batch.len() < MAX_BATCH_TRANSACTIONS
            && bytes < MAX_BATCH_BYTES
            && let Ok(request) = requests.try_recv()
        {
            bytes += request.bytes;
            batch.push(request);
        }
        // Do not apply a transaction long after its caller has given up.
        batch.retain(|request| !request.reply.is_closed());
        if batch.is_empty() {
            continue;
        }
        let result = send(&failover, &batch).await;
        for (index, Request { txn, reply, .. }) in batch.into_iter().enumerate() {
            let outcome = result.as_ref().map_err(Error::clone).and_then(|rows| decode(&txn, rows.get(index)));
            // The caller may have timed out.
            let _ = reply.send(outcome);
        }
    }
}

async fn send(failover: &Failover<PostgresConnector>, batch: &[Request]) -> Result<Vec<Row>, Error> {
    let mut steps = Steps::default();
    batch.iter().for_each(|request| steps.push_txn(&request.txn));
    let Steps { actions, keys, arguments, revisions } = &steps;
    let arguments: &Vec<&[u8]> = &arguments.iter().map(|argument| &argument[..]).collect();
    let rows = failover.call(Kind::Commit, |session| {
        Box::pin(async move { session.connection.query(COMMIT, &[actions, keys, arguments, revisions]).await })
    });
    rows.await
}

fn decode(txn: &Txn, row: Option<&Row>) -> Result<Outcome, Error> {
    let malformed = || Error::Failed("the function store_commit returned an unexpected result".to_owned());
    let row = row.ok_or_else(malformed)?;
    let key_at = |index: i32| Some(txn.conditions.get(usize::try_from(index).ok()?)?.0.clone());
    let conflict = row.get::<_, Option<i32>>(1).map(|index| key_at(index).ok_or_else(malformed)).transpose()?;
    Ok(Outcome { revision: revision_column(row, 0), conflict })
}

/// The arguments of the SQL function `store_commit`.
#[derive(Default)]
struct Steps<'a> {
    actions: Vec<&'static str>,
    keys: Vec<&'a [u8]>,
    /// The value of a put, or the end of a deleted range.
    arguments: Vec<Cow<'a, [u8]>>,
    revisions: Vec<i64>,
}

impl<'a> Steps<'a> {
    fn push_txn(&mut self, txn: &'a Txn) {
        for (key, condition) in &txn.conditions {
            match condition {
                Condition::Absent => self.push("absent", key, Cow::default(), 0),
                Condition::Present => self.push("present", key, Cow::default(), 0),
                Condition::ModifiedAt(revision) => self.push("modified at", key, Cow::default(), to_sql(*revision)),
            }
        }
        for op in &txn.ops {
            match op {
                Op::Put { key, value } => self.push("put", key, Cow::Borrowed(value), 0),
                Op::Delete { key } => self.push("delete", key, Cow::Owned(successor(key).into()), 0),
                Op::DeleteRange { range } => self.push("delete", &range.start, Cow::Borrowed(upper_bound(range)), 0),
            }
        }
        self.push("end", &[], Cow::default(), 0);
    }

    fn push(&mut self, action: &'static str, key: &'a [u8], argument: Cow<'a, [u8]>, revision: i64) {
        self.actions.push(action);
        self.keys.push(key);
        self.arguments.push(argument);
        self.revisions.push(revision);
    }
}
