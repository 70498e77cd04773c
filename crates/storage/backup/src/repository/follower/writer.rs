//! Appends moments to a timeline. All functions block.

use super::directory::Context;
use super::{LastMoment, MAX_CLOCK_ERROR};
use crate::archive::{Kind, Record, Writer};
use crate::repository::Session;
use crate::repository::catalog::{self, Catalog};
use crate::repository::manifest::{ClusterInfo, new_id, server_of};
use crate::repository::timeline::change::Change;
use crate::repository::timeline::{Delay, Moment, MomentInfo};
use crate::{Error, Result};
use jiff::{SignedDuration, Timestamp};
use std::fs::File;
use std::sync::Arc;
use store::Revision;

/// The changes that a round has collected for its moment, in a temporary file.
pub(super) struct Draft {
    pub(super) archive: Writer<File>,
    pub(super) has_changes: bool,
    /// The number of packs that it lists.
    pub(super) packs: u64,
    /// The clusters whose volumes it has, each with the last restore in place that had begun when they were read.
    pub(super) restores: Vec<(String, Revision)>,
}

impl Draft {
    pub(super) fn write(&mut self, record: &Record) -> Result<()> {
        self.has_changes = true;
        self.archive.write(record)
    }
}

/// The end of the timeline. The ID of its last moment is in `context`, because the tasks name their packs after it.
pub(super) struct TimelineWriter {
    pub(super) session: Session,
    pub(super) context: Arc<Context>,
    pub(super) server: String,
    pub(super) last_time: Timestamp,
    /// The path of the object of the last moment.
    pub(super) last_object: String,
    pub(super) last_delays: Vec<Delay>,
}

impl TimelineWriter {
    /// Fails if the host's disk is almost full.
    pub(super) fn new_draft(&self) -> Result<Draft> {
        let scratch = &self.session.scratch;
        scratch.reserve(0)?;
        let archive = Writer::new(scratch.scratch_file()?, Kind::Server, Some(self.context.key.clone()))?;
        Ok(Draft { archive, has_changes: false, packs: 0, restores: Vec::new() })
    }

    /// Describes the last moment, for a cluster that the next one will lack.
    pub(super) fn last_moment_of(&self, cluster: ClusterInfo) -> LastMoment {
        let delayed_since = cluster.delayed_since(&self.last_delays);
        LastMoment { cluster, moment: self.context.last_moment(), delayed_since }
    }

    /// Whether a restore of the draft would give or report anything else than one of the last moment.
    pub(super) fn differs(&self, draft: &Draft, delays: &[Delay]) -> bool {
        let has_ended = |last: &Delay| delays.iter().all(|delay| delay.path != last.path);
        let is_new_failure = |delay: &Delay| {
            let is_same = |last: &Delay| last.path == delay.path && last.reason.is_some();
            delay.reason.is_some() && !self.last_delays.iter().any(is_same)
        };
        draft.has_changes || self.last_delays.iter().any(has_ended) || delays.iter().any(is_new_failure)
    }

    /// Uploads a draft as the next moment. `unpublished_since` is the oldest ID in the names of the packs that no moment
    /// lists yet.
    pub(super) fn append(
        &mut self,
        mut draft: Draft,
        captured_at: Timestamp,
        delays: Vec<Delay>,
        unpublished_since: Option<&str>,
    ) -> Result<()> {
        let objects = &self.session.objects;
        let key = &self.context.key;
        let previous = self.context.last_moment();
        let time = self.next_time()?;
        let id = new_id(time, server_of(&previous))?;
        let info = MomentInfo {
            server: self.server.clone(),
            captured_at,
            delays: delays.clone(),
            // Invariant: pruning keeps the packs of the running tasks.
            packs_since: Some(unpublished_since.unwrap_or(&id).to_owned()),
        };
        draft.write(&Change::End(info).to_record()?)?;
        let moment = Moment { id, previous, server: self.server.clone(), key_id: key.id(), time };
        let archive = draft.archive.finish()?;
        // Invariant: nothing is uploaded twice. Each request is repeated alone, with growing delays, until it succeeds.
        catalog::upload_parts(objects, key, &moment.parts(), archive.try_clone()?)?;
        self.session.added_packs.record(&moment.id, Catalog::open_file(archive, key)?)?;
        // Invariant: a moment counts only if its predecessor exists. The upload also succeeds in an emptied bucket.
        if !objects.wait(objects.exists(&self.last_object))? {
            return Err(Error::Repository(format!("the repository has lost the object {}", self.last_object)));
        }
        self.last_object = moment.path();
        self.last_time = time;
        self.last_delays = delays;
        *self.context.last_moment.lock() = moment.id;
        Ok(())
    }

    /// Invariant: the IDs ascend, and none is earlier than a write in its moment. An ID has whole milliseconds.
    fn next_time(&self) -> Result<Timestamp> {
        let now = Timestamp::now();
        if self.last_time > now + MAX_CLOCK_ERROR {
            return Err(Error::Repository("the host's clock was set back".to_owned()));
        }
        Ok(now.max(self.last_time) + SignedDuration::from_millis(1))
    }
}
