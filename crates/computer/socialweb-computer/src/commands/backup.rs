//! The `admin backup` and `admin restore` commands.
//!
//! `admin backup FILE` downloads an archive from the running server. `admin restore` needs no server: it builds a state
//! directory in a temporary subdirectory, and moves the content into place after the whole backup has been verified.

mod ended_access;
mod purpose;
mod repository;
pub(crate) mod secret;
mod usage;

use super::root::Transfers;
use crate::arguments::backup::{BackupOptions, RestoreOptions};
use crate::output::{Format, StatusLine};
use crate::paths::{Paths, private_directory};
use anyhow::{Context, Result, bail, ensure};
use backup::Disk;
use backup::archive::{Kind, Reader, RecordSource};
use backup::repository::{BackupInfo, Delay, LATEST, MomentInfo, Repository, RestorePlan};
use backup::server::{Omission, Report, Summary};
use ended_access::Origin;
use secret::RecoveredKeys;
use serde_json::json;
use server_base::encryption;
use std::fs::{self, File};
use std::io::{BufReader, ErrorKind};
use std::path::Path;
use std::process::ExitCode;

const STORE_DIRECTORY: &str = "store";
/// The exit code of `admin backup` if it has written a file that lacks some volumes or logs.
const INCOMPLETE_EXIT_CODE: u8 = 3;
const DRILL_NOTE: &str = "\nthis is a drill copy, which cannot replace the original; it runs no Pods unless \
                          `serve` gets --max-local-nodes";

/// The role of a restored server.
enum Purpose {
    /// It takes the place of the `server` whose backup of `created_at` it has. A backup in a file has that ID in its store.
    Replacement { server: Option<String>, generation: Option<u32>, created_at: jiff::Timestamp },
    /// It runs beside the original.
    Drill,
}

/// The keys with which a restore encrypts the new store.
#[derive(Clone, Copy)]
enum Keys<'a> {
    /// The operator keeps this file, and passes it to the server.
    File(&'a Path),
    /// The restore writes them to the state directory.
    Recovered(&'a RecoveredKeys),
}

/// Runs `admin backup`.
pub(crate) async fn backup(paths: &Paths, output: Format, options: BackupOptions) -> Result<ExitCode> {
    match (options.file, options.command) {
        (Some(file), None) => backup_to_file(paths, output, &file).await,
        (None, Some(command)) => repository::run(paths, output, command).await,
        _ => bail!("pass either a file or a subcommand"),
    }
}

async fn backup_to_file(paths: &Paths, output: Format, path: &Path) -> Result<ExitCode> {
    super::root::wait_for_server(paths).await?;
    let (saved, omissions) = Transfers::new(paths)?.backup(path).await?;
    let (file, key_id) = (path.display(), saved.header.key_id.unwrap_or_default());
    output.print(&json!({"file": path, "bytes": saved.bytes, "keyId": key_id, "omissions": omissions}), || {
        format!(
            "wrote {file} ({} MiB) and verified its checksum\n\
             It is encrypted with the server's key {key_id}, which it does not contain.\n\
             Keep a copy of the key file somewhere else: `admin restore` needs it.",
            saved.bytes.div_ceil(1 << 20)
        )
    })?;
    warn_of(&omissions);
    Ok(if omissions.is_empty() { ExitCode::SUCCESS } else { INCOMPLETE_EXIT_CODE.into() })
}

fn warn_of(omissions: &[Omission]) {
    for omission in omissions {
        eprintln!("warning: the backup lacks {}", crate::remote::printable(&omission.to_string()));
    }
}

/// A backup that is ready to be read.
struct OpenBackup {
    records: Box<dyn RecordSource + Send>,
    created_at: jiff::Timestamp,
    /// The IDs of the backup and of its server, if it is in a repository.
    id: Option<String>,
    server: Option<String>,
    /// The highest generation in that server's lineage.
    generation: Option<u32>,
    /// Present if it is a moment of a continuous backup.
    moment: Option<MomentInfo>,
    /// The files that `--skip-damaged` leaves out.
    skipped_files: Vec<String>,
}

fn open_file(path: &Path, key_file: Option<&Path>) -> Result<OpenBackup> {
    let error_context = || format!("cannot restore {}", path.display());
    let is_repository = path.is_dir() || path.to_string_lossy().contains("://");
    ensure!(!is_repository, "expected a backup file; pass a repository with --from");
    let file = File::open(path).with_context(error_context)?;
    let mut reader = Reader::open(BufReader::new(file)).with_context(error_context)?;
    let header = reader.header().clone();
    header.require(Kind::Server).with_context(error_context)?;
    let Some(key_file) = key_file else {
        return Err(backup::Error::MissingKey(crate::remote::printable(&header.key_id.unwrap_or_default())).into());
    };
    reader.decrypt_with(&encryption::read_keys(key_file)?).with_context(error_context)?;
    Ok(OpenBackup {
        records: Box::new(reader),
        created_at: header.created_at,
        id: None,
        server: None,
        generation: None,
        moment: None,
        skipped_files: Vec::new(),
    })
}

async fn open_in_repository(repository: &Repository, options: &RestoreOptions) -> Result<OpenBackup> {
    let mut default_plan = None;
    let id = match (options.at, options.backup.as_deref()) {
        (Some(time), _) => repository.moment_at(time).await?,
        (None, None) => {
            let plan = default_plan.insert(plan_restore(repository, options).await?);
            if let Some(reason) = &plan.outdated_because {
                let reason = crate::remote::printable(reason);
                let skip_hint =
                    if plan.is_last_damaged { ", or leave out damaged files with --skip-damaged" } else { "" };
                bail!("{reason}. Correct that, or pass `--backup {}` to restore that older state{skip_hint}", plan.id);
            }
            plan.id.clone()
        }
        (None, Some(LATEST)) => {
            let plan = plan_restore(repository, options).await?;
            if let Some(reason) = plan.outdated_because {
                eprintln!("warning: {}", crate::remote::printable(&reason));
            }
            plan.id
        }
        (None, Some(id)) => id.to_owned(),
    };
    let mut skipped_files = Vec::new();
    if options.skip_damaged {
        let reader = repository.read(&id, |_| true).await?;
        skipped_files = runtime::spawn_blocking(move || reader.damaged_files()).await??;
    }
    let skipped = skipped_files.clone();
    let reader = repository.read(&id, move |path| !skipped.iter().any(|file| file == path)).await?;
    let BackupInfo { id, created_at, moment, .. } = reader.info().clone();
    let server = reader.info().server().to_owned();
    let generation = Some(repository.generation(&server).await?);
    if let Some(plan) = &default_plan
        && !options.verify_only
    {
        require_complete(reader.info(), plan)?;
    }
    Ok(OpenBackup {
        records: Box::new(reader),
        created_at,
        id: Some(id),
        server: Some(server),
        generation,
        moment,
        skipped_files,
    })
}

async fn plan_restore(repository: &Repository, options: &RestoreOptions) -> backup::Result<RestorePlan> {
    if options.skip_damaged { repository.plan_partial_restore().await } else { repository.plan_restore().await }
}

/// Leaves the choice between the newest data and all files to the operator.
fn require_complete(newest: &BackupInfo, plan: &RestorePlan) -> Result<()> {
    let Some(first_omission) = newest.omissions.first() else { return Ok(()) };
    let mut alternative = match &plan.complete_backup {
        Some(complete) => format!("Pass `--backup {complete}` for the newest complete one"),
        None => "No backup is complete. Choose one from `admin backup list` with --backup".to_owned(),
    };
    if let Some(moment) = plan.last_moment.as_ref().filter(|moment| **moment != newest.id) {
        alternative = format!("{alternative}, or `--backup {moment}` for the last moment");
    }
    bail!(
        "the newest backup, {}, lacks {} path(s), such as {}. {alternative}, or pass `--backup latest` to restore without \
         these files",
        newest.id,
        newest.omissions.len(),
        crate::remote::printable(&first_omission.path)
    )
}

/// Appends the remedies to the error of a damaged backup in a repository.
fn with_damage_hint(error: anyhow::Error) -> anyhow::Error {
    if !matches!(error.downcast_ref(), Some(backup::Error::DamagedBackup(_))) {
        return error;
    }
    anyhow::anyhow!(
        "{error}. Choose another backup with --backup ID or --at TIME, or leave out damaged files with --skip-damaged"
    )
}

/// Runs `admin restore`.
pub(crate) async fn restore(paths: &Paths, output: Format, options: RestoreOptions) -> Result<ExitCode> {
    let key_file = options.repository.encryption_key_file.as_deref();
    let is_drill = !options.verify_only && purpose::is_drill(&options)?;
    let (repository, recovered) = repository::open(&options.repository).await?.unzip();
    let recovered = recovered.flatten();
    let (backup, error_context) = match (&repository, &options.file) {
        (Some(repository), _) => {
            let error_context = format!("cannot restore from {repository}");
            let opened = open_in_repository(repository, &options).await.map_err(with_damage_hint);
            (opened.context(error_context.clone())?, error_context)
        }
        (None, Some(file)) => (open_file(file, key_file)?, format!("cannot restore {}", file.display())),
        (None, None) => bail!("pass a file, or a repository with --from"),
    };
    let OpenBackup { mut records, created_at, id, server, generation, moment, skipped_files } = backup;
    let keys = match &recovered {
        Some(recovered) => Keys::Recovered(recovered),
        None => Keys::File(key_file.context("pass the key file with --encryption-key-file")?),
    };
    let state_dir = if options.verify_only { None } else { Some(paths.state()?) };
    let origin = match (&repository, &server, &id) {
        (Some(repository), Some(server), Some(id)) => Some(Origin { repository, server, id }),
        _ => None,
    };
    let purpose =
        if is_drill { Purpose::Drill } else { Purpose::Replacement { server: server.clone(), generation, created_at } };
    let status = StatusLine::start(if options.verify_only { "verifying the backup" } else { "restoring the backup" });
    let report = match &state_dir {
        None => runtime::spawn_blocking(move || Ok((backup::server::inspect(&mut *records)?, Vec::new()))).await?,
        Some(state_dir) => restore_into(state_dir, keys, records, purpose, origin).await,
    };
    drop(status);
    let (Report { summary, omissions, .. }, warnings) = report.map_err(with_damage_hint).context(error_context)?;
    for warning in warnings {
        eprintln!("warning: {}", crate::remote::printable(&warning));
    }
    warn_of(&omissions);
    for Delay { path, since, reason, .. } in moment.iter().flat_map(|moment| &moment.delays) {
        let reason = reason.as_deref().unwrap_or("its later changes were still being uploaded");
        eprintln!("warning: {}", crate::remote::printable(&format!("{path} is as of {since:.0}: {reason}")));
    }
    for file in &skipped_files {
        eprintln!("warning: left out the damaged file {}", crate::remote::printable(file));
    }
    let is_incomplete = !omissions.is_empty() || !skipped_files.is_empty();
    let mut fields = json!({"createdAt": created_at, "content": summary, "omissions": omissions, "state": state_dir});
    if let Some(id) = &id {
        (fields["id"], fields["skippedFiles"]) = (id.as_str().into(), skipped_files.into());
    }
    if let Some(moment) = &moment {
        fields["capturedAt"] = json!(moment.captured_at);
        fields["delays"] = json!(moment.delays);
    }
    output.print(&fields, || {
        let noun = if moment.is_some() { "moment" } else { "backup" };
        let adjective = if is_incomplete { "incomplete " } else { "" };
        let Summary { clusters, volumes, entries } = summary;
        let id = id.map(|id| format!("{id} ")).unwrap_or_default();
        let content = format!(
            "the {adjective}{noun} {id}of {created_at:.0}, with {clusters} cluster(s), {volumes} volume(s) and \
             {entries} store entries"
        );
        let drill_note = if is_drill { DRILL_NOTE } else { "" };
        let backup_to = if is_drill { None } else { options.repository.from.as_deref() };
        match &state_dir {
            None => format!("verified {content}"),
            Some(state_dir) => {
                format!("restored {content}{drill_note}\nnext: {}", next_command(state_dir, key_file, backup_to))
            }
        }
    })?;
    // For a backup that they name, scripts rely on the exit code 0 after other omissions, such as that of a busy volume.
    let is_named = options.file.is_some() || options.backup.is_some() || options.at.is_some();
    if options.verify_only && omissions.iter().any(|omission| !is_named || omission.is_missing_on_host()) {
        return Ok(INCOMPLETE_EXIT_CODE.into());
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the command that starts a restored server, which continues the backups in `backup_to`.
fn next_command(state_dir: &Path, key_file: Option<&Path>, backup_to: Option<&str>) -> String {
    let mut flags = key_file.map(|file| format!(" --encryption-key-file {}", file.display())).unwrap_or_default();
    if let Some(repository) = backup_to {
        flags.push_str(&format!(" --backup-to {repository}"));
    }
    let service = host::ServiceLayout::new("/", host::ServerKind::Gateway);
    if state_dir == service.default_state_dir() {
        return format!("socialweb-computer service install gateway{flags}, with the original's other flags");
    }
    format!("socialweb-computer serve --state {}{flags}", state_dir.display())
}

/// Restores into an empty or missing directory. After a failure, the directory is as it was. Also returns warnings.
async fn restore_into(
    state_dir: &Path,
    keys: Keys<'_>,
    records: Box<dyn RecordSource + Send>,
    purpose: Purpose,
    origin: Option<Origin<'_>>,
) -> Result<(Report, Vec<String>)> {
    let existed = match fs::read_dir(state_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        entries => {
            let entries = entries.with_context(|| format!("cannot read {}", state_dir.display()))?;
            // A newly formatted file system has `lost+found`.
            if let Some(entry) = entries.flatten().find(|entry| entry.file_name() != "lost+found") {
                bail!(
                    "the state directory is not empty: it has {}; pass an empty or new directory with --state",
                    entry.path().display()
                );
            }
            true
        }
    };
    // The parents are not private, so that the directory can be given to the account of a service.
    if let Some(parent) = state_dir.parent() {
        fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
    }
    private_directory(state_dir)?;
    // This directory excludes a server, and a second `admin restore`.
    let partial = state_dir.join(server_base::stores::PARTIAL_RESTORE_DIRECTORY);
    fs::create_dir(&partial).with_context(|| format!("cannot create {}", partial.display()))?;
    let result = match extract(&partial, keys, records, purpose, origin).await {
        Ok(report) => move_into_place(&partial, state_dir).map(|()| report),
        Err(error) => Err(error),
    };
    if result.is_err() {
        // Best-effort cleanup; the original error is returned.
        let _ = fs::remove_dir_all(&partial);
        let _ = (!existed).then(|| fs::remove_dir(state_dir));
    }
    result
}

async fn extract(
    directory: &Path,
    keys: Keys<'_>,
    mut records: Box<dyn RecordSource + Send>,
    purpose: Purpose,
    origin: Option<Origin<'_>>,
) -> Result<(Report, Vec<String>)> {
    let shutdown = runtime::Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let key_file = match keys {
        Keys::File(file) => file.to_owned(),
        Keys::Recovered(recovered) => {
            let file = encryption::settings(directory, None).key_file;
            let written = durable_files::AtomicFile::new(&file).mode(0o600).write(recovered.key_file.expose());
            written.with_context(|| format!("cannot write {}", file.display()))?;
            file
        }
    };
    let store = encryption::open_store(directory, Some(&key_file), store::embedded::Options::default()).await?;
    let disk = Disk { state_dir: directory.to_owned(), min_free_bytes: 0, shutdown };
    let skipped_prefixes = match purpose {
        Purpose::Replacement { .. } => Vec::new(),
        Purpose::Drill => {
            transfers::backups::mark_as_drill(&*store).await?;
            backup::server::drill_skipped_prefixes()
        }
    };
    // All handles of the store are dropped here, so it is closed before its directory is moved.
    let target = store.clone();
    let restore = move || backup::server::restore(&mut *records, &*target, &disk, &skipped_prefixes);
    let report = runtime::spawn_blocking(restore).await??;
    if let Purpose::Replacement { server, generation, created_at } = purpose {
        transfers::backups::record_predecessor(&*store, server, generation, created_at).await?;
        if let Keys::Recovered(recovered) = keys {
            transfers::backups::record_recovery_secret(&*store, &recovered.secret).await?;
        }
    }
    let warnings = ended_access::repeat_removals(&store, origin).await?;
    Ok((report, warnings))
}

/// Moves the store last, so that an interrupted move does not leave a server without its volumes.
fn move_into_place(partial: &Path, state_dir: &Path) -> Result<()> {
    let mut names = fs::read_dir(partial)?.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
    names.sort_by_key(|name| name == STORE_DIRECTORY);
    for name in names {
        let target = state_dir.join(&name);
        ensure!(!target.exists(), "another process has created {}", target.display());
        durable_files::rename(&partial.join(&name), &target)?;
    }
    fs::remove_dir(partial)?;
    Ok(durable_files::sync(state_dir)?)
}
