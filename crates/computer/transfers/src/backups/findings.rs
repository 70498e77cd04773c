//! The findings of `doctor` about the backups.

use super::Target;
use super::status::{Operation, Status};
use jiff::{SignedDuration, Timestamp};
use server_base::findings::Finding;
use std::time::Duration;

pub(super) const CHECK: &str = "backups";

pub(super) fn of_target(target: &Target, status: anyhow::Result<Status>) -> Vec<Finding> {
    if target.is_drill {
        let fix = "do not use it in production; restore without --drill to replace the original";
        return vec![Finding::warning(CHECK, "this server is a drill copy, and takes no backups", fix)];
    }
    let mut findings = match status {
        Ok(status) => of_status(&status, target.config.interval, Timestamp::now()),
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
        let message = format!("the last backup lacks {} volume(s) or log(s)", last.omitted_files);
        findings.push(Finding::warning(CHECK, message, "`socialweb-computer admin backup list` shows the causes"));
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
                   stays damaged with `admin backup delete ID`";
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
    fn a_missing_old_or_damaged_last_backup_is_an_error() {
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
    }
}
