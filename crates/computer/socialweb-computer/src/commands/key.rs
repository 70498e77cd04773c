//! `key`: generates, shows, rotates and retires the keys that encrypt the store.

use crate::arguments::encryption::{EncryptionFlags, KeyCommand};
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::serve::encryption::{retry_while_locked, settings, with_hint};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::ExitCode;
use vault::{Encryption, KeyStatus};

const BACKUP_REMINDER: &str = "Back up the key file: the store is unreadable without it.";

/// Runs the command.
pub(crate) fn run(paths: &Paths, output: Format, command: KeyCommand) -> Result<ExitCode> {
    let settings_from_flags = |flags: EncryptionFlags| {
        paths.state().map(|state_dir| settings(&state_dir, flags.encryption_key_file.as_deref()))
    };
    match command {
        KeyCommand::Generate { file } => {
            let id = vault::generate_key_file(&file)?;
            let file = file.to_string_lossy();
            output.print(&json!({"keyFile": file, "id": id}), || {
                format!("Created {file} with key {id}. {BACKUP_REMINDER}")
            })?;
        }
        KeyCommand::Status(flags) => print_status(&settings_from_flags(flags)?, output, "")?,
        KeyCommand::Rotate(flags) => {
            let encryption = settings_from_flags(flags)?;
            check_owner(&encryption.directory)?;
            retry_while_locked(|| encryption.rotate()).map_err(with_hint).context("cannot rotate the key")?;
            print_status(&encryption, output, BACKUP_REMINDER)?;
        }
        KeyCommand::Retire { id, flags } => {
            let encryption = settings_from_flags(flags)?;
            encryption.retire(&id.trim().to_ascii_lowercase()).map_err(with_hint).context("cannot retire the key")?;
            print_status(&encryption, output, "")?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Rejects a rotation by another user, typically root: the server could not write to the new data file.
fn check_owner(store_dir: &Path) -> Result<()> {
    // The rotation itself reports a missing store.
    let Ok(owner_uid) = store_dir.metadata().map(|metadata| metadata.uid()) else { return Ok(()) };
    ensure!(
        owner_uid == rustix::process::geteuid().as_raw(),
        "{} belongs to user ID {owner_uid}; run this command as that user",
        store_dir.display()
    );
    Ok(())
}

fn print_status(encryption: &Encryption, output: Format, footer: &str) -> Result<()> {
    let status = encryption.status().map_err(with_hint)?;
    let key_file = encryption.key_file.to_string_lossy();
    let keys: Vec<_> = status.keys.iter().map(|id| json!({"id": id, "state": key_state(&status, id)})).collect();
    output.print(&json!({"encrypted": status.store_key.is_some(), "keyFile": key_file, "keys": keys}), || {
        let summary = match &status.store_key {
            None => "not encrypted; the next start of the server encrypts it",
            Some(id) if status.keys.last() == Some(id) => "encrypted",
            Some(_) => "encrypted; the next start of the server switches to the pending key",
        };
        let rows: Vec<_> = status.keys.iter().map(|id| vec![id.clone(), key_state(&status, id).to_owned()]).collect();
        let keys = if rows.is_empty() { String::new() } else { table(&["ID", "STATE"], &rows) };
        format!("store:     {summary}\nkey file:  {key_file}\n\n{keys}\n{footer}")
    })
}

/// A key is `active` if it encrypts the store, and `pending` if the server switches to it at its next start.
fn key_state(status: &KeyStatus, id: &str) -> &'static str {
    if status.store_key.as_deref() == Some(id) {
        "active"
    } else if status.keys.last().is_some_and(|newest| newest == id) {
        "pending"
    } else {
        "unused"
    }
}
