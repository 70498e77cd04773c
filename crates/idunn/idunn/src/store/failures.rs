//! The incidents that the deployment state machine does not know: failures of backups, jobs, responses and external
//! databases. They exist only in the incident log, and a target has at most one open incident per cause.

use super::incidents::Logged;
use super::{Incidents, StoreError};
use cultcache::Record;
use idunn_promotion::Time;
use idunn_runtime::Name;
use serde::{Deserialize, Serialize};

/// The part of a service that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// A scheduled backup.
    Backup,
    /// `backup.command`.
    BackupCommand,
    /// A deployment that may have changed an external database, and could not undo that.
    Database,
    /// The job or worker with this description.
    Task(String),
    /// The responses to requests that read.
    Reads,
    /// The responses to requests that write.
    Writes,
    /// The disk of the state, which is nearly full.
    Disk,
    /// The snapshot with this ID, which was deleted because the disk was nearly full.
    DeletedSnapshot(Name),
}

/// A stored incident. In JSON it has the fields of an [`super::IncidentRecord`], and its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailureRecord {
    pub(crate) target: Name,
    pub(crate) incident: Failure,
    pub(crate) closed_at: Option<u64>,
    #[serde(rename = "told")]
    pub(crate) is_notified: bool,
    pub(crate) text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    #[serde(rename = "condition")]
    pub(crate) cause: Cause,
    pub(crate) opened: Time,
}

impl Record for FailureRecord {
    const TYPE: &'static str = "idunn.failure_incident";
    const SCHEMA: &'static str = "idunn.failure_incident.v1";
}

impl Logged for FailureRecord {
    fn key(&self) -> String {
        let cause = idunn_runtime::Digest::of(format!("{:?}", self.incident.cause)).hex();
        format!("{:020}.{}.{}", self.incident.opened.unix_millis, self.target, &cause[..16])
    }

    fn is_finished(&self) -> bool {
        self.closed_at.is_some() && self.is_notified
    }
}

impl Incidents {
    /// Lists the open incidents of all targets, oldest first.
    pub(crate) fn open_failures(&self) -> Result<Vec<FailureRecord>, StoreError> {
        let mut records = self.records::<FailureRecord>()?;
        records.retain(|record| record.closed_at.is_none());
        Ok(records)
    }

    /// Opens an incident, unless the target has an open one with this cause. Returns whether it did.
    pub(crate) fn open_failure(
        &self,
        target: &Name,
        cause: Cause,
        text: String,
        now: Time,
    ) -> Result<bool, StoreError> {
        let incident = Failure { cause, opened: now };
        let new = FailureRecord { target: target.clone(), incident, closed_at: None, is_notified: false, text };
        self.modify(|existing: &[FailureRecord]| {
            let is_open = open_records(existing, target).any(|record| record.incident.cause == new.incident.cause);
            if is_open { Vec::new() } else { vec![new.clone()] }
        })
    }

    /// Closes the target's open incidents whose cause `is_resolved`. Returns whether there were any.
    pub(crate) fn close_failures(
        &self,
        target: &Name,
        is_resolved: impl Fn(&Cause) -> bool,
        now: Time,
    ) -> Result<bool, StoreError> {
        self.modify(|existing: &[FailureRecord]| {
            let resolved = open_records(existing, target).filter(|record| is_resolved(&record.incident.cause));
            let close = |record: &FailureRecord| FailureRecord {
                closed_at: Some(now.unix_millis),
                is_notified: false,
                ..record.clone()
            };
            resolved.map(close).collect()
        })
    }
}

fn open_records<'a>(records: &'a [FailureRecord], target: &'a Name) -> impl Iterator<Item = &'a FailureRecord> {
    records.iter().filter(move |record| record.target == *target && record.closed_at.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incident_that_closes_during_its_notification_is_notified_again() {
        let directory = test_support::tempdir();
        let incidents = Incidents::new(directory.path(), 10);
        let target: Name = "shop".parse().unwrap();
        let now = crate::daemon::now().unwrap();
        assert!(incidents.open_failure(&target, Cause::Backup, "first".to_owned(), now).unwrap());
        assert!(!incidents.open_failure(&target, Cause::Backup, "second".to_owned(), now).unwrap());
        let opened = incidents.entries().unwrap().remove(0);
        assert!(!incidents.close_failures(&target, |cause| *cause == Cause::Reads, now).unwrap());
        assert!(incidents.close_failures(&target, |cause| *cause == Cause::Backup, now).unwrap());
        incidents.mark_notified(&opened).unwrap();
        let [closed] = &incidents.entries().unwrap()[..] else { panic!("expected one incident") };
        assert_eq!(
            (closed.text().as_str(), closed.closed_at().is_some(), closed.is_notified()),
            ("first", true, false)
        );
        assert_eq!(incidents.list().unwrap(), []);
    }
}
