//! Reads the change feed from an etcd watch.
//!
//! The watch covers all of etcd's keys, not only the store's. Every revision then has an event, so the feed can detect
//! a gap and needs no progress notifications, which can overtake events in etcd 3.4.

use super::Etcd;
use super::client::classify;
use super::connection::{Connection, Watch};
use super::layout::Layout;
use super::messages::{ALL_KEYS, EventType, WatchCreateRequest, WatchEvent};
use crate::backend::Backend as _;
use crate::failover::{Kind, Session};
use futures_util::stream::{self, BoxStream};
use std::sync::Arc;
use store::driver::{Chunk, Event};
use store::{Change, Error, Revision};

struct Feed {
    etcd: Arc<Etcd>,
    after: Revision,
    watch: Option<(Arc<Session<Connection>>, Watch)>,
}

pub(super) fn stream(etcd: Arc<Etcd>, after: Revision) -> BoxStream<'static, Result<Chunk, Error>> {
    Box::pin(stream::try_unfold(Feed { etcd, after, watch: None }, |mut feed| async move {
        let chunk = feed.next().await?;
        feed.after = chunk.through;
        Ok(Some((chunk, feed)))
    }))
}

impl Feed {
    async fn next(&mut self) -> Result<Chunk, Error> {
        let is_first = self.watch.is_none();
        let (session, watch) = match &mut self.watch {
            Some(open) => open,
            empty => empty.insert(open(&self.etcd, self.after).await?),
        };
        let chunk = loop {
            let response = match session.discarded.unless_triggered(watch.responses.message()).await {
                Some(Ok(Some(response))) => response,
                Some(Err(error)) => return Err(Error::Unavailable(format!("the etcd watch failed: {error}"))),
                Some(Ok(None)) | None => return Err(Error::Unavailable("the etcd watch was closed".to_owned())),
            };
            if response.canceled && response.compact_revision == 0 {
                // The usual cause is an expired token, which a new session replaces.
                session.discarded.trigger();
                return Err(Error::Failed(format!("etcd cancelled the watch: {}", response.cancel_reason)));
            }
            if response.canceled {
                break None;
            }
            if !response.events.is_empty() {
                break decode(&self.etcd.layout, self.after, &response.events);
            }
        };
        // etcd accepts a watch that starts exactly at the compacted revision, but omits that revision's deletions.
        if is_first || chunk.is_none() {
            self.etcd.status().await?.resolve(Some(self.after))?;
        }
        chunk.ok_or_else(|| Error::Unavailable("the etcd watch has a gap".to_owned()))
    }
}

async fn open(etcd: &Etcd, after: Revision) -> Result<(Arc<Session<Connection>>, Watch), Error> {
    let start_revision = etcd.layout.etcd_revision(after) + 1;
    let opened = etcd.failover.call(Kind::Idempotent, |session| {
        Box::pin(async move {
            let request = WatchCreateRequest {
                key: ALL_KEYS.to_vec(),
                range_end: ALL_KEYS.to_vec(),
                start_revision,
                prev_kv: true,
            };
            let watch = session.connection.watch(request).await.map_err(classify)?;
            Ok((session, watch))
        })
    });
    opened.await
}

/// Groups the events of one response by revision; etcd never splits a revision across responses. Returns `None` if a
/// revision or a previous value is missing, which a concurrent compaction causes.
fn decode(layout: &Layout, after: Revision, events: &[WatchEvent]) -> Option<Chunk> {
    let etcd_revision = |event: &WatchEvent| event.kv.as_ref().map(|kv| kv.mod_revision);
    let mut chunk = Chunk { events: Vec::new(), through: after };
    for group in events.chunk_by(|a, b| etcd_revision(a) == etcd_revision(b)) {
        chunk.through.0 += 1;
        if layout.revision(etcd_revision(&group[0])?) != chunk.through {
            return None;
        }
        let mut changes = Vec::with_capacity(group.len());
        for event in group {
            let Some(entry) = layout.entry(event.kv.as_ref()?) else { continue };
            let previous = event.prev_kv.as_ref().and_then(|previous| layout.entry(previous));
            changes.push(match event.event_type() {
                EventType::Put if entry.created == entry.modified => Change::Put { entry, previous: None },
                EventType::Put => Change::Put { entry, previous: Some(previous?) },
                EventType::Delete => Change::Delete { previous: previous? },
            });
        }
        chunk.events.push(Arc::new(Event::new(chunk.through, changes)));
    }
    Some(chunk)
}
