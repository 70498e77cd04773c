//! The persistent list of files that are attached to remote machines. Every function blocks.
//!
//! A single server stores each [`Record`] as the JSON file `remote-disks/<ID>` in the state directory. Replicas keep
//! the records in their store.

mod migration;
mod moves;

use super::copies::{self, SHARED_DIRECTORY};
use super::export::{Export, open_locked};
use super::profiles::Profiles;
use super::record::{Record, id_of};
use compute_api::{BandwidthLimits, MachineId, Throttle};
use durable_files::{AtomicFile, Durability};
use moves::Sharing;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const TEMPORARY_FILE: &str = "new";
const MAX_DISKS_PER_MACHINE: usize = 64;
const MAX_REMEMBERED_REVOCATIONS: usize = 1024;

struct Attachment {
    record: Record,
    export: Arc<Export>,
    /// False after a write or a deletion of the record has failed, which may have taken effect nevertheless.
    is_stored: bool,
}

pub(super) struct Registry {
    state_dir: PathBuf,
    records_dir: PathBuf,
    limits: BandwidthLimits,
    profiles: Profiles,
    /// Keyed by ID.
    attachments: BTreeMap<String, Attachment>,
    /// An attach request can race with the release of its machine. If it succeeded, the file would stay locked forever.
    recently_revoked: VecDeque<MachineId>,
    /// Set on a replica.
    sharing: Option<Sharing>,
    /// Whether the attachments belong to the next process.
    is_closed: bool,
}

impl Registry {
    pub(super) fn open(state_dir: &Path, limits: BandwidthLimits, profiles: Profiles) -> io::Result<Self> {
        let records_dir = state_dir.join("remote-disks");
        DirBuilder::new().recursive(true).mode(0o700).create(&records_dir)?;
        durable_files::sync(state_dir)?;
        let mut registry = Self {
            state_dir: state_dir.canonicalize()?,
            records_dir,
            limits,
            profiles,
            attachments: BTreeMap::new(),
            recently_revoked: VecDeque::new(),
            sharing: None,
            is_closed: false,
        };
        for entry in fs::read_dir(&registry.records_dir)? {
            let path = entry?.path();
            if !path.ends_with(TEMPORARY_FILE) {
                let describe = |error| format!("cannot restore the disk attachment {}: {error}", path.display());
                registry.load(&path).map_err(|error| io::Error::other(describe(error)))?;
            }
        }
        Ok(registry)
    }

    fn load(&mut self, record_path: &Path) -> io::Result<()> {
        let mut record = Record::decode(&fs::read(record_path)?)?;
        // An earlier release stored an absolute path if `clusters` is a symbolic link.
        record.path = self.relative_path(&self.state_dir.join(&record.path));
        match open_locked(&self.state_dir.join(&record.path), record.read_only) {
            Ok(file) => self.insert(record).export.install(file),
            Err(error) if error.kind() == ErrorKind::NotFound => fs::remove_file(record_path)?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let path = record.path.display();
                return Err(io::Error::other(format!("another process has locked {path}; retry when it has finished")));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the token of the new or existing attachment. Fails with `WouldBlock` if another attachment conflicts. A
    /// replica needs the machine's `cluster`, and the file's [image copy](Self::image_copy_of) must exist.
    pub(super) fn attach(
        &mut self,
        cluster: Option<String>,
        machine: MachineId,
        file: &Path,
        read_only: bool,
    ) -> io::Result<String> {
        if self.is_closed {
            return Err(io::Error::other("the server is restarting; retry"));
        }
        if self.recently_revoked.contains(&machine) {
            return Err(io::Error::other("the machine has been released"));
        }
        let profile = cluster.clone().map(|cluster| self.profiles.handle(cluster, file.to_owned()));
        let cluster = self.sharing.as_ref().map(|sharing| sharing.require_owned(cluster)).transpose()?;
        let path = self.relative_path(file);
        let existing = self.records_of(&machine).find(|record| record.path == path).cloned();
        let record = match existing {
            Some(record) if record.read_only == read_only => record,
            Some(_) => return Err(ErrorKind::WouldBlock.into()),
            None if self.records_of(&machine).count() >= MAX_DISKS_PER_MACHINE => {
                let message = format!("the node has the maximum of {MAX_DISKS_PER_MACHINE} remote disks");
                return Err(io::Error::other(message));
            }
            None => {
                let record = Record::new(machine, path, read_only, cluster)?;
                if self.has_conflict(&record) {
                    return Err(ErrorKind::WouldBlock.into());
                }
                let file = open_locked(&self.served_file(&record), read_only)?;
                let attachment = self.insert(record.clone());
                attachment.export.install(file);
                attachment.is_stored = false;
                record
            }
        };
        let id = record.id();
        if !self.attachments[&id].is_stored {
            if let Err(error) = self.store(&record) {
                // If this fails too, the file stays locked, because the record may exist.
                let _ = self.remove_matching(&record.machine, |other| other.token == record.token);
                return Err(error);
            }
            self.attachments.entry(id).and_modify(|attachment| attachment.is_stored = true);
        }
        if read_only && let Some(profile) = profile {
            self.attachments[&record.id()].export.profile.get_or_init(|| profile);
        }
        Ok(record.token)
    }

    fn store(&mut self, record: &Record) -> io::Result<()> {
        self.finish_sharing()?;
        if let Some(sharing) = &self.sharing {
            return sharing.records.blocking_put(record);
        }
        AtomicFile::new(self.records_dir.join(record.id()))
            .temporary_path(self.records_dir.join(TEMPORARY_FILE))
            .mode_with_umask(0o666)
            .durability(Durability::Full)
            .write(serde_json::to_vec(record)?)
    }

    fn delete(&mut self, id: &str) -> io::Result<()> {
        self.finish_sharing()?;
        if let Some(sharing) = &self.sharing {
            return sharing.records.blocking_delete(id);
        }
        durable_files::remove_if_exists(&self.records_dir.join(id))?;
        durable_files::sync(&self.records_dir)
    }

    /// Whether another attachment excludes this one. The file's lock does not show that during a takeover.
    fn has_conflict(&self, record: &Record) -> bool {
        let mut others = self.attachments.values().map(|attachment| &attachment.record);
        others.any(|other| other.path == record.path && !(other.read_only && record.read_only))
    }

    /// Returns the path of the copy from which a replica serves `file`, unless the file is shared itself.
    pub(super) fn image_copy_of(&self, cluster: &str, file: &Path) -> Option<PathBuf> {
        self.sharing.as_ref()?;
        Some(self.state_dir.join(copies::image_copy_of(&self.relative_path(file), Some(cluster))?))
    }

    /// Deletes an image's copy, unless it is attached or its cluster has moved.
    pub(super) fn remove_unused_copy(&self, cluster: &str, copy: &Path) -> io::Result<()> {
        let is_owned = self.sharing.as_ref().is_some_and(|sharing| sharing.owns(cluster));
        let mut records = self.attachments.values().map(|attachment| &attachment.record);
        let is_attached =
            records.any(|record| record.cluster.as_deref() == Some(cluster) && self.served_file(record) == copy);
        if is_owned && !is_attached { durable_files::remove_if_exists(copy) } else { Ok(()) }
    }

    fn served_file(&self, record: &Record) -> PathBuf {
        let copy = copies::image_copy_of(&record.path, record.cluster.as_deref());
        self.state_dir.join(copy.as_ref().unwrap_or(&record.path))
    }

    pub(super) fn find_by_token(&self, token: &[u8]) -> Option<Arc<Export>> {
        self.attachments.get(&id_of(token)).map(|attachment| attachment.export.clone())
    }

    /// Returns the export through which a machine writes to `file`.
    pub(super) fn find_writer(&self, file: &Path) -> Option<Arc<Export>> {
        let path = self.relative_path(file);
        let mut writers = self.attachments.values().filter(|attachment| !attachment.record.read_only);
        writers.find(|attachment| attachment.record.path == path).map(|attachment| attachment.export.clone())
    }

    pub(super) fn detach(&mut self, machine: &MachineId, file: &Path) -> io::Result<()> {
        let path = self.relative_path(file);
        self.remove_matching(machine, |record| record.path == path)
    }

    pub(super) fn revoke(&mut self, machine: &MachineId) -> io::Result<()> {
        if !self.recently_revoked.contains(machine) {
            self.recently_revoked.push_front(machine.clone());
            self.recently_revoked.truncate(MAX_REMEMBERED_REVOCATIONS);
        }
        self.remove_matching(machine, |_| true)
    }

    /// Keeps the records.
    pub(super) fn close(&mut self) {
        self.profiles.clear();
        self.is_closed = true;
        self.attachments.values().for_each(|attachment| attachment.export.close());
    }

    /// Adds a stored attachment whose export has no file yet.
    fn insert(&mut self, record: Record) -> &mut Attachment {
        let export = Arc::new(Export::new(record.read_only, self.throttle_of(&record.machine)));
        self.attachments.entry(record.id()).or_insert(Attachment { record, export, is_stored: true })
    }

    fn remove_matching(&mut self, machine: &MachineId, predicate: impl Fn(&Record) -> bool) -> io::Result<()> {
        let matching: Vec<Record> = self.records_of(machine).filter(|record| predicate(record)).cloned().collect();
        for record in matching {
            let id = record.id();
            // The former owner's lock would otherwise keep the volume from its next node.
            let awaits_takeover = !record.read_only && !self.attachments[&id].export.has_file();
            if awaits_takeover && self.served_file(&record).try_exists()? {
                return Err(io::Error::other("the volume is being taken over from a replica that has failed"));
            }
            self.attachments.entry(id.clone()).and_modify(|attachment| attachment.is_stored = false);
            // The deletion must be durable before another machine can lock the file. Otherwise a crash could restore
            // this machine's access.
            self.delete(&id)?;
            if let Some(attachment) = self.attachments.remove(&id) {
                attachment.export.close();
            }
            if let Some(cluster) = &record.cluster
                && let Some(copy) = copies::image_copy_of(&record.path, Some(cluster))
            {
                self.remove_unused_copy(cluster, &self.state_dir.join(copy))?;
            }
        }
        Ok(())
    }

    fn throttle_of(&self, machine: &MachineId) -> Arc<Throttle> {
        match self.attachments.values().find(|attachment| attachment.record.machine == *machine) {
            Some(attachment) => attachment.export.throttle.clone(),
            None => Arc::new(Throttle::new(self.limits.disk)),
        }
    }

    fn records_of(&self, machine: &MachineId) -> impl Iterator<Item = &Record> {
        self.attachments.values().map(|attachment| &attachment.record).filter(move |record| record.machine == *machine)
    }

    /// Returns a path that is the same on all replicas. A file outside the state directory keeps its absolute path.
    fn relative_path(&self, file: &Path) -> PathBuf {
        // After a failover, an image can be attached without being in this host's cache.
        let existing = file.ancestors().find_map(|ancestor| Some((ancestor, ancestor.canonicalize().ok()?)));
        let path = match existing {
            Some((ancestor, resolved)) if ancestor == file => resolved,
            Some((ancestor, resolved)) => resolved.join(file.strip_prefix(ancestor).unwrap_or(file)),
            None => file.to_owned(),
        };
        let shared_dir = self.state_dir.join(SHARED_DIRECTORY).canonicalize();
        match shared_dir.ok().and_then(|shared_dir| path.strip_prefix(shared_dir).ok()) {
            Some(below) => Path::new(SHARED_DIRECTORY).join(below),
            None => path.strip_prefix(&self.state_dir).unwrap_or(&path).to_owned(),
        }
    }
}
