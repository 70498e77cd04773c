//! Starts the tasks of the directories that may have changed, and adds their results to a moment. All methods block.

use super::upload_limit::UploadLimit;
use crate::Result;
use crate::disk::file_names;
use crate::repository::follower::directory::{Context, Directory};
use crate::repository::follower::file::FollowedFile;
use crate::repository::follower::workloads::ChangedWorkloads;
use crate::repository::follower::writer::Draft;
use crate::repository::timeline::change::Change;
use crate::repository::timeline::replay::ReplayedFile;
use crate::repository::timeline::{Delay, MomentInfo};
use futures_util::FutureExt;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use stored_files::{Backup, ClustersDirectory, Kind};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// How long a round waits for the tasks that it has started.
const TASK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a task for container images can hold up the moments, so that one account cannot stop those of the others.
/// A task that takes longer becomes a delay.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// After this many failures in a row, a directory is checked only when it would be without them.
const MAX_PROMPT_RETRIES: u32 = 3;
const OVER_LIMIT: &str = "its account has exceeded --backup-account-daily-upload";

type Name = (Kind, String);

/// The progress of one directory.
struct Slot {
    /// `None` while its task runs, so a directory has at most one.
    directory: Option<Directory>,
    /// The oldest ID with which the names of its task's packs can start.
    task_since: String,
    task_started_at: Instant,
    /// Whether it must be checked once its task has finished.
    is_due: bool,
    /// Whether it is due, and waits because its account has exceeded the upload limit.
    is_over_limit: bool,
    /// The last moment has its writes before this time, except in `failures`.
    published_at: Timestamp,
    failures: Vec<Delay>,
    failed_tasks: u32,
}

impl Slot {
    fn new(directory: Directory) -> Self {
        Self {
            published_at: directory.read_at,
            directory: Some(directory),
            task_since: String::new(),
            task_started_at: Instant::now(),
            is_due: false,
            is_over_limit: false,
            failures: Vec::new(),
            failed_tasks: 0,
        }
    }
}

/// The progress of all directories.
pub(super) struct Directories {
    context: Arc<Context>,
    slots: BTreeMap<Name, Slot>,
    tasks: JoinSet<Result<Directory>>,
    /// The results of the tasks that have ended while a round was waiting for images. The next round publishes them.
    postponed: Vec<Directory>,
    /// The files that were found deleted. The next moment removes them, because its store is newer than their deletion.
    removed: Vec<String>,
    /// The start of the last sweep. A directory that is new had no file then.
    swept_at: Timestamp,
    /// Whether this process has checked all directories once.
    has_swept: bool,
    /// The clusters that the last round has checked, and its start.
    last_clusters: BTreeSet<String>,
    last_round_at: Timestamp,
    /// The error with which the last sweep has failed to list the owners in a directory.
    sweep_failures: Vec<Delay>,
    upload_limit: UploadLimit,
    /// The directories whose next check ignores that limit.
    exempt: BTreeSet<Name>,
}

impl Directories {
    pub(super) fn new(
        context: Arc<Context>,
        files: BTreeMap<String, ReplayedFile>,
        moment: &MomentInfo,
        upload_limit: UploadLimit,
    ) -> Self {
        let mut directories = BTreeMap::new();
        for (path, file) in files {
            let Some((kind, owner, _)) = Kind::parse(&path) else { continue };
            let directory = directories.entry((kind, owner.to_owned())).or_insert_with(|| {
                let relative_path = kind.relative_path(owner);
                let delays = moment.delays.iter().filter(|delay| delay.path.starts_with(&relative_path));
                Directory::new(
                    kind,
                    owner.to_owned(),
                    delays.map(|delay| delay.since).min().unwrap_or(moment.captured_at),
                )
            });
            directory.files.insert(path, FollowedFile::published(file.map, file.stamp));
        }
        Self {
            context,
            slots: directories.into_iter().map(|(name, directory)| (name, Slot::new(directory))).collect(),
            tasks: JoinSet::new(),
            postponed: Vec::new(),
            removed: Vec::new(),
            swept_at: moment.captured_at,
            has_swept: false,
            last_clusters: BTreeSet::new(),
            last_round_at: moment.captured_at,
            sweep_failures: Vec::new(),
            upload_limit,
            exempt: BTreeSet::new(),
        }
    }

    /// Lets the volumes of `clusters` exceed the upload limit once. A restore in place needs their present content.
    pub(super) fn exempt_once(&mut self, clusters: &[String]) {
        self.exempt.extend(clusters.iter().map(|cluster| (Kind::Volumes, cluster.clone())));
    }

    /// Adds the changes of the volumes of `clusters` to the moment, or in a sweep those of all directories.
    pub(super) fn follow(
        &mut self,
        draft: &mut Draft,
        started_at: Timestamp,
        clusters: &BTreeSet<String>,
        is_sweep: bool,
    ) -> Result<()> {
        for directory in std::mem::take(&mut self.postponed) {
            self.publish(draft, directory)?;
        }
        while let Some(finished) = self.tasks.join_next().now_or_never().flatten() {
            self.publish(draft, finished.map_err(io::Error::other)??)?;
        }
        // A task that starts below may create one of these files again.
        for path in std::mem::take(&mut self.removed) {
            draft.write(&Change::RemoveFile(path).to_record()?)?;
        }
        let mut due: BTreeSet<Name> = clusters.iter().map(|cluster| (Kind::Volumes, cluster.clone())).collect();
        // A node may have written just before it was released.
        due.extend(self.last_clusters.iter().map(|cluster| (Kind::Volumes, cluster.clone())));
        let is_pending = |slot: &Slot| slot.is_due || (1..=MAX_PROMPT_RETRIES).contains(&slot.failed_tasks);
        due.extend(self.slots.iter().filter(|(_, slot)| is_pending(slot)).map(|(name, _)| name.clone()));
        let mut recorded = BTreeSet::new();
        if is_sweep {
            self.upload_limit.expire(Instant::now().into_std());
            due.extend(self.list_all());
            recorded = self.list_recorded();
            due.extend(recorded.iter().cloned());
        }
        let mut awaited = BTreeSet::new();
        for name in due {
            if self.check(&name, started_at, recorded.contains(&name)) {
                awaited.insert(name);
            }
        }
        if is_sweep && self.sweep_failures.is_empty() {
            self.swept_at = started_at;
            self.has_swept = true;
        }
        self.last_clusters.clone_from(clusters);
        self.last_round_at = started_at;

        // Invariant: no volume holds up a moment. A task that takes longer becomes a delay.
        let deadline = Instant::now() + TASK_TIMEOUT;
        while !awaited.is_empty() {
            let Some(directory) = self.next_result(deadline)? else { break };
            awaited.remove(&(directory.kind, directory.owner.clone()));
            self.publish(draft, directory)?;
        }
        Ok(())
    }

    /// Invariant: a moment has the container images that its workloads name. Each was stored before its workload.
    pub(super) fn wait_for_images(
        &mut self,
        draft: &mut Draft,
        started_at: Timestamp,
        workloads: &ChangedWorkloads,
    ) -> Result<()> {
        let names = workloads.image_directories(&self.context.volumes.disk().state_dir);
        // The task of an earlier round may have listed its directory before the image was added.
        self.wait_for_tasks(draft, &names)?;
        for name in &names {
            self.check(name, started_at, false);
        }
        self.wait_for_tasks(draft, &names)
    }

    /// Publishes the results of the running tasks of `names`, except for those that exceed [`IMAGE_TIMEOUT`].
    fn wait_for_tasks(&mut self, draft: &mut Draft, names: &BTreeSet<Name>) -> Result<()> {
        loop {
            let running = names.iter().filter_map(|name| self.slots.get(name)).filter(|slot| slot.directory.is_none());
            let Some(last_start) = running.map(|slot| slot.task_started_at).max() else { return Ok(()) };
            let Some(directory) = self.next_result(last_start + IMAGE_TIMEOUT)? else { return Ok(()) };
            if names.contains(&(directory.kind, directory.owner.clone())) {
                self.publish(draft, directory)?;
            } else {
                // Its volumes could be much newer than the moment's objects.
                self.postponed.push(directory);
            }
        }
    }

    /// Returns the directory of the next task that finishes before `deadline`.
    fn next_result(&mut self, deadline: Instant) -> Result<Option<Directory>> {
        let next = async { Ok(timeout_at(deadline, self.tasks.join_next()).await) };
        let Ok(Some(finished)) = self.context.objects.wait(next)? else { return Ok(None) };
        Ok(Some(finished.map_err(io::Error::other)??))
    }

    /// Lists the directories that have a slot or may exist on the host.
    fn list_all(&mut self) -> BTreeSet<Name> {
        let mut names: BTreeSet<Name> = self.slots.keys().cloned().collect();
        let kinds = Kind::ALL.iter().copied().filter(|kind| kind.declaration().backup != Backup::None);
        self.sweep_failures.clear();
        for parent in BTreeSet::from_iter(kinds.clone().map(|kind| kind.declaration().owner.parent())) {
            let state_dir = &self.context.volumes.disk().state_dir;
            let owners = file_names(&state_dir.join(parent)).unwrap_or_else(|error| {
                let reason = Some(error.to_string());
                self.sweep_failures.push(Delay { path: parent.to_owned(), since: self.swept_at, reason });
                Vec::new()
            });
            for kind in kinds.clone().filter(|kind| kind.declaration().owner.parent() == parent) {
                let existing = owners.iter().filter(|owner| kind.path(state_dir, owner).is_dir());
                names.extend(existing.map(|owner| (kind, owner.clone())));
            }
        }
        names
    }

    /// Lists the directories in which a file must exist.
    fn list_recorded(&mut self) -> BTreeSet<Name> {
        let owners = self.context.objects.wait(async { Ok(self.context.volumes.inventory().owners().await?) });
        let owners = owners.unwrap_or_else(|error| {
            let path = ClustersDirectory::NAME.to_owned();
            self.sweep_failures.push(Delay { path, since: self.swept_at, reason: Some(error.to_string()) });
            Vec::new()
        });
        owners.into_iter().collect()
    }

    /// Starts the task of a directory unless it is unchanged. Returns whether it did.
    fn check(&mut self, name: &Name, started_at: Timestamp, has_records: bool) -> bool {
        let (kind, owner) = name;
        // A change of the volumes would have made an earlier round check them.
        let unchanged_at = if *kind == Kind::Volumes { self.last_round_at } else { self.swept_at };
        let new_slot = || Slot::new(Directory::new(*kind, owner.clone(), unchanged_at));
        let slot = self.slots.entry(name.clone()).or_insert_with(new_slot);
        let Some(mut directory) = slot.directory.take() else {
            slot.is_due = true;
            return false;
        };
        let was_idle = !slot.is_due && slot.failures.is_empty() && !self.last_clusters.contains(owner);
        if was_idle && self.has_swept {
            slot.published_at = slot.published_at.max(unchanged_at);
        }
        slot.is_due = false;
        slot.is_over_limit = false;
        let is_exempt = self.exempt.remove(name);
        // A file may have been lost before this timeline or this process has seen it.
        if (directory.is_verified || !has_records) && directory.is_unchanged(&self.context) {
            directory.read_at = started_at;
            slot.published_at = started_at;
            if directory.files.is_empty() {
                self.slots.remove(name);
            } else {
                slot.directory = Some(directory);
            }
            return false;
        }
        if !is_exempt && self.upload_limit.is_exceeded(owner, Instant::now().into_std()) {
            slot.directory = Some(directory);
            slot.is_due = true;
            slot.is_over_limit = true;
            return false;
        }
        let unpublished_since = directory.files.values().filter_map(FollowedFile::unpublished_since).min();
        slot.task_since = unpublished_since.map_or_else(|| self.context.last_moment(), str::to_owned);
        slot.task_started_at = Instant::now();
        self.tasks.spawn(directory.follow(self.context.clone()));
        true
    }

    /// Adds the consistent files of a finished task to the moment.
    fn publish(&mut self, draft: &mut Draft, mut directory: Directory) -> Result<()> {
        // A round can run two tasks of one directory, and the second can find a removed file again.
        for path in self.removed.extract_if(.., |path| directory.files.contains_key(path)) {
            draft.write(&Change::RemoveFile(path).to_record()?)?;
        }
        for path in directory.removed.drain(..) {
            // The task has seen this file disappear and return, and its map has started from nothing.
            if directory.files.contains_key(&path) {
                draft.write(&Change::RemoveFile(path).to_record()?)?;
            } else {
                self.removed.push(path);
            }
        }
        for (path, file) in &mut directory.files {
            self.upload_limit.charge(&directory.owner, file.take_uncharged_bytes(), Instant::now().into_std());
            if let Some(packs) = file.publish(path.clone(), &mut draft.archive)? {
                draft.has_changes = true;
                draft.packs += packs;
            }
        }
        if let Some(revision) = directory.last_restore.take() {
            draft.restores.push((directory.owner.clone(), revision));
        }
        let name = (directory.kind, directory.owner.clone());
        let Some(slot) = self.slots.get_mut(&name) else { return Ok(()) };
        let describe = |(path, reason): (&String, &String)| {
            let earlier = slot.failures.iter().filter(|delay| path.starts_with(&delay.path));
            let since = earlier.map(|delay| delay.since).min().unwrap_or(slot.published_at);
            Delay { path: path.clone(), since, reason: Some(reason.clone()) }
        };
        slot.failures = directory.failures.iter().map(describe).collect();
        slot.failed_tasks = if slot.failures.is_empty() { 0 } else { slot.failed_tasks + 1 };
        slot.published_at = slot.published_at.max(directory.read_at);
        if directory.files.is_empty() && slot.failures.is_empty() && !slot.is_due {
            self.slots.remove(&name);
        } else {
            slot.directory = Some(directory);
        }
        Ok(())
    }

    /// Lists the paths of which the moment may lack writes that preceded its round.
    pub(super) fn delays(&self) -> Vec<Delay> {
        let mut delays = self.sweep_failures.clone();
        for ((kind, owner), slot) in &self.slots {
            delays.extend(slot.failures.iter().cloned());
            if slot.directory.is_none() || slot.is_due {
                let reason = slot.is_over_limit.then(|| OVER_LIMIT.to_owned());
                delays.push(Delay { path: kind.relative_path(owner), since: slot.published_at, reason });
            }
        }
        delays
    }

    /// Returns the oldest ID in the names of the packs that no moment lists yet.
    pub(super) fn unpublished_since(&self) -> Option<&str> {
        let oldest = self.slots.values().filter_map(|slot| match &slot.directory {
            Some(directory) => directory.files.values().filter_map(FollowedFile::unpublished_since).min(),
            None => Some(slot.task_since.as_str()),
        });
        oldest.min()
    }
}
