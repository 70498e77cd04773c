//! The persistent list of files that are attached to remote machines. Every function blocks.
//!
//! Each attachment has a random token, which the node presents to access the file. It is stored as the JSON file
//! `remote-disks/<SHA-256 of the token>` in the state directory.

use super::export::Export;
use compute_api::{BandwidthLimits, MachineId, Throttle};
use data_encoding::HEXLOWER;
use durable_files::{AtomicFile, Durability};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of hexadecimal digits in a token.
pub(super) const TOKEN_LENGTH: usize = 64;
const FORMAT_VERSION: u32 = 1;
const TEMPORARY_FILE: &str = "new";
const MAX_DISKS_PER_MACHINE: usize = 64;
const MAX_REMEMBERED_REVOCATIONS: usize = 1024;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    version: u32,
    machine: MachineId,
    /// Relative to the state directory, so that the directory can be moved.
    path: PathBuf,
    read_only: bool,
    token: String,
}

struct Attachment {
    record: Record,
    export: Arc<Export>,
}

pub(super) struct Registry {
    state_dir: PathBuf,
    records_dir: PathBuf,
    limits: BandwidthLimits,
    /// Keyed by the token's hash, so that the duration of a lookup reveals nothing about a token.
    attachments: BTreeMap<String, Attachment>,
    /// An attach request can race with the release of its machine. If it succeeded, the file would stay locked forever.
    recently_revoked: VecDeque<MachineId>,
}

impl Registry {
    pub(super) fn open(state_dir: &Path, limits: BandwidthLimits) -> io::Result<Self> {
        let records_dir = state_dir.join("remote-disks");
        DirBuilder::new().recursive(true).mode(0o700).create(&records_dir)?;
        durable_files::sync(state_dir)?;
        let (state_dir, recently_revoked) = (state_dir.canonicalize()?, VecDeque::new());
        let mut registry = Self { state_dir, records_dir, limits, attachments: BTreeMap::new(), recently_revoked };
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
        let json: serde_json::Value = serde_json::from_slice(&fs::read(record_path)?)?;
        if json["version"] != FORMAT_VERSION {
            return Err(io::Error::other(format!("format version {} needs a newer release", json["version"])));
        }
        let record: Record = serde_json::from_value(json)?;
        match Export::open(&self.state_dir.join(&record.path), record.read_only, self.throttle_of(&record.machine)) {
            Ok(export) => self.insert(record, export),
            Err(error) if error.kind() == ErrorKind::NotFound => fs::remove_file(record_path)?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let path = record.path.display();
                return Err(io::Error::other(format!("another process has locked {path}; retry when it has finished")));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the token of the new or existing attachment. Fails with `WouldBlock` if another attachment conflicts.
    pub(super) fn attach(&mut self, machine: MachineId, file: &Path, read_only: bool) -> io::Result<String> {
        if self.recently_revoked.contains(&machine) {
            return Err(io::Error::other("the machine has been released"));
        }
        let path = self.relative_path(file);
        if let Some(record) = self.records_of(&machine).find(|record| record.path == path) {
            return if record.read_only == read_only {
                Ok(record.token.clone())
            } else {
                Err(ErrorKind::WouldBlock.into())
            };
        }
        if self.records_of(&machine).count() >= MAX_DISKS_PER_MACHINE {
            return Err(io::Error::other(format!("the node has the maximum of {MAX_DISKS_PER_MACHINE} remote disks")));
        }
        let export = Export::open(file, read_only, self.throttle_of(&machine))?;
        let token = random_token()?;
        let record = Record { version: FORMAT_VERSION, machine, path, read_only, token: token.clone() };
        // The directory is fsynced after the insertion, so that the registry matches the files even if that fails.
        AtomicFile::new(self.records_dir.join(hash(token.as_bytes())))
            .temporary_path(self.records_dir.join(TEMPORARY_FILE))
            .mode_with_umask(0o666)
            .durability(Durability::Content)
            .write(serde_json::to_vec(&record)?)?;
        self.insert(record, export);
        durable_files::sync(&self.records_dir)?;
        Ok(token)
    }

    pub(super) fn find_by_token(&self, token: &[u8]) -> Option<Arc<Export>> {
        self.attachments.get(&hash(token)).map(|attachment| attachment.export.clone())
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

    fn insert(&mut self, record: Record, export: Export) {
        self.attachments.insert(hash(record.token.as_bytes()), Attachment { record, export: Arc::new(export) });
    }

    fn remove_matching(&mut self, machine: &MachineId, predicate: impl Fn(&Record) -> bool) -> io::Result<()> {
        let matching = self.records_of(machine).filter(|record| predicate(record));
        for token_hash in matching.map(|record| hash(record.token.as_bytes())).collect::<Vec<_>>() {
            // The deletion must be durable before another machine can lock the file. Otherwise a crash could restore
            // this machine's access.
            durable_files::remove_if_exists(&self.records_dir.join(&token_hash))?;
            durable_files::sync(&self.records_dir)?;
            if let Some(attachment) = self.attachments.remove(&token_hash) {
                attachment.export.close();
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

    /// A file outside the state directory keeps its absolute path.
    fn relative_path(&self, file: &Path) -> PathBuf {
        let path = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        path.strip_prefix(&self.state_dir).unwrap_or(&path).to_owned()
    }
}

fn random_token() -> io::Result<String> {
    let mut bytes = [0; TOKEN_LENGTH / 2];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the random number generator failed"))?;
    Ok(HEXLOWER.encode(&bytes))
}

fn hash(token: &[u8]) -> String {
    HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, token).as_ref())
}
