//! Runs the rounds of a follower. All functions block.
//!
//! Each type below keeps the progress of one source, and a round calls them in this order:
//!
//! | Type | Job |
//! | --- | --- |
//! | [`FollowedStore`] | Adds the entries of the store to the draft |
//! | [`FollowedVault`] | Adds the secrets of an external vault |
//! | [`Directories`] | Starts the tasks, and adds the files of those that have finished |
//! | [`Replacements`] | Names the volumes that do not belong to the entries |
//! | [`TimelineWriter`] | Uploads the draft as a moment |

mod directories;
mod upload_limit;

use super::directory::{Context, Limits};
use super::entries::{Entries, FollowedStore};
use super::replacements::Replacements;
use super::vault_changes::FollowedVault;
use super::workloads::ChangedWorkloads;
use super::writer::{Draft, TimelineWriter};
use super::{Connection, Progress, RoundError};
use crate::Result;
use crate::repository::timeline::Delay;
use crate::repository::timeline::change::is_deletion;
use crate::repository::timeline::replay::Replayed;
use crate::repository::upload::Source;
use directories::Directories;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use upload_limit::UploadLimit;

const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
/// The number of delayed files that a moment names. It names those that are furthest behind.
const MAX_DELAYS: usize = 1000;

pub(super) struct Rounds {
    context: Arc<Context>,
    store: FollowedStore,
    /// Present if the vault is outside the store.
    vault: Option<FollowedVault>,
    directories: Directories,
    replacements: Replacements,
    writer: TimelineWriter,
    /// `None` if the next round is a sweep.
    swept_at: Option<Instant>,
}

/// The input of one round.
struct Round {
    started_at: Timestamp,
    draft: Draft,
    entries: Entries,
    /// The logical clusters whose volumes can have changed.
    clusters: BTreeSet<String>,
}

impl Rounds {
    /// Continues from the moment `replayed`.
    pub(super) fn new(connection: Connection, source: Source, mut replayed: Replayed) -> Result<Self> {
        let session = connection.session();
        let mut store = FollowedStore::new(source.clone(), replayed.key.clone());
        let mut replacements = Replacements::new(replayed.moment.captured_at);
        let now = Timestamp::now();
        replayed.for_each_entry(&session, |entry| {
            store.observe(&entry);
            replacements.observe(&entry, now);
            Ok(())
        })?;
        let Replayed { key, maps, files, moment, object, info, .. } = replayed;
        replacements.resume(&moment.delays);
        let context = Arc::new(Context {
            objects: session.objects.clone(),
            connection,
            key,
            maps,
            store: source.store.clone(),
            volumes: source.volumes.clone(),
            last_moment: Arc::new(Mutex::new(info.id)),
            limits: Arc::new(Limits::default()),
        });
        let upload_limit = UploadLimit::new(source.account_daily_bytes);
        let directories = Directories::new(context.clone(), files, &moment, upload_limit);
        let vault = source.vault.map(|vault| FollowedVault::new(vault, moment.captured_at));
        let writer = TimelineWriter {
            session,
            context: context.clone(),
            server: moment.server,
            last_time: info.created_at,
            last_object: object,
            last_delays: moment.delays,
        };
        Ok(Self { context, store, vault, directories, replacements, writer, swept_at: None })
    }

    pub(super) fn request_sweep(&mut self) {
        self.swept_at = None;
    }

    pub(super) fn run(&mut self, started_at: Timestamp, clusters: Vec<String>) -> Result<Progress, RoundError> {
        if let Some(vault) = &mut self.vault
            && !clusters.is_empty()
        {
            vault.request_comparison();
        }
        self.directories.exempt_once(&clusters);
        // Invariant: no change is lost. The store hands out each one once, so only a failure before that can be repeated.
        let round = self.begin(started_at, clusters).map_err(|error| RoundError { error, is_fatal: false })?;
        self.complete(round).map_err(|error| RoundError { error, is_fatal: true })
    }

    fn begin(&mut self, started_at: Timestamp, requested: Vec<String>) -> Result<Round> {
        let objects = &self.context.objects;
        let draft = self.writer.new_draft()?;
        let mut clusters = BTreeSet::from_iter(requested);
        clusters.extend(objects.wait(self.context.volumes.clusters_with_nodes())?);
        // This step is last, because it takes the changes.
        let entries = self.store.take(objects)?;
        if let Entries::Changed(batch) = &entries {
            clusters.extend(batch.volume_clusters.iter().cloned());
        }
        Ok(Round { started_at, draft, entries, clusters })
    }

    fn complete(&mut self, round: Round) -> Result<Progress> {
        let Round { started_at, mut draft, entries, mut clusters } = round;
        let has_all_entries = matches!(entries, Entries::All(_));
        let taken_at = Timestamp::now();
        if has_all_entries {
            // With the changes of the store, the clusters whose volumes have changed are unknown too.
            self.request_sweep();
            self.replacements.end_all(taken_at);
            if let Some(vault) = &mut self.vault {
                vault.restart(started_at);
            }
        }
        let mut workloads = ChangedWorkloads::default();
        let deleted = self.store.write(&mut draft, entries, |entry| {
            if !is_deletion(entry) {
                workloads.observe(&entry.key);
            }
            self.replacements.observe(entry, taken_at);
            if has_all_entries && let Some(vault) = &mut self.vault {
                vault.observe(entry);
            }
        })?;
        // This precedes the upload, after which the last moment is one without these clusters.
        let deleted_clusters = deleted.into_iter().map(|cluster| self.writer.last_moment_of(cluster)).collect();

        let is_sweep = self.start_sweep_if_due();
        if let Some(vault) = &mut self.vault {
            if is_sweep {
                vault.request_comparison();
            }
            vault.follow(&self.context.objects, &mut draft, started_at)?;
        }
        clusters.extend(self.replacements.clusters().cloned());
        self.directories.follow(&mut draft, started_at, &clusters, is_sweep)?;
        self.directories.wait_for_images(&mut draft, started_at, &workloads)?;

        let delays = self.delays(&draft, started_at);
        let mut new_objects = 0;
        // Invariant: a round without changes sends no request.
        if self.writer.differs(&draft, &delays) {
            new_objects = draft.packs + 1;
            self.writer.append(draft, started_at, delays.clone(), self.directories.unpublished_since())?;
        }
        let secrets_at = self.vault.as_ref().map_or(started_at, FollowedVault::saved_until);
        Ok(Progress { moment: self.context.last_moment(), secrets_at, delays, new_objects, deleted_clusters })
    }

    fn start_sweep_if_due(&mut self) -> bool {
        let is_due = self.swept_at.is_none_or(|time| time.elapsed() >= SWEEP_INTERVAL);
        if is_due {
            self.swept_at = Some(Instant::now());
        }
        is_due
    }

    /// Invariant: a moment has every write from before its round, except in these paths. They are sorted by their age.
    fn delays(&mut self, draft: &Draft, started_at: Timestamp) -> Vec<Delay> {
        let mut delays = self.directories.delays();
        // Invariant: no restore mixes restored objects with replaced volumes. The limit therefore spares these delays.
        let replaced = self.replacements.end_round(started_at, &delays, &draft.restores);
        delays.extend(self.vault.as_ref().and_then(FollowedVault::delay));
        delays.sort_by_key(|delay| delay.since);
        delays.truncate(MAX_DELAYS);
        delays.extend(replaced);
        delays.sort_by_key(|delay| delay.since);
        delays
    }
}
