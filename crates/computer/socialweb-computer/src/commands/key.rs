//! `admin key`: generates, shows, rotates, retires and wraps the keys that encrypt the store.

mod wrap;

use crate::arguments::encryption::{KeyCommand, KeyFlags};
use crate::output::{Format, table};
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use serde_json::json;
use server_base::encryption::{retry_while_locked, settings, shared_settings, with_hint, with_shared_hint};
use server_base::stores::{lock_state, require_embedded, require_unused};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use store::Store;
use store_drivers::{Options, redact};
use vault::{Encryption, KeyStatus, SharedEncryption};

const BACKUP_REMINDER: &str = "Back up the key file: the store is unreadable without it.";
const ROTATION_NOTE: &str = "The recovery secret stays valid. If you keep a copy of the key file, update it.";

/// A store and its encryption settings.
enum Target {
    Embedded(Box<Encryption>),
    /// etcd or PostgreSQL.
    External(SharedEncryption, Arc<dyn Store>),
}

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format, command: KeyCommand) -> Result<ExitCode> {
    match command {
        KeyCommand::Generate { file } => {
            let id = vault::generate_key_file(&file)?;
            let file = file.to_string_lossy();
            output.print(&json!({"keyFile": file, "id": id}), || {
                format!("Created {file} with key {id}. {BACKUP_REMINDER}")
            })?;
        }
        KeyCommand::Status(flags) => print_status(&Target::open(paths, flags).await?, output, "").await?,
        KeyCommand::Rotate(flags) => {
            let target = Target::open(paths, flags).await?;
            target.rotate(&paths.state()?).await.context("cannot rotate the key")?;
            print_status(&target, output, ROTATION_NOTE).await?;
        }
        KeyCommand::Retire { id, flags } => {
            let target = Target::open(paths, flags).await?;
            target.retire(&id.trim().to_ascii_lowercase()).await.context("cannot retire the key")?;
            print_status(&target, output, "").await?;
        }
        KeyCommand::Wrap(options) => wrap::wrap(paths, output, *options)?,
        KeyCommand::Unwrap { to, encryption } => wrap::unwrap(paths, output, &encryption, to.as_deref())?,
    }
    Ok(ExitCode::SUCCESS)
}

impl Target {
    async fn open(paths: &Paths, flags: KeyFlags) -> Result<Self> {
        let (state_dir, key_file) = (paths.state()?, flags.encryption.encryption_key_file.as_deref());
        let Some(url) = &flags.store.url else {
            require_embedded(&state_dir)?;
            return Ok(Self::Embedded(Box::new(settings(&state_dir, key_file))));
        };
        let store = store_drivers::open(url, Options { create: false, ..Options::default() })
            .await
            .with_context(|| format!("cannot open the store at {}", redact(url)))?;
        Ok(Self::External(shared_settings(&state_dir, key_file), store))
    }

    async fn rotate(&self, state_dir: &Path) -> Result<()> {
        match self {
            Self::Embedded(encryption) => {
                check_owner(&encryption.directory)?;
                retry_while_locked(|| encryption.rotate()).map_err(with_hint)
            }
            Self::External(encryption, store) => {
                if state_dir.is_dir() {
                    lock_state(state_dir).await?;
                }
                require_unused(&**store).await?;
                encryption.rotate(&**store).await.map_err(with_shared_hint)
            }
        }
    }

    async fn retire(&self, id: &str) -> Result<()> {
        match self {
            Self::Embedded(encryption) => encryption.retire(id).map_err(with_hint),
            Self::External(encryption, store) => encryption.retire(&**store, id).await.map_err(with_shared_hint),
        }
    }
}

/// Rejects a change to the store by another user, typically root: the server could not write to the new data file.
pub(super) fn check_owner(store_dir: &Path) -> Result<()> {
    // The caller reports a missing store.
    let Ok(owner_uid) = store_dir.metadata().map(|metadata| metadata.uid()) else { return Ok(()) };
    ensure!(
        owner_uid == rustix::process::geteuid().as_raw(),
        "{} belongs to user ID {owner_uid}; run this command as that user",
        store_dir.display()
    );
    Ok(())
}

async fn print_status(target: &Target, output: Format, footer: &str) -> Result<()> {
    let (status, key_file) = match target {
        Target::Embedded(encryption) => (encryption.status().map_err(with_hint)?, &encryption.key_file),
        Target::External(encryption, store) => {
            (encryption.status(&**store).await.map_err(with_shared_hint)?, &encryption.key_file)
        }
    };
    let wrapping = wrap::wrapping_of(key_file)?;
    let key_file = key_file.to_string_lossy();
    let keys: Vec<_> = status.keys.iter().map(|id| json!({"id": id, "state": key_state(&status, id)})).collect();
    let mut json = json!({"encrypted": status.store_key.is_some(), "keyFile": key_file, "keys": keys});
    let mut wrapped = String::new();
    if let Some(key) = wrapping {
        wrapped = format!("wrapped:   by {}\n", wrap::describe(&key));
        json["wrappedBy"] = json!(key);
    }
    output.print(&json, || {
        let summary = match &status.store_key {
            None => "not encrypted; the next start of the server encrypts it",
            Some(id) if status.keys.last() == Some(id) => "encrypted",
            Some(_) if matches!(target, Target::External(..)) => {
                "encrypted; `admin key rotate` switches to the pending key"
            }
            Some(_) => "encrypted; the next start of the server switches to the pending key",
        };
        let rows: Vec<_> = status.keys.iter().map(|id| vec![id.clone(), key_state(&status, id).to_owned()]).collect();
        let keys = if rows.is_empty() { String::new() } else { table(&["ID", "STATE"], &rows) };
        format!("store:     {summary}\nkey file:  {key_file}\n{wrapped}\n{keys}\n{footer}")
    })
}

/// A key is `active` if it encrypts the store, and `pending` if it will after the next start or rotation.
fn key_state(status: &KeyStatus, id: &str) -> &'static str {
    if status.store_key.as_deref() == Some(id) {
        "active"
    } else if status.keys.last().is_some_and(|newest| newest == id) {
        "pending"
    } else {
        "unused"
    }
}
