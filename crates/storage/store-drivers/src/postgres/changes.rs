//! Reads the change feed from the table of versions.
//!
//! A notification only triggers the next read, so a lost one delays the feed until the next poll but causes no gap.

use super::{Postgres, decode_entry, decode_status, revision_column, to_sql};
use futures_util::stream::{self, BoxStream};
use std::sync::Arc;
use store::driver::{Chunk, Event};
use store::{Change, Entry, Error, Revision};
use tokio_postgres::Row;

/// Maximum number of revisions in one read.
const CHUNK_REVISIONS: u64 = 256;

/// Selects the versions that were written or replaced in the revisions `($1, $2]`.
const CHANGES: &str = "SELECT revision, compacted, e.* FROM store_meta LEFT JOIN (
    SELECT key, value, created, modified, modified AS changed, modified_step AS step FROM store_entries
    WHERE modified > $1 AND modified <= $2
    UNION ALL
    SELECT key, value, created, modified, replaced, replaced_step FROM store_entries
    WHERE replaced > $1 AND replaced <= $2) e ON true";

/// A version that was written or replaced at `revision`.
struct Version {
    revision: Revision,
    step: i32,
    entry: Entry,
}

pub(super) fn stream(postgres: Arc<Postgres>, after: Revision) -> BoxStream<'static, Result<Chunk, Error>> {
    Box::pin(stream::try_unfold((postgres, after), |(postgres, after)| async move {
        let chunk = next(&postgres, after).await?;
        let through = chunk.through;
        Ok(Some((chunk, (postgres, through))))
    }))
}

async fn next(postgres: &Postgres, after: Revision) -> Result<Chunk, Error> {
    let last = Revision(after.0.saturating_add(CHUNK_REVISIONS));
    loop {
        // Subscribe before the read, so that a commit during it is noticed.
        let committed = postgres.committed.notified();
        let rows = postgres.query(CHANGES, &[&to_sql(after), &to_sql(last)]).await?;
        let status = decode_status(&rows)?;
        status.resolve(Some(after))?;
        if status.revision > after {
            let events = to_events(rows.iter().filter_map(decode_version).collect());
            return Ok(Chunk { events, through: status.revision.min(last) });
        }
        // Poll after the timeout.
        let _ = tokio::time::timeout(postgres.options.health_interval, committed).await;
    }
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
