//! Writes one moment. All functions block.

mod directories;
mod upload_limit;

use super::directory::{Context, Limits};
use super::store_changes::{Batch, StoreChanges, is_followed};
use super::vault_changes::VaultDigests;
use super::{LastMoment, MAX_CLOCK_ERROR, Progress, RoundError};
use crate::archive::{Kind, Record, Writer};
use crate::repository::Session;
use crate::repository::catalog::{self, Catalog};
use crate::repository::manifest::{ClusterInfo, new_id, server_of};
use crate::repository::timeline::change::Change;
use crate::repository::timeline::replay::{Replayed, cluster_of};
use crate::repository::timeline::{Delay, Moment, MomentInfo};
use crate::repository::upload::Source;
use crate::{Error, Result, server};
use bytes::Bytes;
use directories::Directories;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::Entry;
use tokio::task::JoinHandle;
use upload_limit::UploadLimit;

/// How often all directories and an external vault are checked. Other rounds check the clusters that have nodes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
/// The number of delays that a moment names. They are sorted by their age.
const MAX_DELAYS: usize = 1000;
const VAULT_PATH: &str = "vault";

/// A comparison of the external vault, and the time at which it started.
type VaultTask = (JoinHandle<Result<(VaultDigests, Vec<Entry>)>>, Timestamp);

pub(super) struct State {
    session: Session,
    source: Source,
    context: Arc<Context>,
    server: String,
    last_time: Timestamp,
    /// The path of the object of the last moment.
    last_object: String,
    last_delays: Vec<Delay>,
    /// The clusters of the last moment, by the key of their object.
    last_clusters: BTreeMap<Bytes, ClusterInfo>,
    /// `None` if the next moment needs the whole store.
    store_changes: Option<StoreChanges>,
    vault_digests: VaultDigests,
    vault_task: Option<VaultTask>,
    vault_delay: Delay,
    /// Whether the vault must be compared once the running comparison has finished.
    is_vault_due: bool,
    directories: Directories,
    swept_at: Option<Instant>,
}

/// The moment that is being written.
pub(super) struct Draft {
    writer: Writer<File>,
    has_changes: bool,
    packs: u64,
}

impl Draft {
    fn write(&mut self, record: &Record) -> Result<()> {
        self.has_changes = true;
        self.writer.write(record)
    }
}

/// The content of the store for a moment.
enum StoreContent {
    Changes(Batch),
    Whole(Box<Catalog>),
}

impl State {
    pub(super) fn new(session: Session, source: Source, mut replayed: Replayed) -> Result<Self> {
        let last_clusters = replayed.clusters(&session, source.describe_cluster)?;
        let Replayed { key, maps, files, moment, object, info, .. } = replayed;
        let context = Arc::new(Context {
            objects: session.objects.clone(),
            key,
            maps,
            store: source.store.clone(),
            volumes: source.volumes.clone(),
            last_moment: Mutex::new(info.id),
            limits: Limits::default(),
        });
        Ok(Self {
            directories: Directories::new(
                context.clone(),
                files,
                &moment,
                UploadLimit::new(source.account_daily_bytes),
            ),
            session,
            source,
            context,
            server: moment.server,
            last_time: info.created_at,
            last_object: object,
            last_delays: moment.delays,
            last_clusters,
            store_changes: None,
            vault_digests: VaultDigests::default(),
            vault_task: None,
            vault_delay: Delay { path: VAULT_PATH.to_owned(), since: moment.captured_at, reason: None },
            is_vault_due: false,
            swept_at: None,
        })
    }

    pub(super) fn request_sweep(&mut self) {
        self.swept_at = None;
    }

    pub(super) fn run_round(&mut self, started_at: Timestamp, clusters: Vec<String>) -> Result<Progress, RoundError> {
        self.is_vault_due |= !clusters.is_empty();
        self.directories.exempt_once(&clusters);
        let (draft, clusters, content) =
            self.prepare(clusters).map_err(|error| RoundError { error, is_fatal: false })?;
        self.write_moment(draft, started_at, clusters, content).map_err(|error| RoundError { error, is_fatal: true })
    }

    /// Takes the steps after whose failure no change is lost.
    fn prepare(&mut self, clusters: Vec<String>) -> Result<(Draft, BTreeSet<String>, StoreContent)> {
        let objects = &self.session.objects;
        self.session.scratch.reserve(0)?;
        let writer = Writer::new(self.session.scratch.scratch_file()?, Kind::Server, Some(self.context.key.clone()))?;
        let draft = Draft { writer, has_changes: false, packs: 0 };
        let clusters = clusters.into_iter().chain(objects.wait(self.source.volumes.clusters_with_nodes())?).collect();
        if let Some(changes) = &self.store_changes
            && let Some(batch) = objects.wait(changes.take())?
        {
            return Ok((draft, clusters, StoreContent::Changes(batch)));
        }
        // The watch starts first. The next batch then repeats some changes that the whole store has, which is harmless.
        self.store_changes = None;
        let changes = objects.wait(StoreChanges::start(self.source.store.clone()))?;
        let Source { store, vault, volumes, .. } = &self.source;
        let (archive, ..) = server::write_store_with_retries(store, vault.as_ref(), volumes.disk(), &self.context.key)?;
        let whole = Catalog::open_file(archive.finish()?, &self.context.key)?;
        self.store_changes = Some(changes);
        Ok((draft, clusters, StoreContent::Whole(Box::new(whole))))
    }

    fn write_moment(
        &mut self,
        mut draft: Draft,
        started_at: Timestamp,
        mut clusters: BTreeSet<String>,
        content: StoreContent,
    ) -> Result<Progress> {
        let former_clusters = match content {
            StoreContent::Changes(batch) => {
                clusters.extend(batch.entries.keys().filter_map(|key| cluster_with_changed_files(key)));
                clusters.extend(batch.node_clusters.iter().cloned());
                self.write_changes(&mut draft, batch)?
            }
            StoreContent::Whole(entries) => {
                let former_clusters = std::mem::take(&mut self.last_clusters);
                self.write_whole_store(&mut draft, *entries, started_at)?;
                former_clusters
            }
        };
        let deleted_clusters = self.deleted_clusters(former_clusters);
        let is_sweep = self.swept_at.is_none_or(|time| time.elapsed() >= SWEEP_INTERVAL);
        if is_sweep {
            self.swept_at = Some(Instant::now());
        }
        self.is_vault_due |= is_sweep;
        self.follow_vault(&mut draft, started_at)?;
        self.directories.follow(&mut draft, started_at, &clusters, is_sweep)?;

        let mut delays = self.directories.delays();
        if self.vault_delay.reason.is_some() {
            delays.push(self.vault_delay.clone());
        }
        delays.sort_by_key(|delay| delay.since);
        delays.truncate(MAX_DELAYS);
        let has_ended = |last: &Delay| delays.iter().all(|delay| delay.path != last.path);
        let is_new_failure = |delay: &Delay| {
            let is_same = |last: &Delay| last.path == delay.path && last.reason.is_some();
            delay.reason.is_some() && !self.last_delays.iter().any(is_same)
        };
        let mut new_objects = 0;
        if draft.has_changes || self.last_delays.iter().any(has_ended) || delays.iter().any(is_new_failure) {
            new_objects = draft.packs + 1;
            self.upload(draft, started_at, delays.clone())?;
        }
        let secrets_at = if self.source.vault.is_some() { self.vault_delay.since } else { started_at };
        Ok(Progress { moment: self.context.last_moment(), secrets_at, delays, new_objects, deleted_clusters })
    }

    /// Returns the clusters that the changed keys had before.
    fn write_changes(&mut self, draft: &mut Draft, batch: Batch) -> Result<BTreeMap<Bytes, ClusterInfo>> {
        let mut former_clusters = BTreeMap::new();
        for entry in batch.entries.into_values() {
            former_clusters.extend(self.last_clusters.remove_entry(&entry.key));
            self.last_clusters.extend(cluster_of(&entry, self.source.describe_cluster));
            draft.write(&Record::Entry(entry))?;
        }
        Ok(former_clusters)
    }

    fn write_whole_store(&mut self, draft: &mut Draft, mut entries: Catalog, started_at: Timestamp) -> Result<()> {
        self.swept_at = None;
        self.cancel_vault_task();
        self.vault_digests = VaultDigests::default();
        self.vault_delay.since = started_at;
        self.vault_delay.reason = None;
        draft.write(&Change::ClearStore.to_record()?)?;
        while let Some(Record::Entry(entry)) = entries.next_record()? {
            if self.source.vault.is_some() {
                self.vault_digests.add(&entry);
            }
            if is_followed(&entry.key) {
                self.last_clusters.extend(cluster_of(&entry, self.source.describe_cluster));
                draft.write(&Record::Entry(entry))?;
            }
        }
        Ok(())
    }

    /// Adds the result of a finished comparison of the external vault, and starts the next one if it is due.
    fn follow_vault(&mut self, draft: &mut Draft, started_at: Timestamp) -> Result<()> {
        let Some(vault) = &self.source.vault else { return Ok(()) };
        if let Some((task, compared_at)) = self.vault_task.take_if(|(task, _)| task.is_finished()) {
            match self.session.objects.wait(async { Ok(task.await.map_err(std::io::Error::other)?) })? {
                Ok((digests, changes)) => {
                    changes.into_iter().try_for_each(|entry| draft.write(&Record::Entry(entry)))?;
                    self.vault_digests = digests;
                    self.vault_delay.since = compared_at;
                    self.vault_delay.reason = None;
                }
                Err(error) => self.vault_delay.reason = Some(error.to_string()),
            }
        }
        if self.is_vault_due && self.vault_task.is_none() {
            self.is_vault_due = false;
            self.vault_task = Some((runtime::spawn(self.vault_digests.clone().compare(vault.clone())), started_at));
        }
        Ok(())
    }

    fn cancel_vault_task(&mut self) {
        if let Some((task, _)) = self.vault_task.take() {
            task.abort();
        }
    }

    /// Selects the `former_clusters` that the new moment lacks. It must precede that moment's upload.
    fn deleted_clusters(&self, former_clusters: BTreeMap<Bytes, ClusterInfo>) -> Vec<LastMoment> {
        let mut deleted = Vec::new();
        for (key, cluster) in former_clusters {
            if self.last_clusters.get(&key) != Some(&cluster) {
                let delayed_since = cluster.delayed_since(&self.last_delays);
                deleted.push(LastMoment { cluster, moment: self.context.last_moment(), delayed_since });
            }
        }
        deleted
    }

    fn upload(&mut self, mut draft: Draft, captured_at: Timestamp, delays: Vec<Delay>) -> Result<()> {
        let objects = &self.session.objects;
        let previous = self.context.last_moment();
        // The ID has whole milliseconds, and must not be earlier than any write in the moment.
        let now = Timestamp::now();
        if self.last_time > now + MAX_CLOCK_ERROR {
            return Err(Error::Repository("the host's clock was set back".to_owned()));
        }
        let time = now.max(self.last_time) + SignedDuration::from_millis(1);
        let id = new_id(time, server_of(&previous))?;
        let packs_since = self.directories.unpublished_since().unwrap_or(&id).to_owned();
        let info = MomentInfo {
            server: self.server.clone(),
            captured_at,
            delays: delays.clone(),
            packs_since: Some(packs_since),
        };
        draft.write(&Change::End(info).to_record()?)?;
        let moment = Moment { id, previous, server: self.server.clone(), key_id: self.context.key.id(), time };
        let archive = draft.writer.finish()?;
        catalog::upload_parts(objects, &self.context.key, &moment.parts(), archive.try_clone()?)?;
        self.session.added_packs.record(&moment.id, Catalog::open_file(archive, &self.context.key)?)?;
        // The write also succeeds in an empty mount point, or in a bucket that has been emptied.
        if !objects.wait(objects.exists(&self.last_object))? {
            return Err(Error::Repository(format!("the repository has lost the object {}", self.last_object)));
        }
        self.last_object = moment.path();
        self.last_time = time;
        self.last_delays = delays;
        *self.context.last_moment.lock() = moment.id;
        Ok(())
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.cancel_vault_task();
    }
}

/// Returns the logical cluster in which the change of this key goes with a change of the volumes' files.
fn cluster_with_changed_files(key: &[u8]) -> Option<String> {
    match Vec::from_iter(str::from_utf8(key).ok()?.split('/'))[..] {
        ["lc", cluster] | ["files", _, cluster, ..] | ["r", "core", "persistentvolumes", cluster, ..] => {
            Some(cluster.to_owned())
        }
        _ => None,
    }
}
