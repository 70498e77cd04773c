//! Reads the change feed from the table of versions.
//!
//! A notification only triggers the next read, so a lost one delays the feed until the next poll but causes no gap.

use super::{Postgres, decode_entry, decode_status, revision_column, shards, to_sql, upper_bound};
use crate::demand::Filter;
use futures_util::future::OptionFuture;
use futures_util::stream::{self, BoxStream};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use store::driver::{Chunk, Event};
use store::shards::{ShardMask, is_in_one_cluster};
use store::{Change, Entry, Error, KeyRange, Revision};
use tokio::sync::futures::OwnedNotified;
use tokio::time::{sleep, timeout};
use tokio_postgres::Row;

/// Maximum number of revisions in one read.
const CHUNK_REVISIONS: u64 = 256;
/// The pause after a read that found only omitted changes. It bounds the reads that other processes' commits cause.
const OMITTED_PAUSE: Duration = Duration::from_millis(10);

/// Selects the versions of the keys `[$3, $4)` that were written or replaced in the revisions `($1, $2]`.
///
/// `OFFSET 0` keeps the planner from choosing the index on the keys, with which it could read the whole store.
const CHANGES: &str = "SELECT revision, compacted, e.* FROM store_meta LEFT JOIN (
    SELECT key, value, created, modified, modified AS changed, modified_step AS step FROM store_entries
    WHERE modified > $1 AND modified <= $2
    UNION ALL
    SELECT key, value, created, modified, replaced, replaced_step FROM store_entries
    WHERE replaced > $1 AND replaced <= $2 OFFSET 0) e ON key >= $3 AND key < $4";

/// Also applies a [`Filter`]. A key is in one of the ranges if an odd number of the bounds `$5` do not exceed it.
static FILTERED_CHANGES: LazyLock<String> = LazyLock::new(|| {
    let shard = shards::expression();
    format!("{CHANGES} AND (width_bucket(key, $5::bytea[]) % 2 = 1 OR coalesce(($6::bigint >> {shard}) & 1 = 1, true))")
});

/// Selects the first revision after `$1` that has changed one of the keys `[$2, $3)`. It reads all of their versions.
const NEXT_CHANGE: &str = "SELECT revision, compacted, (
    SELECT min(CASE WHEN modified > $1 THEN modified WHEN replaced > $1 THEN replaced END) FROM store_entries
    WHERE key >= $2 AND key < $3) FROM store_meta";

/// A version that was written or replaced at `revision`.
struct Version {
    revision: Revision,
    step: i32,
    entry: Entry,
}

struct Feed {
    postgres: Arc<Postgres>,
    after: Revision,
    /// Set if the last read has reached the newest revision.
    next_commit: Option<OwnedNotified>,
    /// Whether the last read found only omitted changes.
    should_pause: bool,
}

pub(super) fn stream(postgres: Arc<Postgres>, after: Revision) -> BoxStream<'static, Result<Chunk, Error>> {
    let feed = Feed { postgres, after, next_commit: None, should_pause: false };
    Box::pin(stream::try_unfold(feed, |mut feed| async move { Ok(Some((feed.next().await?, feed))) }))
}

impl Feed {
    async fn next(&mut self) -> Result<Chunk, Error> {
        loop {
            if let Some(next_commit) = self.next_commit.take() {
                self.wait(next_commit).await;
            }
            // Subscribe before the read, so that a commit during it is noticed.
            let next_commit = self.postgres.committed.clone().notified_owned();
            let filter = match &self.postgres.demand {
                Some(demand) => demand.begin_read(self.after),
                None => Filter::of_shards(ShardMask::ALL),
            };
            let chunk = read(&self.postgres, self.after, &KeyRange::prefix(""), &filter).await?;
            if chunk.through < chunk_end(self.after) {
                self.next_commit = Some(next_commit);
            }
            let has_advanced = chunk.through > self.after;
            self.should_pause = has_advanced && chunk.events.is_empty();
            if has_advanced {
                self.after = chunk.through;
                return Ok(chunk);
            }
        }
    }

    /// Waits for a commit, for a watch that needs more keys, or until the next poll.
    async fn wait(&self, next_commit: OwnedNotified) {
        let demand = self.postgres.demand.as_ref();
        let committed = async {
            if self.should_pause
                && let Some(demand) = demand
            {
                let _ = timeout(OMITTED_PAUSE, demand.awaited.notified()).await;
            }
            next_commit.await;
        };
        let widened = OptionFuture::from(demand.map(|demand| demand.widened.notified()));
        tokio::select! {
            () = committed => {}
            Some(()) = widened => {}
            () = sleep(self.postgres.options.health_interval) => {}
        }
    }
}

/// Reads the next chunk for a watch that has not caught up with the feed.
pub(super) async fn history(
    postgres: &Postgres,
    after: Revision,
    range: &KeyRange,
    shards: ShardMask,
) -> Result<Chunk, Error> {
    let _permit = postgres.history_permits.acquire().await.expect("the semaphore is never closed");
    let mut chunk = read(postgres, after, range, &Filter::of_shards(shards)).await?;
    if chunk.through == after {
        return Err(Error::Failed(format!("the database has lost the commits after revision {after}")));
    }
    // A single cluster has few of the store's commits, so its watch skips to the next one.
    if chunk.events.is_empty() && chunk.through == chunk_end(after) && is_in_one_cluster(range) {
        let start = &range.start[..];
        let rows = postgres.query(NEXT_CHANGE, &[&to_sql(chunk.through), &start, &upper_bound(range)]).await?;
        let status = decode_status(&rows)?;
        status.resolve(Some(chunk.through))?;
        let next_change: Option<i64> = rows[0].get(2);
        chunk.through = next_change.map_or(status.revision, |revision| Revision(revision.unsigned_abs() - 1));
    }
    Ok(chunk)
}

/// Reads one chunk, which ends at `after` if there is no later commit.
async fn read(postgres: &Postgres, after: Revision, range: &KeyRange, filter: &Filter) -> Result<Chunk, Error> {
    let last = chunk_end(after);
    let start = &range.start[..];
    let end = upper_bound(range);
    let rows = if filter.shards == ShardMask::ALL || postgres.demand.is_none() {
        postgres.query(CHANGES, &[&to_sql(after), &to_sql(last), &start, &end]).await?
    } else {
        let bounds: Vec<&[u8]> = filter.bounds.iter().map(|bound| &bound[..]).collect();
        let mask = filter.shards.0.cast_signed();
        postgres.query(&FILTERED_CHANGES, &[&to_sql(after), &to_sql(last), &start, &end, &bounds, &mask]).await?
    };
    let status = decode_status(&rows)?;
    status.resolve(Some(after))?;
    let events = to_events(rows.iter().filter_map(decode_version).collect());
    Ok(Chunk { events, through: status.revision.min(last) })
}

fn chunk_end(after: Revision) -> Revision {
    Revision(after.0.saturating_add(CHUNK_REVISIONS))
}

fn decode_version(row: &Row) -> Option<Version> {
    Some(Version { entry: decode_entry(row)?, revision: revision_column(row, 6), step: row.get(7) })
}

fn to_events(mut versions: Vec<Version>) -> Vec<Arc<Event>> {
    // A replaced version sorts directly before its replacement.
    versions
        .sort_by_cached_key(|Version { revision, step, entry }| (*revision, *step, entry.key.clone(), entry.modified));
    let to_event = |versions: &[Version]| {
        let revision = versions[0].revision;
        let changes = versions.chunk_by(|a, b| a.entry.key == b.entry.key).map(|versions| {
            let first = versions[0].entry.clone();
            match versions.get(1) {
                Some(new) => Change::Put { entry: new.entry.clone(), previous: Some(first) },
                None if first.modified == revision => Change::Put { entry: first, previous: None },
                None => Change::Delete { previous: first },
            }
        });
        Arc::new(Event::new(revision, changes.collect()))
    };
    versions.chunk_by(|a, b| a.revision == b.revision).map(to_event).collect()
}
