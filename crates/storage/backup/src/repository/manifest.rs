//! The IDs and manifests of backups. All methods block.

use super::objects::Object;
use super::timeline::MomentInfo;
use super::{KEY_ID_LENGTH, LATEST, Session, is_hex, random_hex, seal, unseal};
use crate::server::{Omission, Summary};
use crate::{Error, Result};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::io;

pub(super) const MANIFESTS: &str = "backups";
pub(super) const EXPIRED: &str = "expired";
const TIME_FORMAT: &str = "%Y%m%d-%H%M%S";

/// The description of a backup, which is the content of its manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupInfo {
    /// `DATE-TIME-MILLISECONDS-SERVER`, in UTC. IDs sort by time, and none is used twice.
    pub id: String,
    /// When the backup started.
    pub created_at: Timestamp,
    /// The ID of the key that encrypts it.
    pub key_id: String,
    /// The numbers of its entries, clusters and volumes.
    pub summary: Summary,
    /// The size of its files without their holes, before compression.
    pub file_bytes: u64,
    /// The files that could not be copied.
    pub omissions: Vec<Omission>,
    /// Its clusters, so that a listing can offer them without reading the entries.
    pub clusters: Vec<ClusterInfo>,
    /// The space of each directory in `clusters`, which is named after a logical cluster or an account. `None` in the
    /// backups of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<BTreeMap<String, Space>>,
    /// Whether it was taken before or after a restore in place. It then expires after a day, and displaces no other backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
    /// The logical cluster whose restore it undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_cluster: Option<String>,
    /// Present in a moment of a continuous backup, which has no write after `created_at`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<MomentInfo>,
}

/// The space that some files take in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Space {
    /// Their size without holes, before compression.
    pub file_bytes: u64,
    /// The stored size of their chunks that the repository did not have yet.
    pub added_bytes: u64,
}

/// A cluster in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterInfo {
    /// The workspace of its Cluster object: `root`, or an account's ID.
    pub workspace: String,
    /// The name of its Cluster object.
    pub name: String,
    /// Its unique name in the store and in the state directory.
    pub logical_cluster: String,
}

/// A backup whose manifest cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableBackup {
    /// The backup's ID.
    pub id: String,
    /// The cause.
    pub reason: String,
}

/// The backups in a repository, oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    /// The backups whose manifests can be read.
    pub backups: Vec<BackupInfo>,
    /// The backups with a damaged manifest or an unknown key.
    pub unreadable: Vec<UnreadableBackup>,
}

/// Returns a random ID for a server.
pub fn new_server_id() -> String {
    random_hex::<4>()
}

/// Returns the ID of the server that took a backup.
pub fn server_of(backup_id: &str) -> &str {
    backup_id.rsplit('-').next().unwrap_or_default()
}

pub(super) fn new_id(time: Timestamp, server: &str) -> Result<String> {
    let id = format!("{}-{:03}-{server}", time.strftime(TIME_FORMAT), time.subsec_millisecond());
    time_of(&id).ok_or_else(|| Error::Repository(format!("{server:?} is not the ID of a server")))?;
    Ok(id)
}

/// Returns the second in which a backup started, or `None` if `id` is not the ID of a backup.
pub(super) fn time_of(id: &str) -> Option<Timestamp> {
    let (rest, _) = id.rsplit_once('-').filter(|(_, server)| is_hex(server, 8))?;
    let (time, _) = rest.rsplit_once('-').filter(|(_, milliseconds)| is_hex(milliseconds, 3))?;
    jiff::tz::Offset::UTC.to_timestamp(jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok()?).ok()
}

/// Returns the time in the ID of a backup or a moment, or `None` if `id` is not such an ID.
pub fn exact_time_of(id: &str) -> Option<Timestamp> {
    let milliseconds = id.rsplit('-').nth(1)?.parse().ok()?;
    time_of(id)?.checked_add(jiff::SignedDuration::from_millis(milliseconds)).ok()
}

/// The manifests that have been read. An object that is replaced has another key.
pub(super) type ManifestCache = Mutex<HashMap<Object, BackupInfo>>;

/// The properties of a backup that can be read without its key.
pub(super) struct Backup {
    pub(super) id: String,
    pub(super) key_id: String,
    pub(super) time: Timestamp,
    /// The Unix time at which it expired, by the clock of the storage.
    pub(super) expired_at: Option<i64>,
    manifest: Object,
}

impl Backup {
    pub(super) fn manifest_path(&self) -> String {
        format!("{MANIFESTS}/{}", self.manifest.name)
    }
}

impl Session {
    /// Lists all backups, including expired ones, oldest first.
    pub(super) fn backups(&self) -> Result<Vec<Backup>> {
        let objects = &self.objects;
        let (expired, manifests) = (objects.wait(objects.list(EXPIRED))?, objects.wait(objects.list(MANIFESTS))?);
        self.manifests.lock().retain(|manifest, _| manifests.contains(manifest));
        let parse = |manifest: Object| {
            let (id, key_id) = manifest.name.split_once('.').filter(|(_, key_id)| is_hex(key_id, KEY_ID_LENGTH))?;
            let expired_at = expired.iter().find(|marker| marker.name == id).map(|marker| marker.written_at);
            Some(Backup { id: id.to_owned(), key_id: key_id.to_owned(), time: time_of(id)?, expired_at, manifest })
        };
        Ok(manifests.into_iter().filter_map(parse).collect())
    }

    pub(super) fn list(&self) -> Result<Listing> {
        self.listing_of(&self.backups()?)
    }

    /// Lists the readable backups, without those that a server took after its replacement.
    pub(super) fn current_backups(&self) -> Result<Vec<BackupInfo>> {
        let mut backups = self.list()?.backups;
        let lineages = self.lineages()?;
        backups.retain(|info| lineages.is_in_current_ancestry(info.server(), info.created_at));
        Ok(backups)
    }

    pub(super) fn listing_of(&self, backups: &[Backup]) -> Result<Listing> {
        let mut listing = Listing::default();
        for backup in backups.iter().filter(|backup| backup.expired_at.is_none()) {
            match self.read_manifest(backup) {
                Ok(info) if info.moment.is_some() => {}
                Ok(info) => listing.backups.push(info),
                Err(error @ (Error::MissingKey(_) | Error::DamagedBackup(_))) => {
                    listing.unreadable.push(UnreadableBackup { id: backup.id.clone(), reason: error.to_string() });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(listing)
    }

    /// Reads the manifest of a backup or a checkpoint that has not expired.
    pub(super) fn find(&self, id: &str) -> Result<BackupInfo> {
        if id == LATEST
            && let Some(newest) = self.current_backups()?.pop()
        {
            return Ok(newest);
        }
        // If no backup can be read, the error of the newest one has the cause.
        let is_wanted = |backup: &Backup| backup.expired_at.is_none() && (backup.id == id || id == LATEST);
        let backup = self.backups()?.into_iter().rfind(is_wanted);
        self.read_manifest(&backup.ok_or_else(|| Error::NoSuchBackup(id.escape_debug().to_string()))?)
    }

    pub(super) fn read_manifest(&self, backup: &Backup) -> Result<BackupInfo> {
        if let Some(info) = self.manifests.lock().get(&backup.manifest) {
            return Ok(info.clone());
        }
        let (key, path) = (self.key(&backup.key_id)?, backup.manifest_path());
        let json = self.objects.wait(self.objects.get(&path))?.and_then(|sealed| unseal(key, path.as_bytes(), &sealed));
        let info: BackupInfo = json
            .and_then(|json| serde_json::from_slice(&json).ok())
            .ok_or_else(|| Error::DamagedBackup(format!("the object {path} fails authentication")))?;
        self.manifests.lock().insert(backup.manifest.clone(), info.clone());
        Ok(info)
    }

    pub(super) fn write_manifest(&self, info: &BackupInfo) -> Result<()> {
        let path = format!("{MANIFESTS}/{}.{}", info.id, info.key_id);
        let json = serde_json::to_vec(info).map_err(io::Error::other)?;
        let sealed = seal(self.key(&info.key_id)?, path.as_bytes(), &json)?;
        self.objects.wait(self.objects.put(&path, sealed.into()))
    }
}
