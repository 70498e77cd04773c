//! The PostgreSQL driver. `postgres/schema.sql` describes its tables.
//!
//! Each read is one statement that also returns the store's revisions, so that both come from the same snapshot.

mod changes;
mod client;
mod reader;
mod shards;
mod writer;

use crate::Options;
use crate::backend::{Backend, FORMAT, Status, not_initialized, unknown_format};
use crate::demand::Demand;
use crate::failover::{Failover, Failure, Kind};
use crate::url::StoreUrl;
use async_trait::async_trait;
use bytes::Bytes;
use client::{PostgresConnector, classify};
use futures_util::stream::BoxStream;
use reader::Reader;
use std::sync::Arc;
use store::driver::Chunk;
use store::shards::ShardMask;
use store::{Commit, Entry, Error, KeyRange, RangeResult, Revision, Txn};
use tokio::sync::{Notify, Semaphore};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Row};
use writer::Writer;

/// The longest key. A B-tree index entry holds about 2,700 bytes.
const MAX_KEY_BYTES: usize = 2048;
/// Greater than every key.
static KEY_UPPER_BOUND: [u8; MAX_KEY_BYTES + 1] = [u8::MAX; MAX_KEY_BYTES + 1];
/// Number of old versions that one statement deletes.
const COMPACTION_ROWS: i64 = 2000;

const STATUS: &str = "SELECT revision, compacted FROM store_meta";
const PAGE: &str = "SELECT revision, compacted, e.* FROM store_meta LEFT JOIN (
    SELECT key, value, created, modified FROM store_entries
    WHERE key >= $1 AND key < $2 AND replaced IS NULL ORDER BY key LIMIT $3) e ON true";
// `+ 0` keeps the planner from choosing the index on `modified`, with which it would read and sort the whole store.
const PAGE_AT: &str = "SELECT revision, compacted, e.* FROM store_meta LEFT JOIN (
    SELECT key, value, created, modified FROM store_entries
    WHERE key >= $1 AND key < $2 AND modified + 0 <= $4 AND coalesce(replaced > $4, true)
    ORDER BY key LIMIT $3) e ON true";
const COUNT: &str = "SELECT revision, compacted, (
    SELECT count(*) FROM store_entries WHERE key >= $1 AND key < $2 AND replaced IS NULL) FROM store_meta";
const COUNT_AT: &str = "SELECT revision, compacted, (
    SELECT count(*) FROM store_entries
    WHERE key >= $1 AND key < $2 AND modified + 0 <= $3 AND coalesce(replaced > $3, true)) FROM store_meta";
const SET_COMPACTED: &str = "UPDATE store_meta SET compacted = $1 WHERE compacted < $1 AND revision >= $1";
// `SKIP LOCKED` lets several processes compact at once without a deadlock.
// The array keeps the planner from choosing a join, which could read the whole store.
const DELETE_COMPACTED: &str = "WITH deleted AS (DELETE FROM store_entries WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM store_entries WHERE replaced <= (SELECT compacted FROM store_meta)
    LIMIT $1 FOR UPDATE SKIP LOCKED)) RETURNING 1) SELECT count(*) FROM deleted";
const RESET: &str = "WITH deleted AS (DELETE FROM store_entries) UPDATE store_meta SET revision = $1, compacted = $1";

type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

pub(crate) struct Postgres {
    failover: Arc<Failover<PostgresConnector>>,
    writer: Writer,
    /// Limits the reads of single keys that have their own statement to a quarter of the pool. The others go to `reader`.
    get_permits: Semaphore,
    reader: Reader,
    /// Notified when any process has committed.
    committed: Arc<Notify>,
    /// `None` if the server cannot compute shards.
    demand: Option<Arc<Demand>>,
    /// Limits the reads of history to half of the pool. After a failover, thousands of watches resume at the same time,
    /// and must not delay the renewal of the lease.
    history_permits: Semaphore,
    options: Options,
}

impl Postgres {
    pub(crate) async fn connect(url: &StoreUrl, options: &Options) -> Result<Self, Error> {
        let committed = Arc::new(Notify::new());
        let connector = PostgresConnector::new(url, options, committed.clone())?;
        let history_permits = Semaphore::new(connector.pool_connections.div_ceil(2));
        let get_permits = Semaphore::new(connector.pool_connections.div_ceil(4));
        let failover = Arc::new(Failover::new(connector, url.endpoints.clone(), options));
        let (schema, create) = (url.namespace.as_str(), options.create);
        let prepared = failover.call(Kind::Idempotent, |session| {
            Box::pin(async move {
                // Without its `search_path`, a session would create the tables in another schema.
                session.connection.require_sessions().await?;
                prepare_schema(&session.connection.listener, schema, create).await?;
                let row = session.connection.listener.query_one(shards::IS_SUPPORTED, &[]).await;
                row.and_then(|row| row.try_get::<_, bool>(0)).map_err(classify)
            })
        });
        let can_filter = prepared.await?;
        let demand = can_filter.then(Arc::default);
        Ok(Self {
            writer: Writer::start(failover.clone(), options),
            get_permits,
            reader: Reader::start(failover.clone(), options),
            failover,
            committed,
            demand,
            history_permits,
            options: *options,
        })
    }

    /// Runs a statement that is safe to repeat.
    async fn query(&self, sql: &str, parameters: Parameters<'_>) -> Result<Vec<Row>, Error> {
        let rows = self
            .failover
            .call(Kind::Idempotent, |session| Box::pin(async move { session.connection.query(sql, parameters).await }));
        rows.await
    }
}

/// Checks the format of the tables, and first creates them if they are missing and `create` is set.
async fn prepare_schema(client: &Client, schema: &str, create: bool) -> Result<(), Failure> {
    let read_format = || client.query_one("SELECT format FROM store_meta", &[]);
    let row = match read_format().await {
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
            if !create {
                return Err(not_initialized().into());
            }
            // `CREATE SCHEMA IF NOT EXISTS` would need a privilege even if the schema exists.
            let sql = format!(
                "DO $$ BEGIN IF to_regnamespace('\"{schema}\"') IS NULL THEN CREATE SCHEMA \"{schema}\"; END IF; \
                 END $$;\n{}",
                include_str!("postgres/schema.sql")
            );
            let created = client.batch_execute(&sql).await;
            // If that failed, another process may have created the tables at the same time.
            read_format().await.map_err(|error| created.err().unwrap_or(error))
        }
        result => result,
    };
    let format: i32 = row.and_then(|row| row.try_get(0)).map_err(classify)?;
    if u32::try_from(format) == Ok(FORMAT) { Ok(()) } else { Err(unknown_format(format).into()) }
}

fn upper_bound(range: &KeyRange) -> &[u8] {
    range.end.as_deref().unwrap_or(&KEY_UPPER_BOUND)
}

fn to_sql(revision: Revision) -> i64 {
    revision.0.try_into().unwrap_or(i64::MAX)
}

fn revision_column(row: &Row, index: usize) -> Revision {
    Revision(row.get::<_, i64>(index).unsigned_abs())
}

/// Decodes the first two columns of a read.
fn decode_status(rows: &[Row]) -> Result<Status, Error> {
    let row =
        rows.first().ok_or_else(|| Error::Failed("the table store_meta is empty; restore a backup".to_owned()))?;
    Ok(Status { revision: revision_column(row, 0), compacted: revision_column(row, 1) })
}

/// Decodes the four columns after the status. They are null if the read found nothing.
fn decode_entry(row: &Row) -> Option<Entry> {
    let bytes = |index: usize| row.get::<_, Option<&[u8]>>(index).map(Bytes::copy_from_slice);
    Some(Entry {
        key: bytes(2)?,
        value: bytes(3)?,
        created: revision_column(row, 4),
        modified: revision_column(row, 5),
    })
}

#[async_trait]
impl Backend for Postgres {
    async fn status(&self) -> Result<Status, Error> {
        // This bypasses the pool, so that a busy pool does not fail the health check.
        let rows = self.failover.call(Kind::HealthCheck, |session| {
            Box::pin(async move { session.connection.listener.query_typed(STATUS, &[]).await.map_err(classify) })
        });
        decode_status(&rows.await?)
    }

    async fn page(&self, range: &KeyRange, at: Option<Revision>, limit: usize) -> Result<RangeResult, Error> {
        let (start, end) = (&range.start[..], upper_bound(range));
        let row_limit = i64::try_from(limit).unwrap_or(i64::MAX).saturating_add(1);
        let rows = match at {
            None => self.query(PAGE, &[&start, &end, &row_limit]).await?,
            Some(at) => self.query(PAGE_AT, &[&start, &end, &row_limit, &to_sql(at)]).await?,
        };
        let revision = decode_status(&rows)?.resolve(at)?;
        let mut entries: Vec<_> = rows.iter().filter_map(decode_entry).collect();
        // SQL does not guarantee that a join keeps the order.
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        let more = entries.len() > limit;
        entries.truncate(limit);
        Ok(RangeResult { entries, revision, more })
    }

    async fn get(&self, key: Bytes) -> Result<RangeResult, Error> {
        let Ok(_permit) = self.get_permits.try_acquire() else { return self.reader.get(key).await };
        self.page(&KeyRange::key(key), None, 1).await
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        let (start, end) = (&range.start[..], upper_bound(range));
        let rows = match at {
            None => self.query(COUNT, &[&start, &end]).await?,
            Some(at) => self.query(COUNT_AT, &[&start, &end, &to_sql(at)]).await?,
        };
        decode_status(&rows)?.resolve(at)?;
        Ok(rows[0].get::<_, i64>(2).try_into().unwrap_or_default())
    }

    async fn commit(&self, txn: Txn, bytes: usize) -> Result<Commit, Error> {
        let outcome = self.writer.commit(txn, bytes).await?;
        let Some(key) = outcome.conflict else { return Ok(Commit::Done { revision: outcome.revision }) };
        // The value is read separately, because sending it to a stalled client would block the server under the lock.
        let range = KeyRange::key(key.clone());
        let mut page = match self.page(&range, Some(outcome.revision), 1).await {
            Err(Error::Compacted { .. }) => self.page(&range, None, 1).await?,
            result => result?,
        };
        Ok(Commit::Conflict { key, current: page.entries.pop() })
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.query(SET_COMPACTED, &[&to_sql(revision)]).await?;
        loop {
            let rows = self.query(DELETE_COMPACTED, &[&COMPACTION_ROWS]).await?;
            if rows.first().is_none_or(|row| row.get::<_, i64>(0) < COMPACTION_ROWS) {
                return Ok(());
            }
        }
    }

    fn changes(self: Arc<Self>, after: Revision) -> BoxStream<'static, Result<Chunk, Error>> {
        changes::stream(self, after)
    }

    fn demand(&self) -> Option<&Arc<Demand>> {
        self.demand.as_ref()
    }

    async fn history(self: Arc<Self>, after: Revision, range: &KeyRange, shards: ShardMask) -> Result<Chunk, Error> {
        changes::history(&self, after, range, shards).await
    }

    async fn reset(&self, revision: Revision) -> Result<(), Error> {
        self.query(RESET, &[&to_sql(revision)]).await.map(drop)
    }
}
