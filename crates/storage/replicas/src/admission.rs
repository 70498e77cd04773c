//! Tests a starting replica against the replicas that are running.
//!
//! The table also lists replicas that have crashed, until their leases expire. A failed test therefore counts only if
//! the other replica keeps sending heartbeats.

use crate::{Error, Member, Table, keys};
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{KeyRange, RangeOptions, Revision, Store};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A replica without a heartbeat for this long counts as stopped, even if its lease is longer.
const MAX_SILENCE: Duration = Duration::from_secs(15);
/// The first heartbeat after a failed test may have been in flight when its process ended.
const HEARTBEATS_AFTER_FAILURE: u32 = 2;

/// A condition that a starting replica and each running one must meet.
#[async_trait]
pub trait Requirement: Sync {
    /// Tests the condition. Returns the cause and the fix if it is not met.
    async fn violation(&self, name: &str, member: &Member) -> Option<String>;

    /// For how long a violation must last.
    fn grace_period(&self) -> Duration {
        Duration::ZERO
    }
}

/// A starting replica's view of the others. It writes nothing, so it also works before the replica has joined.
pub struct Admission {
    store: Arc<dyn Store>,
    name: String,
    /// The processes that have stopped their heartbeats. Later tests do not wait for them again.
    silent: BTreeSet<String>,
}

/// A process that has failed a test.
struct Suspect {
    failed_at: Instant,
    /// The last heartbeat that was read after the failure.
    heartbeat: Option<Revision>,
    changed_at: Instant,
    new_heartbeats: u32,
}

impl Suspect {
    fn new() -> Self {
        Self { failed_at: Instant::now(), heartbeat: None, changed_at: Instant::now(), new_heartbeats: 0 }
    }

    fn observe(&mut self, heartbeat: Option<Revision>) {
        if self.heartbeat != heartbeat {
            self.new_heartbeats += u32::from(self.heartbeat.is_some());
            self.heartbeat = heartbeat;
            self.changed_at = Instant::now();
        }
    }
}

impl Admission {
    /// Creates the view of the replica `name`, without I/O.
    pub fn new(store: Arc<dyn Store>, name: impl Into<String>) -> Self {
        Self { store, name: name.into(), silent: BTreeSet::new() }
    }

    /// Reads the table.
    pub async fn table(&self) -> Result<Table, Error> {
        Ok(self.read().await?.0)
    }

    /// Returns when each other replica has met `requirement` once, has left the table or has stopped its heartbeats.
    ///
    /// # Errors
    /// [`Error::Incompatible`] if a running replica violates the requirement, or else if the store fails.
    pub async fn require(&mut self, requirement: &dyn Requirement) -> Result<(), Error> {
        let mut passed = BTreeSet::new();
        let mut suspects: BTreeMap<String, Suspect> = BTreeMap::new();
        loop {
            let read_at = Instant::now();
            let (table, revisions) = self.read().await?;
            let mut is_decided = true;
            for (name, member) in &table.members {
                let process = &member.process;
                if *name == self.name || passed.contains(process) || self.silent.contains(process) {
                    continue;
                }
                if let Some(suspect) = suspects.get_mut(process) {
                    suspect.observe(revisions.get(&keys::heartbeat(name)).copied());
                    let max_silence = Duration::from_millis(member.lease_millis).min(MAX_SILENCE);
                    if read_at.saturating_duration_since(suspect.changed_at) >= max_silence {
                        self.silent.insert(process.clone());
                        continue;
                    }
                }
                let Some(reason) = requirement.violation(name, member).await else {
                    passed.insert(process.clone());
                    continue;
                };
                let suspect = suspects.entry(process.clone()).or_insert_with(Suspect::new);
                let is_running = suspect.new_heartbeats >= HEARTBEATS_AFTER_FAILURE;
                if is_running && suspect.changed_at >= suspect.failed_at + requirement.grace_period() {
                    return Err(Error::Incompatible { replica: name.clone(), reason });
                }
                is_decided = false;
            }
            if is_decided {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the table, and the revision of each heartbeat.
    async fn read(&self) -> Result<(Table, BTreeMap<Bytes, Revision>), Error> {
        let found = self.store.range(&KeyRange::prefix(keys::LEASES_PREFIX), RangeOptions::default()).await?;
        let table_entry = found.entries.iter().find(|entry| entry.key == keys::TABLE);
        let table = table_entry.map(keys::decode).transpose()?.unwrap_or_default();
        Ok((table, found.entries.into_iter().map(|entry| (entry.key, entry.modified)).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Replica};

    /// A requirement that is violated until a time.
    struct MetAt(Instant);

    #[async_trait]
    impl Requirement for MetAt {
        async fn violation(&self, _: &str, _: &Member) -> Option<String> {
            (Instant::now() < self.0).then(|| "too early".to_owned())
        }
    }

    fn met_in(seconds: u64) -> MetAt {
        MetAt(Instant::now() + Duration::from_secs(seconds))
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lasting_violation_of_another_running_replica_counts() {
        let store: Arc<dyn Store> = Arc::new(store::Memory::default());
        let mut options = Options::new("running", "running:1");
        options.lease_duration = Duration::from_secs(300);
        let running = Replica::join(store.clone(), options).await.unwrap();
        Admission::new(store.clone(), "running").require(&met_in(3600)).await.unwrap();

        let mut admission = Admission::new(store, "starting");
        admission.require(&met_in(1)).await.unwrap();
        let error = admission.require(&met_in(3600)).await.unwrap_err();
        assert_eq!(error.to_string(), "cannot run beside the replica running: too early");

        running.abandon();
        let stopped_at = Instant::now();
        for _ in 0..2 {
            admission.require(&met_in(3600)).await.unwrap();
        }
        assert!((MAX_SILENCE..2 * MAX_SILENCE).contains(&stopped_at.elapsed()), "{:?}", stopped_at.elapsed());
    }
}
