//! The findings of `doctor` about the backups. A lag is reported as fine only if a restore has every earlier write.

use super::health::{self, Failure, Health, Reader};
use super::status::{Operation, Status};
use super::succession::{REPLACED_FIX, describe_replacement};
use super::{ABSENCE_FIX, BackupConfig, Backups, describe_absence};
use backup::Disk;
use backup::repository::{Delay, Repository, RestorePlan, Survey, exact_time_of, server_of};
use jiff::{SignedDuration, Timestamp};
use server_base::encryption;
use server_base::findings::{Finding, Severity, periodic};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

pub(super) const CHECK: &str = "backups";
/// The lags of the continuous backup that are a warning and an error. Images and logs are checked every 20 s.
const WARNING_LAG: SignedDuration = SignedDuration::from_secs(60);
const ERROR_LAG: SignedDuration = SignedDuration::from_mins(10);
/// The clocks of replicas may differ by this much.
const MAX_CLOCK_ERROR: SignedDuration = SignedDuration::from_secs(10);
const MAX_LISTED_DELAYS: usize = 5;
/// The free share of the repository's file system below which the check warns. Pruning also needs space.
const MIN_FREE_PERCENT: u64 = 20;
const CREATE_FIX: &str = "run `socialweb-computer admin backup create`, which prints the cause if it fails";
const LIST_FIX: &str = "run `socialweb-computer admin backup list`, and correct its error";
const OMISSIONS_FIX: &str =
    "correct the causes that `socialweb-computer admin backup list` shows, and run `admin backup create`";
const KEY_FILE_FIX: &str = "make the key file readable";

/// The configuration on which the findings depend.
struct Settings {
    repository: String,
    interval: Duration,
    is_continuous: bool,
}

pub(super) async fn of_running_server(backups: &Backups) -> Vec<Finding> {
    let target = &backups.target;
    if target.is_drill {
        let fix = "do not use it in production; restore without --drill to replace the original";
        return vec![Finding::warning(CHECK, "this server is a drill copy, and takes no backups", fix)];
    }
    let reader = if periodic::is_running() { Reader::Notifications } else { Reader::Operator };
    let refresh_lineage = async {
        // The leader also does so on a schedule.
        if reader == Reader::Operator { backups.succession.refresh_in_time().await } else { Ok(()) }
    };
    let (health, refreshed) = tokio::join!(backups.health(reader), refresh_lineage);
    let lineage_error = match backups.succession.successor().await {
        Ok(Some(successor)) => return vec![Finding::error(CHECK, describe_replacement(&successor), REPLACED_FIX)],
        Ok(None) => refreshed.err(),
        Err(error) => Some(error),
    };
    let settings = Settings {
        repository: target.repository.to_string(),
        interval: target.config.interval,
        is_continuous: backups.continuous.is_some(),
    };
    let mut findings = match health {
        Ok(health) => of_health(&health, &settings, Timestamp::now()),
        Err(error) => vec![Finding::error(CHECK, format!("{error:#}"), "check the store")],
    };
    if let Some(error) = lineage_error {
        add_lineage_error(&mut findings, &error);
    }
    findings.extend(of_location(&target.config, &target.state_dir).await);
    findings
}

/// Adds nothing if the check already fails or is unknown, because that usually has the same cause.
fn add_lineage_error(findings: &mut Vec<Finding>, error: &anyhow::Error) {
    if findings.iter().any(|finding| finding.unknown || finding.severity == Severity::Error) {
        return;
    }
    let message = format!("it is unknown whether another server has replaced this one: {error:#}");
    findings.push(Finding::unknown(CHECK, message, "correct the cause, and run `doctor` again"));
}

/// Reports what a restore gives, without the server. `key_file` is `None` for the default one.
pub async fn of_stopped_server(config: &BackupConfig, state_dir: &Path, key_file: Option<&Path>) -> Vec<Finding> {
    let mut findings = of_location(config, state_dir).await;
    let key_file = encryption::settings(state_dir, key_file).key_file;
    let keys = match health::read_keys(key_file).await {
        Ok(keys) => keys,
        Err(error) => {
            findings.push(Finding::unknown(CHECK, format!("cannot read the backups: {error:#}"), KEY_FILE_FIX));
            return findings;
        }
    };
    let scratch = Disk { state_dir: std::env::temp_dir(), min_free_bytes: 0, shutdown: runtime::Shutdown::new() };
    let read = async { Repository::open(&config.location, keys, scratch)?.read_only().survey().await };
    let survey = match tokio::time::timeout(health::TIMEOUT, read).await {
        Ok(survey) => survey.map_err(Failure::from),
        Err(_) => Err(Failure::Unknown(health::describe_timeout(health::TIMEOUT))),
    };
    match survey {
        Ok(survey) => findings.extend(of_survey(&survey, Timestamp::now())),
        Err(failure) => findings.push(of_failure(&failure, &config.location.to_string())),
    }
    findings
}

/// Judges a restore that names no server.
fn of_survey(survey: &Survey, now: Timestamp) -> Vec<Finding> {
    if survey.plans.is_empty() && survey.problem.is_none() {
        return vec![Finding::warning(
            CHECK,
            "the repository has no backup",
            "check --backup-to, and start the server",
        )];
    }
    match survey.plan() {
        Ok(plan) => {
            let mut findings = of_plan(plan, now);
            findings.push(describe_restore(plan, now));
            without_ok_after_error(findings)
        }
        Err(error) => vec![Finding::error(CHECK, format!("a restore fails: {error}"), LIST_FIX)],
    }
}

fn of_health(health: &Health, settings: &Settings, now: Timestamp) -> Vec<Finding> {
    let observation = &health.observation;
    let mut findings = match &observation.survey {
        Ok(survey) => of_own_backups(health, survey, settings, now),
        Err(failure) => vec![of_failure(failure, &settings.repository)],
    };
    if let Some(error) = &observation.key_file_error {
        findings.push(Finding::warning(CHECK, format!("cannot read the key file: {error}"), KEY_FILE_FIX));
    }
    findings.extend(of_operations(health));
    if settings.is_continuous {
        findings.extend(of_continuous(health, now));
    }
    if observation.survey.is_err() {
        findings.retain(|finding| finding.severity != Severity::Ok);
    }
    without_ok_after_error(findings)
}

/// A small lag is no good news if the restore fails.
fn without_ok_after_error(mut findings: Vec<Finding>) -> Vec<Finding> {
    if findings.iter().any(|finding| finding.severity == Severity::Error) {
        findings.retain(|finding| finding.severity != Severity::Ok);
    }
    findings
}

fn of_failure(failure: &Failure, repository: &str) -> Finding {
    match failure {
        Failure::Absent(last_backup) => Finding::error(CHECK, describe_absence(repository, last_backup), ABSENCE_FIX),
        Failure::Refused(cause) => Finding::error(CHECK, format!("cannot look for the last backup: {cause}"), LIST_FIX),
        Failure::Unknown(cause) => {
            Finding::unknown(CHECK, format!("it is unknown what a restore from {repository} gives: {cause}"), LIST_FIX)
        }
    }
}

fn of_own_backups(health: &Health, survey: &Survey, settings: &Settings, now: Timestamp) -> Vec<Finding> {
    let Health { status, observation, .. } = health;
    if let Some(id) = observation.lost_backup() {
        let message = format!("the last backup, {id}, is no longer in {}", settings.repository);
        let fix = "check that the right disk is mounted, and run `socialweb-computer admin backup create`";
        return vec![Finding::error(CHECK, message, fix)];
    }
    let has_written = observation.written.backup.is_some() || observation.written.moment.is_some();
    let Some(plan) = health.plan().filter(|plan| has_written || plan.server == status.server) else {
        if !has_written {
            return vec![of_missing_backup(status)];
        }
        let cause = survey.problem.as_deref().unwrap_or("the repository has none");
        return vec![Finding::error(CHECK, format!("no backup of this server can be restored: {cause}"), CREATE_FIX)];
    };
    let mut findings = of_plan(plan, now);
    if status.is_dated_after_last_backup(&plan.id) || may_precede_last_moment(plan, status) {
        findings.push(of_wrong_clock(plan));
    }
    findings.extend(of_last_backup(plan, status, settings.interval, now));
    if let Some(id) = &observation.written.backup
        && let Some(damage) = survey.damaged.get(id)
        && !plan.is_last_damaged
    {
        findings.push(Finding::error(CHECK, format!("the last backup, {id}, is damaged: {damage}"), CREATE_FIX));
    }
    let is_last_backup = plan.last_backup.as_ref().is_some_and(|last| last.id == plan.id);
    if !is_last_backup && !health.has_last_moment() {
        findings.push(describe_restore(plan, status.corrected_time(now)));
    }
    if survey.plans.len() > 1 {
        let message = "the repository has the backups of an unrelated server, so a restore needs --backup";
        let fix = "give each server its own prefix, or remove the other's backups with `admin backup delete ID`";
        findings.push(Finding::error(CHECK, message, fix));
    }
    findings
}

/// Whether the restore may prefer a backup to the last moment only because the clock was set back between them.
fn may_precede_last_moment(plan: &RestorePlan, status: &Status) -> bool {
    if plan.is_moment() || status.backward_step.is_zero() {
        return false;
    }
    let moment_time = plan.last_moment.as_deref().and_then(exact_time_of);
    moment_time.is_some_and(|time| status.corrected_time(time) > plan.captured_at)
}

/// Reports the reasons for which a restore fails unless the user names a state.
fn of_plan(plan: &RestorePlan, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(reason) = &plan.outdated_because {
        let message = format!("a restore gives only {}, because {reason}", plan.id);
        let fix = "run `socialweb-computer admin backup create`, which uploads lost data again, or remove the newer \
                   backup or timeline with `admin backup delete ID`";
        findings.push(Finding::error(CHECK, message, fix));
    }
    if let Some(message) = plan.describe_absent_files() {
        findings.push(if plan.omissions.is_empty() {
            Finding::unknown(CHECK, message, "wait for their upload; until then, a restore needs `--backup latest`")
        } else {
            Finding::error(CHECK, message, OMISSIONS_FIX)
        });
    }
    if exact_time_of(&plan.id).is_some_and(|time| time.duration_since(now) > MAX_CLOCK_ERROR) {
        findings.push(of_wrong_clock(plan));
    }
    findings
}

fn of_wrong_clock(plan: &RestorePlan) -> Finding {
    let message = format!("a restore gives {}, whose time is ahead of later backups or of the clock", plan.id);
    let name = if plan.is_moment() { server_of(&plan.id) } else { plan.id.as_str() };
    let fix = format!("correct the clock, take a backup, and run `socialweb-computer admin backup delete {name}`");
    Finding::error(CHECK, message, fix)
}

fn describe_restore(plan: &RestorePlan, now: Timestamp) -> Finding {
    let lag = lag(oldest_time(plan.captured_at, &plan.delays), now);
    Finding::ok(CHECK, format!("a restore gives {}, which may lack the writes of the last {lag:#}", plan.id))
}

/// Returns the time of the oldest part of a state. That includes a file that the host had lost, because it may be back
/// with later writes, and the check `files` then passes.
fn oldest_time(captured_at: Timestamp, delays: &[Delay]) -> Timestamp {
    delays.iter().map(|delay| delay.since).fold(captured_at, Timestamp::min)
}

/// Rounds up, so that no lag is understated.
fn lag(complete_until: Timestamp, now: Timestamp) -> SignedDuration {
    let lag = now.duration_since(complete_until).max(SignedDuration::ZERO);
    SignedDuration::from_secs(lag.as_secs() + i64::from(lag.subsec_nanos() > 0))
}

fn of_missing_backup(status: &Status) -> Finding {
    let finding = if status.errors.contains_key(&Operation::Backup) { Finding::error } else { Finding::unknown };
    finding(CHECK, "this server has no backup in the repository yet", CREATE_FIX)
}

fn of_last_backup(plan: &RestorePlan, status: &Status, interval: Duration, now: Timestamp) -> Vec<Finding> {
    let Some(last) = &plan.last_backup else {
        if plan.is_moment() && !status.errors.contains_key(&Operation::Backup) {
            return vec![Finding::warning(CHECK, "this server has moments, but no backup yet", CREATE_FIX)];
        }
        return vec![of_missing_backup(status)];
    };
    let mut started_at = last.started_at;
    if let Some(recorded) = &status.last_backup
        && status.is_dated_after_last_backup(&last.id)
    {
        started_at = recorded.started_at;
    }
    let age = lag(started_at, status.corrected_time(now));
    let message = format!("the last backup, {}, is {age:#} old", last.id);
    let mut findings = vec![if interval.is_zero() {
        Finding::warning(CHECK, format!("{message}, and none is scheduled"), "pass a --backup-interval other than 0")
    } else if age.unsigned_abs() > 2 * interval {
        Finding::error(CHECK, format!("{message}, which is more than twice the interval"), CREATE_FIX)
    } else {
        Finding::ok(CHECK, message)
    }];
    if last.omitted_files > 0 && last.id != plan.id {
        let message = format!("the last backup lacks {} file(s)", last.omitted_files);
        findings.push(Finding::error(CHECK, message, OMISSIONS_FIX));
    }
    if last.key_id != status.active_key_id {
        let fix = "run `socialweb-computer admin backup create` before you retire the old key";
        findings.push(Finding::warning(CHECK, "the key was rotated after the last backup", fix));
    }
    findings
}

/// Reports the results of the last backup, pruning and verification.
fn of_operations(health: &Health) -> Vec<Finding> {
    let status = &health.status;
    let mut findings = Vec::new();
    for (operation, error) in &status.errors {
        let (subject, command) = match operation {
            Operation::Backup => ("backup", "create"),
            Operation::Prune => ("pruning", "create"),
            Operation::Verify => ("verification", "verify"),
        };
        let fix = format!("correct the cause, and run `socialweb-computer admin backup {command}`");
        findings.push(Finding::warning(CHECK, format!("the last {subject} failed: {error}"), fix));
    }
    if !status.damaged.is_empty() {
        let is_last = status.last_backup.as_ref().is_some_and(|last| status.damaged.contains(&last.id));
        let is_restored = health.plan().is_some_and(|plan| {
            let is_in_timeline = |id: &String| plan.is_moment() && server_of(id) == server_of(&plan.id);
            status.damaged.contains(&plan.id) || status.damaged.iter().any(is_in_timeline)
        });
        let finding = if is_last || is_restored { Finding::error } else { Finding::warning };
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

fn of_continuous(health: &Health, now: Timestamp) -> Vec<Finding> {
    let Some(report) = &health.report else {
        let fix = "wait for a leader, and pass --backup-continuous to every replica";
        return vec![Finding::error(CHECK, "no server process is running the continuous backup", fix)];
    };
    if let Some(moment) = health.observation.lost_moment() {
        let message = format!("a restore does not give the last moment of the continuous backup, {moment}");
        return vec![Finding::error(CHECK, message, "wait for a new timeline, which uploads lost data again")];
    }
    let now = now.max(report.time.checked_add(report.backward_step).unwrap_or(Timestamp::MAX));
    let complete_until = report.captured_at.map(|time| oldest_time(time, &report.delays));
    let lag = lag(complete_until.unwrap_or(report.started_at), now);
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
    let is_lasting = |delay: &&Delay| now.duration_since(delay.since) >= WARNING_LAG;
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

/// Checks the file system of a repository in a directory. The survey reports a directory that cannot be read.
async fn of_location(config: &BackupConfig, state_dir: &Path) -> Vec<Finding> {
    let Some(directory) = config.location.directory().map(Path::to_owned) else { return Vec::new() };
    let state_dir = state_dir.to_owned();
    let check = move || {
        let mut findings = Vec::new();
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        if device(&directory).is_some_and(|own| Some(own) == device(&state_dir)) {
            let message = format!("{} is on the same file system as the state directory", directory.display());
            let fix = "pass a bucket, or a directory on another disk, to --backup-to";
            findings.push(Finding::warning(CHECK, message, fix));
        }
        if let Ok((free_bytes, total_bytes)) = backup::file_system_space(&directory) {
            findings.extend(of_space(&directory, free_bytes, total_bytes));
        }
        findings
    };
    runtime::spawn_blocking(check).await.unwrap_or_default()
}

fn of_space(directory: &Path, free_bytes: u64, total_bytes: u64) -> Option<Finding> {
    if free_bytes >= total_bytes / 100 * MIN_FREE_PERCENT {
        return None;
    }
    let message = format!(
        "only {} of {} MiB are free for the repository {}",
        free_bytes >> 20,
        total_bytes >> 20,
        directory.display()
    );
    let fix = "enlarge the disk, or run `socialweb-computer admin backup delete ID` and `admin backup prune`";
    Some(Finding::warning(CHECK, message, fix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::Report;
    use crate::backups::health::tests::{BACKUP, MOMENT, SERVER, health, time};
    use std::sync::Arc;

    /// Returns the severity of each finding at a second, or `unknown`.
    fn judge(health: &Health, is_continuous: bool, second: i64) -> Vec<String> {
        let settings = Settings { repository: "bucket".to_owned(), interval: Duration::from_secs(3600), is_continuous };
        let describe =
            |finding: &Finding| if finding.unknown { "unknown".to_owned() } else { finding.severity.to_string() };
        of_health(health, &settings, time(second)).iter().map(describe).collect()
    }

    fn set_survey(health: &mut Health, survey: Result<Survey, Failure>) {
        Arc::get_mut(&mut health.observation).unwrap().survey = survey;
    }

    #[test]
    fn the_continuous_backup_is_fine_only_with_a_recent_round_and_no_error() {
        let mut health = health(|_| ());
        assert_eq!(of_continuous(&health, time(1002))[0].message, "the continuous backup is 2s behind");
        assert_eq!(judge(&health, true, 1005), ["ok", "ok"]);
        assert_eq!(judge(&health, true, 1060), ["ok", "warning"]);
        assert_eq!(judge(&health, true, 1600), ["error"]);
        health.report.as_mut().unwrap().error = Some("access denied".to_owned());
        assert_eq!(judge(&health, true, 1005), ["ok", "warning"]);

        // After a restart, the lag counts from the last moment in the repository.
        Arc::get_mut(&mut health.observation).unwrap().written.moment = None;
        health.report = Some(Report::new(time(2000)));
        assert_eq!(judge(&health, true, 2001), ["ok", "ok", "unknown"]);
        let restore = describe_restore(health.plan().unwrap(), time(130)).message;
        assert_eq!(restore, format!("a restore gives {MOMENT}, which may lack the writes of the last 2m"));
        health.report.as_mut().unwrap().error = Some("read-only".to_owned());
        assert_eq!(judge(&health, true, 2001), ["error"]);
        health.report = None;
        assert_eq!(judge(&health, true, 2001), ["error"]);
    }

    #[test]
    fn no_lag_is_fine_unless_the_restore_succeeds_and_has_the_last_moment() {
        let problems: [fn(&mut RestorePlan); 4] = [
            |plan| plan.outdated_because = Some("a pack is lost".to_owned()),
            |plan| plan.omissions.push("clusters/a/volumes/v.img".to_owned()),
            |plan| plan.last_moment = None,
            |plan| plan.id = "20360101-000000-000-0000000a".to_owned(),
        ];
        for problem in problems {
            assert_eq!(judge(&health(problem), true, 1005), ["error"]);
        }
        assert_eq!(judge(&health(|plan| plan.pending.push("new".to_owned())), true, 1005), ["unknown", "ok", "ok"]);
    }

    #[test]
    fn the_backups_of_an_unrelated_server_are_an_error() {
        let mut health = health(|_| ());
        let mut survey = health.observation.survey.as_ref().unwrap().clone();
        survey.plans.insert("0000000c".to_owned(), Some(RestorePlan::default()));
        set_survey(&mut health, Ok(survey));
        assert_eq!(judge(&health, true, 1005), ["error"]);
    }

    #[test]
    fn the_lag_includes_a_volume_that_was_truncated_in_the_last_round() {
        let reason = "the file is truncated on the host; `admin missing-files` lists all of them";
        let delay = serde_json::json!({"path": "clusters/a/volumes/v.img", "since": time(5), "reason": reason});
        let delay: Delay = serde_json::from_value(delay).unwrap();
        assert!(delay.is_missing_on_host());
        let mut health = health(|plan| plan.delays.push(delay.clone()));
        assert!(describe_restore(health.plan().unwrap(), time(12)).message.ends_with("the last 7s"));
        let report = health.report.as_mut().unwrap();
        report.captured_at = Some(time(10));
        report.delays.push(delay);
        assert_eq!(of_continuous(&health, time(12))[0].message, "the continuous backup is 7s behind");
    }

    #[test]
    fn a_moment_without_a_backup_is_only_a_warning() {
        assert_eq!(judge(&health(|plan| plan.last_backup = None), true, 1005), ["warning", "ok"]);
    }

    #[test]
    fn a_lineage_that_was_not_read_is_unknown_unless_the_check_already_fails() {
        let error = anyhow::anyhow!("timeout");
        for (finding, expected) in [(Finding::ok(CHECK, ""), true), (Finding::error(CHECK, "", ""), false)] {
            let mut findings = vec![finding];
            add_lineage_error(&mut findings, &error);
            assert_eq!(findings.iter().any(|finding| finding.unknown), expected);
        }
    }

    #[test]
    fn a_repository_that_was_not_read_is_never_fine() {
        let mut health = health(|_| ());
        set_survey(&mut health, Err(Failure::Unknown("timeout".to_owned())));
        assert_eq!(judge(&health, true, 1005), ["unknown"]);
        set_survey(&mut health, Err(Failure::Refused("access denied".to_owned())));
        assert_eq!(judge(&health, true, 1005), ["error"]);
        set_survey(&mut health, Ok(Survey::default()));
        assert_eq!(judge(&health, false, 1005), ["error"]);
    }

    #[test]
    fn a_missing_old_incomplete_or_damaged_last_backup_is_an_error() {
        assert_eq!(judge(&health(|plan| plan.last_backup.as_mut().unwrap().omitted_files = 1), false, 20), ["error"]);
        let mut health = health(|_| ());
        assert_eq!(judge(&health, false, 7200), ["ok"]);
        assert_eq!(judge(&health, false, 7201), ["error"]);
        health.status.active_key_id.push_str("new");
        assert_eq!(judge(&health, false, 20), ["ok", "warning"]);
        health.status.active_key_id.clear();
        for (damaged, expected) in [("older", &["ok", "warning"][..]), (BACKUP, &["error"]), (MOMENT, &["error"])] {
            health.status.damaged = [damaged.to_owned()].into();
            assert_eq!(judge(&health, false, 20), expected);
        }

        health.status.damaged.clear();
        Arc::get_mut(&mut health.observation).unwrap().written = health::Written::default();
        set_survey(&mut health, Ok(Survey::default()));
        assert_eq!(judge(&health, false, 20), ["unknown"]);
        health.status.errors.insert(Operation::Backup, "access denied".to_owned());
        assert_eq!(judge(&health, false, 20), ["error", "warning"]);
    }

    #[test]
    fn a_backup_that_a_wrong_clock_has_dated_after_a_later_one_is_an_error() {
        let postdated = "20260101-001000-000-0000000a";
        let mut health = health(|plan| plan.id = postdated.to_owned());
        assert_eq!(judge(&health, false, 2000), ["ok"]);
        health.status.record_backup_id("20270101-000000-000-0000000c");
        assert_eq!(judge(&health, false, 2000), ["ok"]);
        health.status.record_backup_id(postdated);
        assert_eq!(judge(&health, false, 2000), ["error"]);
    }

    #[test]
    fn a_clock_that_is_set_back_shortens_no_age_or_lag() {
        let mut health = health(|_| ());
        health.status.backward_step = SignedDuration::from_secs(30);
        let findings = of_last_backup(health.plan().unwrap(), &health.status, Duration::from_secs(3600), time(5));
        assert_eq!(findings[0].message, format!("the last backup, {BACKUP}, is 35s old"));
        assert_eq!(judge(&health, false, 7171), ["error"]);

        let report = health.report.as_mut().unwrap();
        report.time = time(990);
        report.backward_step = SignedDuration::from_secs(30);
        assert_eq!(of_continuous(&health, time(990))[0].message, "the continuous backup is 20s behind");
    }

    #[test]
    fn a_backup_that_may_be_dated_after_a_later_moment_is_an_error() {
        let mut health = health(|plan| {
            plan.id = "20260101-000030-000-0000000a".to_owned();
            plan.captured_at = time(30);
        });
        for (step, expected) in [(0, &["ok", "ok"][..]), (19, &["ok", "ok"]), (21, &["error"])] {
            health.status.backward_step = SignedDuration::from_secs(step);
            assert_eq!(judge(&health, true, 1005), expected);
        }
    }

    #[test]
    fn a_stopped_server_gets_the_result_of_a_restore() {
        let severities =
            |survey: &Survey| Vec::from_iter(of_survey(survey, time(20)).iter().map(|found| found.severity));
        let mut survey = Survey::default();
        assert_eq!(severities(&survey), [Severity::Warning]);
        survey.problem = Some("its key is unknown".to_owned());
        assert_eq!(severities(&survey), [Severity::Error]);
        survey.plans.insert(SERVER.to_owned(), health(|_| ()).plan().cloned());
        assert_eq!(severities(&survey), [Severity::Ok]);
    }

    #[test]
    fn a_filling_repository_is_a_warning() {
        let warns = |free_gib: u64| of_space(Path::new("/backups"), free_gib << 30, 100 << 30).is_some();
        assert_eq!([21, 19, 0].map(warns), [false, true, true]);
    }
}
