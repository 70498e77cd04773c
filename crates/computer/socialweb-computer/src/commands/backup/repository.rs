//! The commands for a backup repository. They use the running server, or read the repository directly with `--from`.

use super::secret::{self, RecoveredKeys};
use super::{INCOMPLETE_EXIT_CODE, warn_of};
use crate::arguments::backup::{BackupCommand, RepositoryFlags};
use crate::commands::root::Transfers;
use crate::output::{Format, StatusLine, table};
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::{Context, Result};
use backup::Disk;
use backup::repository::{
    BackupInfo, Listing, Repository, RestoreSummary, Timeline, UnreadableBackup, Verification, server_of,
};
use http::Method;
use jiff::Timestamp;
use serde_json::{Value, from_value, json};
use std::collections::BTreeSet;
use std::process::ExitCode;

const NO_SECRET: &str = "--from needs the recovery secret on standard input, or the server's key file with \
                         --encryption-key-file";

/// Opens the repository of `--from` for reading. Returns `None` without that flag. Without a key file, it reads the
/// recovery secret, and also returns the keys that it opens.
pub(super) async fn open(flags: &RepositoryFlags) -> Result<Option<(Repository, Option<RecoveredKeys>)>> {
    let Some(location) = flags.location()? else { return Ok(None) };
    let shutdown = runtime::Shutdown::new();
    let scratch = Disk { state_dir: std::env::temp_dir(), min_free_bytes: 0, shutdown: shutdown.clone() };
    let repository = Repository::open(&location, Vec::new(), scratch)?.read_only();
    let (keys, recovered) = match &flags.encryption_key_file {
        Some(key_file) => (server_base::encryption::read_keys(key_file)?, None),
        None => {
            let secret = secret::read(NO_SECRET)?;
            let key_file = secret.recover_key_file(&repository).await?;
            let recovered = RecoveredKeys { secret, key_file };
            (recovered.keys()?, Some(recovered))
        }
    };
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    Ok(Some((repository.with_keys(keys), recovered)))
}

/// Runs a subcommand of `admin backup`.
pub(super) async fn run(paths: &Paths, output: Format, command: BackupCommand) -> Result<ExitCode> {
    match command {
        BackupCommand::Create { new_repository } => {
            let parameters: &[_] = if new_repository { &[("newRepository", "true")] } else { &[] };
            create(paths, output, parameters).await
        }
        BackupCommand::List { moments, repository } => list(paths, output, &repository, moments).await,
        BackupCommand::Verify(flags) => verify(paths, output, &flags).await,
        BackupCommand::Secret(command) => secret::run(paths, output, command).await.map(|()| ExitCode::SUCCESS),
        BackupCommand::Usage => super::usage::run(paths, output).await,
        BackupCommand::Promote => {
            let response = call(paths, "promoting the server", Method::POST, "backups/promote", &[]).await?;
            let text = || match response["replaced"].as_str() {
                Some(other) => {
                    format!("this server has replaced server {other}, and resumes its backups; stop the other one")
                }
                None => "this server resumes its backups".to_owned(),
            };
            output.print(&response, text).map(|()| ExitCode::SUCCESS)
        }
        BackupCommand::Disable => {
            let response = call(paths, "disabling the backups", Method::POST, "backups/disable", &[]).await?;
            let text =
                || "this server takes no backups until it gets --backup-to; its earlier ones are kept".to_owned();
            output.print(&response, text).map(|()| ExitCode::SUCCESS)
        }
        BackupCommand::Prune => {
            let response = call(paths, "pruning the repository", Method::POST, "backups/prune", &[]).await?;
            let count = response["deleted"].as_array().map_or(0, Vec::len);
            let text = || format!("removed unneeded data and {count} expired backup(s) from the repository");
            output.print(&response, text).map(|()| ExitCode::SUCCESS)
        }
        BackupCommand::Delete { id, force } => {
            let parameters = [("id", id.as_str()), ("force", if force { "true" } else { "false" })];
            call(paths, "deleting the backup", Method::POST, "backups/delete", &parameters).await?;
            let text = || format!("deleted {id}; `admin backup prune` frees its space now");
            output.print(&json!({"id": id}), text).map(|()| ExitCode::SUCCESS)
        }
    }
}

/// Calls the server. The terminal shows `activity` meanwhile.
pub(super) async fn call(
    paths: &Paths,
    activity: &str,
    method: Method,
    operation: &str,
    parameters: &[(&str, &str)],
) -> Result<Value> {
    crate::commands::root::connect(paths).await?;
    let _status = StatusLine::start(activity);
    Transfers::new(paths)?.call(method, operation, parameters).await
}

async fn create(paths: &Paths, output: Format, parameters: &[(&str, &str)]) -> Result<ExitCode> {
    let mut response = call(paths, "taking a backup", Method::POST, "backups", parameters).await?;
    let info: BackupInfo = from_value(response["backup"].take())?;
    let uploaded_bytes = response["uploadedBytes"].as_u64().unwrap_or_default();
    let repository = response["repository"].as_str().unwrap_or_default();
    let mut fields = describe(&info);
    (fields["repository"], fields["uploadedBytes"]) = (repository.into(), uploaded_bytes.into());
    output.print(&fields, || {
        let adjective = if info.omissions.is_empty() { "" } else { "incomplete " };
        format!("took the {adjective}backup {} into {repository}, and uploaded {}", info.id, mebibytes(uploaded_bytes))
    })?;
    warn_of(&info.omissions);
    Ok(if info.omissions.is_empty() { ExitCode::SUCCESS } else { INCOMPLETE_EXIT_CODE.into() })
}

async fn list(paths: &Paths, output: Format, flags: &RepositoryFlags, lists_moments: bool) -> Result<ExitCode> {
    let mut response = match open(flags).await? {
        Some((repository, _)) => {
            let moments = if lists_moments { Some(repository.moments().await?) } else { None };
            json!({
                "repository": repository.to_string(), "listing": repository.list().await?,
                "timelines": repository.timelines().await?, "moments": moments,
                "replacedServers": repository.replaced_servers().await?,
                "restore": repository.survey().await?.summary(),
            })
        }
        None => {
            call(paths, "listing the backups", Method::GET, "backups", &[("moments", &lists_moments.to_string())])
                .await?
        }
    };
    let timelines = take_timelines(&mut response)?;
    let moments: Option<Vec<String>> = from_value(response["moments"].take())?;
    let complete_until: Option<Timestamp> = from_value(response["completeUntil"].take())?;
    let replaced: BTreeSet<String> = from_value::<Option<_>>(response["replacedServers"].take())?.unwrap_or_default();
    let restore: Option<RestoreSummary> = from_value(response["restore"].take())?;
    let Listing { backups, unreadable, .. } = from_value(response["listing"].take())?;
    let (repository, server) = (response["repository"].as_str().unwrap_or_default(), response["server"].as_str());
    let described: Vec<Value> = backups.iter().map(describe).collect();
    let fields = json!({
        "repository": repository, "server": server, "backups": described, "unreadable": unreadable,
        "timelines": timelines, "completeUntil": complete_until, "moments": moments, "replacedServers": replaced,
        "restore": restore,
    });
    let note_of = |writer: &str| {
        if replaced.contains(writer) {
            return Some("of a replaced server");
        }
        server.is_some_and(|server| server != writer).then_some("of another server")
    };
    output.print(&fields, || {
        let mut sections = Vec::new();
        if !backups.is_empty() {
            let is_damaged = |id: &str| restore.as_ref().is_some_and(|restore| restore.damaged.contains_key(id));
            let rows: Vec<_> =
                backups.iter().map(|info| row(info, is_damaged(&info.id), note_of(info.server()))).collect();
            sections.push(table(&["ID", "STARTED", "CLUSTERS", "VOLUMES", "FILES", "KEY", "NOTES"], &rows));
        }
        if !timelines.is_empty() {
            let rows: Vec<_> =
                timelines.iter().map(|timeline| timeline_row(timeline, note_of(&timeline.server))).collect();
            sections.push(table(&["TIMELINE", "FROM", "TO", "MOMENTS", "KEY", "NOTES"], &rows));
        }
        if sections.is_empty() {
            return format!("{repository} has no backup that can be read");
        }
        sections.extend(restore.as_ref().map(describe_restore));
        sections.extend(
            complete_until.map(|time| format!("The continuous backup has all objects and volumes as of {time:.0}.")),
        );
        sections.extend(moments.as_ref().map(|ids| ids.join("\n")));
        sections.join("\n\n")
    })?;
    for info in &backups {
        for omission in &info.omissions {
            eprintln!("warning: {} lacks {}", info.id, printable(&omission.to_string()));
        }
    }
    warn_of_unreadable(&unreadable);
    warn_of_lost_moments(&timelines);
    Ok(ExitCode::SUCCESS)
}

fn describe_restore(restore: &RestoreSummary) -> String {
    let mut text = match &restore.problem {
        Some(problem) => format!("A restore without --backup fails: {}.", printable(problem)),
        None => format!("A restore gives {}.", restore.id.as_deref().unwrap_or_default()),
    };
    for gap in &restore.gaps {
        text = format!("{text}\nNo state between {:.0} and {:.0} can be restored.", gap.from, gap.to);
    }
    text
}

pub(super) fn take_timelines(response: &mut Value) -> Result<Vec<Timeline>> {
    from_value(response["timelines"].take()).context("the running server is too old; upgrade it")
}

fn timeline_row(timeline: &Timeline, server_note: Option<&str>) -> Vec<String> {
    vec![
        timeline.id.clone(),
        format!("{:.3}", timeline.from),
        format!("{:.3}", timeline.to),
        timeline.moments.to_string(),
        timeline.key_id.clone(),
        server_note.unwrap_or_default().to_owned(),
    ]
}

fn row(info: &BackupInfo, is_damaged: bool, server_note: Option<&str>) -> Vec<String> {
    let notes = [
        is_damaged.then_some("damaged"),
        (!info.omissions.is_empty()).then_some("incomplete"),
        info.is_temporary.then_some(if info.replaced_cluster.is_some() { "undoes a restore" } else { "temporary" }),
        server_note,
    ];
    vec![
        info.id.clone(),
        format!("{:.0}", info.created_at),
        info.summary.clusters.to_string(),
        info.summary.volumes.to_string(),
        mebibytes(info.file_bytes),
        info.key_id.clone(),
        Vec::from_iter(notes.into_iter().flatten()).join(", "),
    ]
}

async fn verify(paths: &Paths, output: Format, flags: &RepositoryFlags) -> Result<ExitCode> {
    const ACTIVITY: &str = "verifying the backups";
    let verification: Verification = match open(flags).await? {
        Some((repository, _)) => {
            let _status = StatusLine::start(ACTIVITY);
            repository.verify().await?
        }
        None => from_value(call(paths, ACTIVITY, Method::POST, "backups/verify", &[]).await?["verification"].take())?,
    };
    let Verification { intact, incomplete, damaged, skipped, damaged_packs, pack_bytes, intact_moments, .. } =
        &verification;
    output.print(&verification, || {
        let (intact, size) = (intact.len(), mebibytes(*pack_bytes));
        let mut lines = vec![format!("read {size} of packs: {intact} intact and {} damaged backup(s)", damaged.len())];
        if *intact_moments > 0 {
            lines.push(format!("{intact_moments} moment(s) of continuous backups are intact"));
        }
        lines.extend(damaged_packs.iter().map(|path| format!("the object {path} is damaged")));
        for backup in damaged {
            lines.extend(backup.reason.iter().map(|reason| format!("{} cannot be restored: {reason}", backup.id)));
            lines.extend(
                backup.files.iter().map(|file| format!("{} has a damaged file: {}", backup.id, printable(file))),
            );
        }
        if damaged.iter().any(|backup| !backup.files.is_empty()) {
            lines.push("after a verification by the server, its next backup repairs the data that it still has".into());
        }
        lines.join("\n")
    })?;
    for id in incomplete {
        eprintln!("warning: {id} is incomplete; `admin backup list` shows the files that it lacks");
    }
    warn_of_unreadable(skipped);
    let has_result = !intact.is_empty() || !damaged.is_empty() || *intact_moments > 0;
    anyhow::ensure!(has_result, "the repository has no backup that can be verified");
    Ok(if damaged.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn warn_of_lost_moments(timelines: &[Timeline]) {
    for Timeline { id, to, lost_moments, .. } in timelines.iter().filter(|timeline| timeline.lost_moments > 0) {
        eprintln!(
            "warning: a moment of the timeline {id} is missing, so the {lost_moments} after {to:.0} cannot be restored"
        );
    }
}

pub(super) fn warn_of_unreadable(backups: &[UnreadableBackup]) {
    for UnreadableBackup { id, reason, .. } in backups {
        eprintln!("warning: cannot read {id}: {}", printable(reason));
    }
}

fn describe(info: &BackupInfo) -> Value {
    json!({
        "id": info.id, "createdAt": info.created_at, "server": server_of(&info.id), "keyId": info.key_id,
        "content": info.summary, "fileBytes": info.file_bytes, "omissions": info.omissions,
    })
}

pub(super) fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
