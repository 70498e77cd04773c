//! Reads every moment of the continuous backup, and compares it with the writes that the applications have acknowledged.

use crate::deployment::Deployment;
use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use crate::journal::Journal;
use anyhow::{Context, Result, bail, ensure};
use backup::Disk;
use backup::archive::{Record, RecordSource};
use backup::repository::{BackupReader, Location, Repository, S3Options};
use e2e::gateway::block_on;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

/// The time in which a key was written to a cluster.
#[derive(Clone, Copy)]
pub(crate) struct Write {
    pub(crate) started_at: Timestamp,
    pub(crate) acknowledged_at: Timestamp,
}

/// The writes of one logical cluster.
#[derive(Clone, Default)]
struct History {
    writes: BTreeMap<String, Write>,
    /// A moment after this time may lack any of them.
    ended_at: Option<Timestamp>,
}

/// The writes of all applications, by logical cluster.
#[derive(Default)]
pub(crate) struct Ledger(Mutex<BTreeMap<String, History>>);

impl Ledger {
    pub(crate) fn record(&self, cluster: &str, key: &str, write: Write) {
        self.0.lock().entry(cluster.to_owned()).or_default().writes.insert(key.to_owned(), write);
    }

    /// The number of keys that all clusters have acknowledged, without those of copies.
    pub(crate) fn acknowledged_writes(&self) -> usize {
        let histories = self.0.lock();
        let writes = histories.values().flat_map(|history| history.writes.values());
        writes.filter(|write| write.started_at != Timestamp::MIN).count()
    }

    /// Call this before a cluster is deleted.
    pub(crate) fn end(&self, cluster: &str) {
        self.0.lock().entry(cluster.to_owned()).or_default().ended_at.get_or_insert(Timestamp::now());
    }
}

/// Waits until a replica reports that the repository has all writes so far.
pub(crate) fn wait_for_continuous_backup(deployment: &Deployment, journal: &Journal) -> Result<()> {
    let now = Timestamp::now();
    let mut replicas = deployment.replicas.iter().cycle();
    journal.retry("see the continuous backup catch up", || {
        let operator = replicas.next().context("there is no replica")?.operator()?;
        let listing: Value = with_timeout(REQUEST_TIMEOUT, operator.get_json("/transfers/backups"))?;
        let complete_until: Option<Timestamp> = serde_json::from_value(listing["completeUntil"].clone())?;
        ensure!(complete_until > Some(now), "it is complete until {complete_until:?}");
        Ok(())
    })
}

pub(crate) struct Auditor<'a> {
    repository: Repository,
    ledger: &'a Ledger,
    checked: Mutex<BTreeSet<String>>,
    /// The number of the keys that were found on restored volumes.
    found_keys: AtomicU64,
}

impl<'a> Auditor<'a> {
    pub(crate) fn new(deployment: &'a Deployment) -> Result<Self> {
        let location = Location::parse(&deployment.repository.path.to_string_lossy(), &S3Options::default())?;
        let keys = server_base::encryption::read_keys(&deployment.directory.join("key"))?;
        let scratch =
            Disk { state_dir: deployment.directory.clone(), min_free_bytes: 0, shutdown: runtime::Shutdown::new() };
        let repository = Repository::open(&location, keys, scratch)?.read_only();
        Ok(Self { repository, ledger: &deployment.ledger, checked: Mutex::default(), found_keys: AtomicU64::new(0) })
    }

    /// Returns the numbers of the checked moments, and of the keys in their volumes.
    pub(crate) fn totals(&self) -> (usize, u64) {
        (self.checked.lock().len(), self.found_keys.load(Ordering::Relaxed))
    }

    /// Checks the moments that are listed and have not been checked.
    pub(crate) fn check_new_moments(&self, journal: &Journal) -> Result<()> {
        for id in block_on(self.repository.moments())? {
            if self.checked.lock().contains(&id) {
                continue;
            }
            let result = block_on(self.repository.read(&id, |path| path.ends_with(".img")));
            let result = result.map_err(Into::into).and_then(|reader| self.check(reader));
            if result.is_err() && !block_on(self.repository.moments())?.contains(&id) {
                journal.record("moments", format!("{id} has expired while it was being read"));
                continue;
            }
            result.with_context(|| format!("the moment {id} is wrong"))?;
            self.checked.lock().insert(id);
        }
        Ok(())
    }

    fn check(&self, mut reader: BackupReader) -> Result<()> {
        let info = reader.info().clone();
        let moment = info.moment.context("it is not a moment")?;
        let mut store_keys = BTreeSet::new();
        let mut images: Vec<(String, Vec<u8>)> = Vec::new();
        while let Some(record) = reader.next_record()? {
            match (record, images.last_mut()) {
                (Record::Entry(entry), _) => drop(store_keys.insert(String::from_utf8_lossy(&entry.key).into_owned())),
                (Record::File { path, size }, _) => images.push((path, vec![0; usize::try_from(size)?])),
                (Record::Data { offset, bytes }, Some((_, image))) => {
                    image[usize::try_from(offset)?..][..bytes.len()].copy_from_slice(&bytes);
                }
                _ => {}
            }
        }
        let mut volumes = Vec::new();
        for (path, image) in images {
            let files =
                block_on(simulated_node::files_in_image(image)).with_context(|| format!("cannot read {path}"))?;
            volumes.push((path, files));
        }

        let histories = self.ledger.0.lock().clone();
        for (cluster, history) in histories {
            if history.ended_at.is_some_and(|time| time <= info.created_at) {
                continue;
            }
            let directory = format!("clusters/{cluster}/volumes");
            let delays = moment.delays.iter().filter(|delay| delay.path.starts_with(&directory));
            let volumes_at = delays.map(|delay| delay.since).fold(moment.captured_at, Timestamp::min);
            // A moment during a restore in place declares that it has no volumes. Its objects may still be staged, and
            // a restored server then finishes the restore.
            let omits_volumes = moment.delays.iter().any(|delay| delay.path == format!("{directory}/replaced"));
            let is_being_replaced = store_keys.contains(&format!("replacing/{cluster}"));
            if omits_volumes {
                let has_volumes = volumes.iter().any(|(path, _)| path.starts_with(&directory));
                ensure!(!has_volumes, "it has the replaced volumes of {cluster}");
            }
            for (key, write) in history.writes {
                let store_key = format!("r/core/configmaps/{cluster}/default/{key}");
                let is_in_store = store_keys.contains(&store_key);
                let is_staged = is_being_replaced
                    && store_keys.iter().any(|staged| staged.starts_with("staged/") && staged.ends_with(&store_key));
                let mut own_volumes = volumes.iter().filter(|(path, _)| path.starts_with(&directory));
                let is_on_volume = own_volumes.any(|(_, files)| files.iter().any(|file| file.trim_matches('/') == key));
                if write.started_at > info.created_at && (is_in_store || is_on_volume) {
                    bail!("it has {key} of {cluster}, whose write started at {}", write.started_at);
                }
                ensure!(
                    is_in_store || is_staged || write.acknowledged_at >= moment.captured_at,
                    "it lacks the object {key} of {cluster}"
                );
                ensure!(
                    is_on_volume || omits_volumes || write.acknowledged_at >= volumes_at,
                    "the volumes of {cluster} lack {key}: {moment:?}"
                );
                self.found_keys.fetch_add(is_on_volume.into(), Ordering::Relaxed);
            }
        }
        Ok(())
    }
}
