//! A log of incidents: problems of a service (target) that need an operator's attention, such as a crash loop.
//!
//! The daemon copies them here from each target's state, and tracks whether a notification was sent. The log also
//! holds the incidents of the module `failures`. `idunn incidents` prints both kinds.

use super::StoreError;
use super::failures::FailureRecord;
use cultcache::{CommitError, File, Record};
use idunn_promotion::{Condition, Incident, TargetState};
use idunn_runtime::Name;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A stored incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentRecord {
    /// The affected target.
    pub target: Name,
    /// The condition and its start time.
    pub incident: Incident,
    /// When it was closed, as Unix time in milliseconds.
    pub closed_at: Option<u64>,
    /// Whether a notification was sent for the current status.
    #[serde(rename = "told")]
    pub is_notified: bool,
}

impl Record for IncidentRecord {
    const TYPE: &'static str = "idunn.incident";
    const SCHEMA: &'static str = "idunn.incident.v1";
}

impl IncidentRecord {
    /// Creates the record of an open incident for which no notification has been sent.
    pub(crate) fn new(target: Name, incident: Incident) -> Self {
        Self { target, incident, closed_at: None, is_notified: false }
    }

    /// Describes the incident for an operator.
    pub fn text(&self) -> String {
        let target = &self.target;
        match &self.incident.condition {
            &Condition::CrashLoop => {
                format!(
                    "{target} is in a crash loop; see `idunn logs {target}`, or return to the previous release with `idunn rollback {target}`"
                )
            }
            Condition::OperatorRequired(operation_id) => {
                format!("{operation_id} is stuck and needs an operator; see `idunn status {target}`")
            }
            Condition::Unresponsive => {
                format!("{target} was unresponsive or unhealthy, and was restarted; see `idunn logs {target}`")
            }
        }
    }
}

/// A record of the incident log.
pub(super) trait Logged: Record {
    /// Returns the storage key, which sorts by start time. Its strings are part of the on-disk format.
    fn key(&self) -> String;

    /// Returns whether the incident is closed and that was notified, so that the record may be evicted.
    fn is_finished(&self) -> bool;
}

impl Logged for IncidentRecord {
    fn key(&self) -> String {
        let condition = match &self.incident.condition {
            &Condition::CrashLoop => "continuity-exhausted",
            Condition::OperatorRequired(operation_id) => operation_id.as_str(),
            Condition::Unresponsive => "unresponsive",
        };
        format!("{:020}.{}.{condition}", self.incident.opened.unix_millis, self.target)
    }

    fn is_finished(&self) -> bool {
        self.closed_at.is_some() && self.is_notified
    }
}

/// An incident of either kind.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum IncidentEntry {
    State(IncidentRecord),
    Failure(FailureRecord),
}

impl IncidentEntry {
    pub(crate) fn target(&self) -> &Name {
        match self {
            Self::State(record) => &record.target,
            Self::Failure(record) => &record.target,
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Self::State(record) => record.text(),
            Self::Failure(record) => record.text.clone(),
        }
    }

    /// Returns a Unix time in milliseconds.
    pub(crate) fn opened_at(&self) -> u64 {
        match self {
            Self::State(record) => record.incident.opened.unix_millis,
            Self::Failure(record) => record.incident.opened.unix_millis,
        }
    }

    pub(crate) fn closed_at(&self) -> Option<u64> {
        match self {
            Self::State(record) => record.closed_at,
            Self::Failure(record) => record.closed_at,
        }
    }

    pub(crate) fn is_notified(&self) -> bool {
        match self {
            Self::State(record) => record.is_notified,
            Self::Failure(record) => record.is_notified,
        }
    }
}

/// The file `incidents.cc`, a key-value file of the `cultcache` library.
#[derive(Debug)]
pub struct Incidents {
    file: File,
    capacity: usize,
}

impl Incidents {
    /// Creates a handle that retains `capacity` closed incidents, without opening the file.
    pub fn new(state_dir: &Path, capacity: usize) -> Self {
        Self { file: File::new(state_dir.join("incidents.cc"), cultcache::Options::default()), capacity }
    }

    /// Lists the incidents, oldest first.
    pub fn list(&self) -> Result<Vec<IncidentRecord>, StoreError> {
        self.records()
    }

    /// Lists the incidents of both kinds, oldest first.
    pub(crate) fn entries(&self) -> Result<Vec<IncidentEntry>, StoreError> {
        let mut entries: Vec<_> = self.records()?.into_iter().map(IncidentEntry::State).collect();
        entries.extend(self.records()?.into_iter().map(IncidentEntry::Failure));
        entries.sort_by_key(IncidentEntry::opened_at);
        Ok(entries)
    }

    pub(super) fn records<R: Logged>(&self) -> Result<Vec<R>, StoreError> {
        Ok(self.file.read()?.list::<R>().records.into_values().collect())
    }

    /// Synchronizes the log with the targets' states: adds new incidents and closes resolved ones.
    pub fn update<'a>(
        &self,
        states: impl Iterator<Item = &'a TargetState> + Clone,
        now_millis: u64,
    ) -> Result<(), StoreError> {
        let existing = self.list()?;
        let is_same_incident = |record: &IncidentRecord, target: &Name, incident: &Incident| {
            record.target == *target && record.incident == *incident
        };
        let mut changed = Vec::new();
        for target_state in states.clone() {
            for incident in &target_state.incidents {
                if !existing.iter().any(|record| is_same_incident(record, &target_state.target, incident)) {
                    let (target, incident) = (target_state.target.clone(), incident.clone());
                    changed.push(IncidentRecord::new(target, incident));
                }
            }
        }
        for record in existing.iter().filter(|record| record.closed_at.is_none()) {
            // Leave the incident open if its target's state is unreadable.
            let Some(target_state) = states.clone().find(|target_state| target_state.target == record.target) else {
                continue;
            };
            if !target_state.incidents.contains(&record.incident) {
                changed.push(IncidentRecord { closed_at: Some(now_millis), is_notified: false, ..record.clone() });
            }
        }
        self.put(&changed)
    }

    /// Records that a notification was sent for the incident's current status.
    pub(crate) fn mark_notified(&self, entry: &IncidentEntry) -> Result<(), StoreError> {
        match entry {
            IncidentEntry::State(record) => self.put(&[IncidentRecord { is_notified: true, ..record.clone() }]),
            // Another thread may have closed the incident meanwhile, which needs a notification of its own.
            IncidentEntry::Failure(notified) => {
                let mark = |existing: &[FailureRecord]| {
                    let unchanged = existing.iter().filter(|record| *record == notified);
                    unchanged.map(|record| FailureRecord { is_notified: true, ..record.clone() }).collect()
                };
                self.modify(mark).map(drop)
            }
        }
    }

    fn put(&self, updates: &[IncidentRecord]) -> Result<(), StoreError> {
        self.modify(|_| updates.to_vec()).map(drop)
    }

    /// Stores the records that `update` derives from the existing ones, by compare-and-swap. Returns whether there were any.
    pub(super) fn modify<R: Logged>(&self, update: impl Fn(&[R]) -> Vec<R>) -> Result<bool, StoreError> {
        loop {
            let snapshot = self.file.read()?;
            let existing: Vec<R> = snapshot.list::<R>().records.into_values().collect();
            let updates = update(&existing);
            if updates.is_empty() {
                return Ok(false);
            }
            let mut change = snapshot.change();
            let evictable = existing.iter().filter(|record| record.is_finished());
            for oldest in evictable.take((existing.len() + updates.len()).saturating_sub(self.capacity)) {
                change.remove::<R>(&oldest.key())?;
            }
            for record in &updates {
                change.put(&record.key(), record)?;
            }
            match self.file.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result.map(|_| true)?),
            }
        }
    }
}
