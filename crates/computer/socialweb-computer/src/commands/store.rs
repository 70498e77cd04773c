//! `admin store migrate`: moves the data between the embedded store, etcd and PostgreSQL.
//!
//! Encrypted values are copied as they are, together with the *label* that names their key, so no key is needed.

use crate::arguments::store::StoreCommand;
use crate::output::{Format, StatusLine};
use crate::paths::{Paths, private_directory};
use anyhow::{Context, Result, ensure};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::json;
use server::reserve_first_start;
use server_base::encryption::{retry_while_locked, with_hint, with_shared_hint};
use server_base::stores::{lock_state, require_embedded, require_unused, store_path, write_store_file};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use store::embedded::{self, Offline};
use store::{Embedded, Revision, Store};
use store_drivers::migrate::{self, Summary};
use store_drivers::{Options, redact};
use vault::SharedEncryption;

const EMBEDDED: &str = "embedded";

/// An open store whose values are still encrypted.
struct Source {
    store: Arc<dyn Store>,
    label: Vec<u8>,
}

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format, command: StoreCommand) -> Result<ExitCode> {
    let StoreCommand::Migrate { from, to } = command;
    ensure!(from != to, "the source and the target are the same store");
    let describe = |store: &str| if store == EMBEDDED { "the embedded store".to_owned() } else { redact(store) };
    let state_dir = paths.state()?;
    let path = store_path(&state_dir);
    private_directory(&state_dir)?;
    if from == EMBEDDED || to == EMBEDDED {
        // The server must be able to write to the files that this command creates.
        super::key::check_owner(&state_dir)?;
    }
    ensure!(
        to != EMBEDDED || !path.is_dir(),
        "the target store is not empty: {} exists. Move it away, or pass another --state",
        path.display()
    );
    lock_state(&state_dir).await?;

    let source = if from == EMBEDDED { open_embedded(&state_dir) } else { open_external(&from).await };
    let source = source.with_context(|| format!("cannot read {}", describe(&from)))?;
    let source_revision = source.store.revision();
    let status = StatusLine::start(format!("copying to {}", describe(&to)));
    let result = if to == EMBEDDED {
        copy_to_embedded(&source, &path).await
    } else {
        let first_server = (from == EMBEDDED).then_some(state_dir.as_path());
        copy_to_external(&source, &to, first_server).await
    };
    drop(status);
    let (summary, revision) = result.with_context(|| format!("cannot migrate to {}", describe(&to)))?;

    let mut old_store = None;
    if from == EMBEDDED {
        drop(source);
        old_store = Some(retire_embedded(&path, source_revision, &to)?);
    } else {
        migrate::mark_source(&*source.store, &describe(&to))
            .await
            .context("the copy is complete, but the source could not be marked as migrated; do not use it again")?;
        if to != EMBEDDED && !path.is_dir() {
            write_store_file(&path, &to)?;
        }
    }

    let old_store = old_store.as_deref().map(Path::to_string_lossy);
    let report =
        json!({"entries": summary.entries, "bytes": summary.bytes, "revision": revision.0, "oldStore": old_store});
    output.print(&report, || {
        let flag = if to == EMBEDDED { "without" } else { "with the new URL in" };
        let order = if old_store.is_some() { " Other replicas can join after that." } else { "" };
        let kept = old_store.as_ref().map(|path| format!("\nThe old store is kept in {path}."));
        format!(
            "Copied and verified {} entries ({} bytes) in {}.\n\
             Start the server {flag} --store, and with the same key file.{order}{}",
            summary.entries,
            summary.bytes,
            describe(&to),
            kept.unwrap_or_default()
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

fn open_embedded(state_dir: &Path) -> Result<Source> {
    require_embedded(state_dir)?;
    let path = store_path(state_dir);
    // Check before opening, which creates the store.
    let not_encrypted = || with_hint(vault::EncryptionError::NotEncrypted(path.clone()));
    embedded::read_label(&path)?.ok_or_else(not_encrypted)?;
    let store = retry_while_locked(|| Ok(Embedded::open(&path, embedded::Options::default())?)).map_err(with_hint)?;
    // Read the label under the lock, because a rotation replaces it.
    Ok(Source { store: Arc::new(store), label: embedded::read_label(&path)?.ok_or_else(not_encrypted)? })
}

async fn open_external(url: &str) -> Result<Source> {
    let store = migrate::open_source(url, Options::default()).await?;
    require_unused(&*store).await?;
    Ok(Source { label: SharedEncryption::export_label(&*store).await.map_err(with_shared_hint)?, store })
}

/// Returns the amount of data, and the target's revision. `first_server` is the state directory whose server must start
/// before any other.
async fn copy_to_external(source: &Source, url: &str, first_server: Option<&Path>) -> Result<(Summary, Revision)> {
    let target = migrate::open_target(url, Options::default(), source.store.revision()).await?;
    let summary = migrate::copy(&*source.store, &*target, backup::server::significant_revision).await?;
    SharedEncryption::import_label(&*target, &source.label).await?;
    if let Some(state_dir) = first_server {
        reserve_first_start(&*target, state_dir).await?;
    }
    migrate::finish(&*target).await?;
    Ok((summary, target.revision()))
}

/// Builds the store in a temporary directory, which then replaces the file at `path`, if there is one.
async fn copy_to_embedded(source: &Source, path: &Path) -> Result<(Summary, Revision)> {
    let staging = path.with_extension("migrating");
    remove(&staging)?;
    let copy = async {
        let mut offline = Offline::lock(&staging, embedded::Options::default())?;
        offline.rewrite(&source.label, |_, value| Ok(value))?;
        offline.start_at(Revision(source.store.revision().0 + 1))?;
        let target = offline.open()?;
        let summary = migrate::copy(&*source.store, &target, backup::server::significant_revision).await?;
        let revision = target.revision();
        drop(target);
        swap_in(&staging, path)?;
        anyhow::Ok((summary, revision))
    };
    let result = copy.await;
    // This is now the replaced file, or a partial copy.
    let removed = remove(&staging);
    result.and_then(|copied| removed.map(|()| copied))
}

/// Replaces the embedded store at `path` with a file that names `url`. Returns the store's new path.
fn retire_embedded(path: &Path, revision: Revision, url: &str) -> Result<PathBuf> {
    let retired = path.with_extension(format!("migrated-{revision}"));
    write_store_file(&retired, url)
        .and_then(|()| swap_in(&retired, path))
        .with_context(|| format!("the copy is complete, but {} is still in place; move it away", path.display()))?;
    Ok(retired)
}

/// Durably moves `new` to `path`, and whatever was there to `new`. If `path` were missing for a moment, a crash could
/// let the next server start on an empty store.
fn swap_in(new: &Path, path: &Path) -> Result<()> {
    let flags = if path.symlink_metadata().is_ok() { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
    renameat_with(CWD, new, CWD, path, flags)
        .map_err(std::io::Error::from)
        .and_then(|()| durable_files::sync_parent(path))
        .with_context(|| format!("cannot rename {} to {}", new.display(), path.display()))
}

fn remove(path: &Path) -> Result<()> {
    let result = match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    };
    result.with_context(|| format!("cannot delete {}", path.display()))
}
