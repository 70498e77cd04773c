//! The findings of `doctor` about the backups.

use super::status::{Operation, Status};
use super::succession::{REPLACED_FIX, describe_replacement};
use super::{ABSENCE_FIX, Report, Target, describe_absence};
use backup::repository::{Delay, Repository};
use jiff::{SignedDuration, Timestamp};
use server_base::findings::{Finding, Severity};
use std::time::Duration;

pub(super) const CHECK: &str = "backups";
/// This is below the time limit of a check, so that an unreachable repository does not hide the other findings.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(10);
/// The lags of the continuous backup that are a warning and an error. Images and logs are checked every 20 s.
const WARNING_LAG: SignedDuration = SignedDuration::from_secs(60);
const ERROR_LAG: SignedDuration = SignedDuration::from_mins(10);
const MAX_LISTED_DELAYS: usize = 5;

pub(super) async fn of_target(target: &Target, status: anyhow::Result<Status>) -> Vec<Finding> {
    if target.is_drill {
        let fix = "do not use it in production; restore without --drill to replace the original";
        return vec![Finding::warning(CHECK, "this server is a drill copy, and takes no backups", fix)];
    }
    let mut findings = match status {
        Ok(status) => {
            let mut findings = of_status(&status, target.config.interval, Timestamp::now());
            if let Some(last) = &status.last_backup
                && let Some(problem) = check_presence(&target.repository, &last.id).await
            {
                // The age of a backup is no good news if the backup cannot be found.
                findings.retain(|finding| finding.severity != Severity::Ok);
                findings.push(problem);
            }
            findings
        }
        Err(error) => vec![Finding::error(CHECK, format!("{error:#}"), "check the store")],
    };
    if target.shares_file_system() {
        let message = format!("{} is on the same file system as the state directory", target.repository);
        findings.push(Finding::warning(
            CHECK,
            message,
            "pass a bucket, or a directory on another disk, to --backup-to",
        ));
    }
    let key_file = target.key_file.display();
    let reminder = format!("no backup can be restored without the key file {key_file}; keep a copy off this host");
    findings.push(Finding::ok(CHECK, reminder));
    findings
}

pub(super) fn of_replacement(successor: &str) -> Finding {
    Finding::error(CHECK, describe_replacement(successor), REPLACED_FIX)
}

/// `report` is that of the leader, if one has responded.
pub(super) fn of_continuous(report: Option<&Report>) -> Vec<Finding> {
    let Some(report) = report else {
        let fix = "wait for a leader, and pass --backup-continuous to every replica";
        return vec![Finding::error(CHECK, "no server process is running the continuous backup", fix)];
    };
    let complete_until = report.complete_until();
    let lag = report.time.duration_since(complete_until.unwrap_or(report.started_at));
    let lag = SignedDuration::from_secs(lag.as_secs().max(0));
    let mut message = match complete_until {
        Some(_) => format!("the continuous backup is {lag:#} behind"),
        None => format!("the continuous backup has no current moment, {lag:#} after its start"),
    };
    let oldest_delay = report.delays.iter().find(|delay| Some(delay.since) == complete_until);
    match (&report.error, oldest_delay) {
        (Some(error), _) => message = format!("{message}: {error}"),
        (None, Some(delay)) if lag >= WARNING_LAG => message = format!("{message}, in {}", delay.path),
        _ => {}
    }
    let fix = match (&report.error, complete_until) {
        (Some(_), _) => "correct the cause; the backup then catches up on its own",
        (None, Some(_)) => "check the repository and the bandwidth to it",
        (None, None) => "wait; its first checkpoint reads all volumes",
    };
    // Without a moment since the start, the true lag may be any. A restart must not turn its error into a warning.
    let mut findings = vec![if lag >= ERROR_LAG || (complete_until.is_none() && report.error.is_some()) {
        Finding::error(CHECK, message, fix)
    } else if complete_until.is_none() {
        Finding::unknown(CHECK, message, fix)
    } else if lag >= WARNING_LAG || report.error.is_some() {
        Finding::warning(CHECK, message, fix)
    } else {
        Finding::ok(CHECK, message)
    }];
    let is_lasting = |delay: &&Delay| report.time.duration_since(delay.since) >= WARNING_LAG;
    let failures = report.delays.iter().filter(is_lasting).filter_map(|delay| Some((delay, delay.reason.as_ref()?)));
    for (Delay { path, since, .. }, reason) in failures.take(MAX_LISTED_DELAYS) {
        let message = format!("the continuous backup has {path} as of {since:.0}: {reason}");
        findings.push(Finding::warning(CHECK, message, "correct the cause; the backup then catches up on its own"));
    }
    if let Some(error) = &report.maintenance_error {
        let message = format!("the continuous backup cannot add a checkpoint or prune: {error}");
        findings.push(Finding::warning(CHECK, message, "correct the cause; until then, the repository grows"));
    }
    findings
}

/// Returns a finding unless the repository has the last backup.
async fn check_presence(repository: &Repository, last_backup: &str) -> Option<Finding> {
    let check = async {
        if repository.contains(last_backup).await? {
            return Ok::<_, backup::Error>(None);
        }
        if !repository.exists().await? {
            return Ok(Some(Finding::error(CHECK, describe_absence(repository, last_backup), ABSENCE_FIX)));
        }
        let message = format!("the last backup, {last_backup}, is no longer in {repository}");
        let fix = "check that the right disk is mounted, and run `socialweb-computer admin backup create`";
        Ok(Some(Finding::error(CHECK, message, fix)))
    };
    let fix = "run `socialweb-computer admin backup list`, and correct its error";
    match tokio::time::timeout(REPOSITORY_TIMEOUT, check).await {
        Ok(Ok(finding)) => finding,
        Ok(Err(error)) => Some(Finding::error(CHECK, format!("cannot look for the last backup: {error}"), fix)),
        Err(_) => {
            let message = format!("{repository} did not respond in {} s", REPOSITORY_TIMEOUT.as_secs());
            Some(Finding::unknown(CHECK, message, fix))
        }
    }
}

fn of_status(status: &Status, interval: Duration, now: Timestamp) -> Vec<Finding> {
    let mut findings = vec![age(status, interval, now)];
    for (operation, error) in &status.errors {
        let (subject, command) = match operation {
            Operation::Backup => ("backup", "create"),
            Operation::Prune => ("pruning", "create"),
            Operation::Verify => ("verification", "verify"),
        };
        let fix = format!("correct the cause, and run `socialweb-computer admin backup {command}`");
        findings.push(Finding::warning(CHECK, format!("the last {subject} failed: {error}"), fix));
    }
    if let Some(last) = status.last_backup.as_ref().filter(|last| last.omitted_files > 0) {
        let message = format!("the last backup lacks {} file(s)", last.omitted_files);
        let fix = "correct the causes that `socialweb-computer admin backup list` shows, and run `admin backup create`";
        findings.push(Finding::error(CHECK, message, fix));
    }
    if status.lacks_backup_with_active_key() {
        let fix = "run `socialweb-computer admin backup create` before you retire the old key";
        findings.push(Finding::warning(CHECK, "the key was rotated after the last backup", fix));
    }
    if !status.damaged.is_empty() {
        let is_last = status.last_backup.as_ref().is_some_and(|last| status.damaged.contains(&last.id));
        let finding = if is_last { Finding::error } else { Finding::warning };
        let ids = Vec::from_iter(status.damaged.iter().map(String::as_str)).join(", ");
        let fix = "run `socialweb-computer admin backup create` and then `admin backup verify`; remove a backup that \
                   stays damaged with `admin backup delete ID`. A damaged moment expires with the window";
        findings.push(finding(CHECK, format!("these backups are damaged: {ids}"), fix));
    }
    for id in &status.blocking {
        let message = format!("no space is freed in the repository, because the list of chunks of {id} is damaged");
        findings.push(Finding::warning(CHECK, message, format!("run `socialweb-computer admin backup delete {id}`")));
    }
    findings
}

fn age(status: &Status, interval: Duration, now: Timestamp) -> Finding {
    let fix = "run `socialweb-computer admin backup create`, which prints the cause if it fails";
    let Some(last) = &status.last_backup else {
        let finding = if status.errors.contains_key(&Operation::Backup) { Finding::error } else { Finding::warning };
        return finding(CHECK, "this server has no backup in the repository yet", fix);
    };
    let age = now.duration_since(last.started_at);
    let message = format!("the last backup, {}, is {:#} old", last.id, SignedDuration::from_secs(age.as_secs().max(0)));
    if interval.is_zero() {
        Finding::warning(CHECK, format!("{message}, and none is scheduled"), "pass a --backup-interval other than 0")
    } else if age.unsigned_abs() > 2 * interval {
        Finding::error(CHECK, format!("{message}, which is more than twice the interval"), fix)
    } else {
        Finding::ok(CHECK, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::status::LastBackup;
    use server_base::findings::Severity::{Error, Ok, Warning};

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn the_continuous_backup_is_fine_only_with_a_recent_round_and_no_error() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let severity = |report: &Report, seconds| {
            of_continuous(Some(&Report { time: start + Duration::from_secs(seconds), ..report.clone() }))[0].severity
        };
        assert_eq!(of_continuous(None)[0].severity, Error);
        let mut report = Report::new(start);
        assert_eq!([1, 600].map(|seconds| severity(&report, seconds)), [Warning, Error]);
        assert!(of_continuous(Some(&report))[0].unknown);
        assert_eq!(severity(&Report { error: Some("read-only".to_owned()), ..report.clone() }, 1), Error);
        report.captured_at = Some(start);
        assert_eq!([5, 60, 600].map(|seconds| severity(&report, seconds)), [Ok, Warning, Error]);
        report.error = Some("access denied".to_owned());
        assert_eq!(severity(&report, 5), Warning);
    }

    #[test]
    fn a_missing_old_incomplete_or_damaged_last_backup_is_an_error() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let severities = |status: &Status, hours: u32| {
            Vec::from_iter(of_status(status, 24 * HOUR, start + hours * HOUR).iter().map(|finding| finding.severity))
        };
        let mut status = Status::default();
        assert_eq!(severities(&status, 0), [Warning]);
        status.errors.insert(Operation::Backup, "access denied".to_owned());
        assert_eq!(severities(&status, 0), [Error, Warning]);

        status.last_backup =
            Some(LastBackup { id: "b".into(), started_at: start, omitted_files: 0, key_id: String::new() });
        assert_eq!(severities(&status, 47), [Ok, Warning]);
        assert_eq!(severities(&status, 49), [Error, Warning]);
        assert_eq!(of_status(&status, HOUR, start + HOUR)[0].message, "the last backup, b, is 1h old");
        assert_eq!(of_status(&status, HOUR, start)[1].message, "the last backup failed: access denied");

        status.errors.clear();
        assert_eq!(severities(&status, 1), [Ok]);
        status.active_key_id.push_str("new");
        assert_eq!(severities(&status, 1), [Ok, Warning]);

        status.active_key_id.clear();
        status.damaged.insert("a".to_owned());
        assert_eq!(severities(&status, 1), [Ok, Warning]);
        status.damaged.insert("b".to_owned());
        assert_eq!(severities(&status, 1), [Ok, Error]);

        status.damaged.clear();
        status.last_backup.as_mut().unwrap().omitted_files = 1;
        assert_eq!(severities(&status, 1), [Ok, Error]);
    }
}
