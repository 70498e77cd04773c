//! The `admin backup` and `admin restore` commands.
//!
//! `admin backup` downloads an archive from the running server. `admin restore` needs no server: it builds a state
//! directory in a temporary subdirectory, and moves the content into place after the whole archive has been verified.

use super::transfer::TransferClient;
use crate::arguments::backup::{BackupOptions, RestoreOptions};
use crate::output::Format;
use crate::paths::{Paths, private_directory};
use anyhow::{Context, Result, bail, ensure};
use backup::Disk;
use backup::archive::{Kind, Reader};
use backup::server::{Omission, Report, Summary};
use serde_json::json;
use server::encryption;
use std::fs::{self, File};
use std::io::{BufReader, ErrorKind};
use std::path::Path;
use std::process::ExitCode;

/// The subdirectory that holds a restore in progress. Creating it also excludes a second `admin restore`.
const PARTIAL_DIRECTORY: &str = "restore.partial";
const STORE_DIRECTORY: &str = "store";
/// The exit code of `admin backup` if it has written a file that lacks some volumes or logs.
const INCOMPLETE_EXIT_CODE: u8 = 3;
const DRILL_NOTE: &str = "\nthis is a drill copy, which cannot replace the original; it runs the tenants' Pods and calls \
                          their webhooks";
/// The store keys that `--drill` skips. With them, a copy could act as the original toward other servers.
const OUTWARD_IDENTITY: [&str; 7] = [
    "vault/links/",
    "vault/gateway/oauth/",
    "vault/gateway/client-key",
    "vault/ssh-gateway/host-key",
    "vault/market/",
    "vault/requester/",
    "r/market.socialweb.computer/",
];

/// Runs `admin backup`.
pub(crate) async fn backup(paths: &Paths, output: Format, options: BackupOptions) -> Result<ExitCode> {
    super::cluster::connect(paths).await?;
    let (saved, omissions) = TransferClient::local(paths)?.backup(&options.file).await?;
    let (file, key_id) = (options.file.display(), saved.header.key_id.unwrap_or_default());
    output.print(
        &json!({"file": options.file, "bytes": saved.bytes, "keyId": key_id, "omissions": omissions}),
        || {
            format!(
                "wrote {file} ({} MiB) and verified its checksum\n\
             It is encrypted with the server's key {key_id}, which it does not contain.\n\
             Keep a copy of the key file somewhere else: `admin restore` needs it.",
                saved.bytes.div_ceil(1 << 20)
            )
        },
    )?;
    warn_of(&omissions);
    Ok(if omissions.is_empty() { ExitCode::SUCCESS } else { INCOMPLETE_EXIT_CODE.into() })
}

fn warn_of(omissions: &[Omission]) {
    for omission in omissions {
        eprintln!("warning: the backup lacks {}", crate::remote::printable(&omission.to_string()));
    }
}

/// Runs `admin restore`.
pub(crate) async fn restore(paths: &Paths, output: Format, options: RestoreOptions) -> Result<ExitCode> {
    let error_context = || format!("cannot restore {}", options.file.display());
    let file = File::open(&options.file).with_context(error_context)?;
    let mut reader = Reader::open(BufReader::new(file)).with_context(error_context)?;
    let header = reader.header().clone();
    header.require(Kind::Server).with_context(error_context)?;
    let Some(key_file) = &options.encryption_key_file else {
        return Err(backup::Error::MissingKey(crate::remote::printable(&header.key_id.unwrap_or_default())).into());
    };
    reader.decrypt_with(&encryption::read_keys(key_file)?).with_context(error_context)?;
    let state_dir = if options.verify_only { None } else { Some(paths.state()?) };
    let skipped_prefixes: &'static [&str] = if options.drill { &OUTWARD_IDENTITY } else { &[] };
    let report = match &state_dir {
        None => backup::server::inspect(reader).map_err(anyhow::Error::from),
        Some(state_dir) => restore_into(state_dir, key_file, reader, skipped_prefixes).await,
    };
    let Report { summary, omissions, .. } = report.with_context(error_context)?;
    warn_of(&omissions);
    let fields =
        json!({"createdAt": header.created_at, "content": summary, "omissions": omissions, "state": state_dir});
    output.print(&fields, || {
        let Summary { clusters, volumes, entries } = summary;
        let content = format!(
            "the backup of {:.0}, with {clusters} cluster(s), {volumes} volume(s) and {entries} store entries",
            header.created_at
        );
        let drill_note = if options.drill { DRILL_NOTE } else { "" };
        match &state_dir {
            None => format!("verified {content}"),
            Some(state_dir) => format!(
                "restored {content}{drill_note}\nnext: socialweb-computer serve --state {} --encryption-key-file {}",
                state_dir.display(),
                key_file.display()
            ),
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Restores into an empty or missing directory. After a failure, the directory is as it was.
async fn restore_into(
    state_dir: &Path,
    key_file: &Path,
    reader: Reader<BufReader<File>>,
    skipped_prefixes: &'static [&'static str],
) -> Result<Report> {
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
    private_directory(state_dir)?;
    let partial = state_dir.join(PARTIAL_DIRECTORY);
    fs::create_dir(&partial).with_context(|| format!("cannot create {}", partial.display()))?;
    let result = match extract(&partial, key_file, reader, skipped_prefixes).await {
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
    key_file: &Path,
    reader: Reader<BufReader<File>>,
    skipped_prefixes: &'static [&'static str],
) -> Result<Report> {
    let shutdown = runtime::Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let store = encryption::open_store(directory, Some(key_file)).await?;
    let disk = Disk { state_dir: directory.to_owned(), min_free_bytes: 0, shutdown };
    // The closure owns the store, which is therefore closed before its directory is moved.
    Ok(runtime::spawn_blocking(move || backup::server::restore_except(reader, &*store, &disk, skipped_prefixes))
        .await??)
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
