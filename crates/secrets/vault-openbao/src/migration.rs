//! Moves secrets between the embedded vault and OpenBao, and records which of the two holds them.
//!
//! The record, called the *placement*, is an entry of the store. It has a random ID, which is also stored in OpenBao as
//! the vault's *owner*. A server thereby recognizes its own secrets at any address, and never mistakes an empty vault or
//! another server's for its own.
//!
//! A move copies and verifies all secrets, then changes the placement, and then deletes the originals. It can be
//! repeated after a crash at any point. No other process may use the secrets meanwhile.

use crate::{EnginePath, Error, KvVault, sync};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, Op, Store, Txn};
use vault::{Embedded, Expected, Vault};

/// The store key of the placement. A backup that contains the secrets must omit it.
pub const PLACEMENT_KEY: &str = KeyKind::VaultPlacement.prefix();
const FORMAT_VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Placement {
    version: u32,
    id: String,
    /// Describes the vault to the operator.
    location: String,
    /// Until this is set, the embedded vault holds the secrets.
    complete: bool,
}

/// Returns the path of the secrets in a server that this program runs.
pub fn server_kv_path() -> EnginePath {
    EnginePath { mount: sync::KV_MOUNT.to_owned(), path: "vault".to_owned() }
}

/// Returns the `location` that was last passed to [`attach`], or `None` if the embedded vault holds the secrets.
///
/// # Errors
/// If the store fails, or a newer release wrote the placement.
pub async fn location(store: &dyn Store) -> Result<Option<String>, Error> {
    Ok(read(store).await?.0.filter(|placement| placement.complete).map(|placement| placement.location))
}

/// Returns whether `vault` holds the secrets of `store`.
pub async fn holds_secrets(store: &dyn Store, vault: &KvVault) -> Result<bool, Error> {
    let Some(placement) = read(store).await?.0.filter(|placement| placement.complete) else { return Ok(false) };
    Ok(vault.owner().await? == Some(placement.id))
}

/// Makes `target` the vault of `store`, and returns the handle to use. Moves the embedded vault's secrets to it.
///
/// # Errors
/// If another vault holds the secrets, `target` belongs to another store, or a request fails. No secret is lost.
pub async fn attach(store: &Arc<dyn Store>, target: &KvVault, location: &str) -> Result<KvVault, Error> {
    target.check_capabilities().await?;
    let embedded = Embedded::new(store.clone());
    // Each iteration advances the placement by one state, or loses that write to a replica that starts concurrently.
    let id = loop {
        let (placement, unchanged) = read(&**store).await?;
        let next = match placement {
            Some(placement) if placement.complete => {
                if target.owner().await?.as_ref() != Some(&placement.id) {
                    return Err(not_in(target, &placement));
                }
                if placement.location == location {
                    break placement.id;
                }
                Placement { location: location.to_owned(), ..placement }
            }
            Some(placement) if placement.location == location => {
                claim(target, &placement.id).await?;
                let count = copy(&embedded, target).await?;
                if count > 0 {
                    tracing::info!(count, "moved the secrets to OpenBao");
                }
                Placement { complete: true, ..placement }
            }
            _ => {
                let (id, location) = (uuid::Uuid::new_v4().to_string(), location.to_owned());
                Placement { version: FORMAT_VERSION, id, location, complete: false }
            }
        };
        let value = serde_json::to_vec(&next).expect("a placement has only strings and numbers").into();
        let ops = vec![Op::Put { key: PLACEMENT_KEY.into(), value }];
        let (Commit::Done { .. } | Commit::Conflict { .. }) =
            store.commit(Txn { conditions: vec![(PLACEMENT_KEY.into(), unchanged)], ops }).await?;
    };
    for path in embedded.list("").await? {
        embedded.delete(&path, Expected::Any).await?;
    }
    Ok(target.owned_by(&id))
}

/// Moves the secrets of `store` from `source` to the embedded vault.
///
/// # Errors
/// If `source` does not hold them, or a request fails. No secret is lost.
pub async fn detach(store: &Arc<dyn Store>, source: &KvVault) -> Result<(), Error> {
    let Some(placement) = read(&**store).await?.0.filter(|placement| placement.complete) else { return Ok(()) };
    if source.owner().await?.as_ref() != Some(&placement.id) {
        return Err(not_in(source, &placement));
    }
    let count = copy(&source.owned_by(&placement.id), &Embedded::new(store.clone())).await?;
    abandon(&**store).await?;
    tracing::info!(count, "moved the secrets out of OpenBao");
    if let Err(error) = source.erase().await {
        tracing::warn!(%error, path = %source.root(), "copies of the secrets remain in OpenBao; delete them");
    }
    Ok(())
}

/// Makes the embedded vault the vault of `store`, without copying anything.
pub async fn abandon(store: &dyn Store) -> Result<(), Error> {
    let ops = vec![Op::Delete { key: PLACEMENT_KEY.into() }];
    Ok(store.commit(Txn { conditions: Vec::new(), ops }).await.map(drop)?)
}

/// Returns the placement, and the condition that it is unchanged.
async fn read(store: &dyn Store) -> Result<(Option<Placement>, Condition), Error> {
    let Some(entry) = store.get(PLACEMENT_KEY.as_bytes(), None).await? else { return Ok((None, Condition::Absent)) };
    match serde_json::from_slice(&entry.value) {
        Ok(placement @ Placement { version: FORMAT_VERSION, .. }) => {
            Ok((Some(placement), Condition::ModifiedAt(entry.modified)))
        }
        _ => Err(Error::Invalid("a newer release has moved this server's secrets; run that release".to_owned())),
    }
}

async fn claim(target: &KvVault, id: &str) -> Result<(), Error> {
    if target.owner().await?.is_none() && target.list("").await?.is_empty() {
        target.claim(id).await?;
    }
    if target.owner().await?.as_deref() == Some(id) {
        return Ok(());
    }
    // `--openbao-kv-path` does not apply to a server that this program runs.
    let fix = if *target.root() == server_kv_path() {
        "If this store was restored or started with --previous-vault=lost, and these secrets are no longer needed, erase \
         them with `bao secrets disable socialweb`. The section Backups of docs/operations/openbao.md has the steps"
    } else {
        "Choose another --openbao-kv-path, or delete everything below that path if that server no longer exists"
    };
    Err(Error::Invalid(format!("{} holds the secrets of another server. {fix}", target.root())))
}

fn not_in(vault: &KvVault, placement: &Placement) -> Error {
    Error::Invalid(format!(
        "{} does not hold this server's secrets, which were last used with `{}`. Use that vault, or move the secrets \
         with --previous-vault. If they no longer exist, restore a backup or pass --previous-vault=lost",
        vault.root(),
        placement.location
    ))
}

/// Makes `target` equal to a non-empty `source`, and returns the number of secrets.
async fn copy(source: &dyn Vault, target: &dyn Vault) -> Result<usize, vault::Error> {
    let paths: BTreeSet<String> = source.list("").await?.into_iter().collect();
    // The replicas of a new store may start concurrently, and the first may already be using `target`.
    if paths.is_empty() {
        return Ok(0);
    }
    // An interrupted move may have left secrets that were deleted since.
    for path in target.list("").await? {
        if !paths.contains(&path) {
            target.delete(&path, Expected::Any).await?;
        }
    }
    for path in &paths {
        let Some(secret) = source.get(path).await? else { continue };
        target.put(path, secret.value.expose(), Expected::Any).await?;
        if target.get(path).await?.is_none_or(|copy| copy.value.expose() != secret.value.expose()) {
            return Err(vault::Error::Failed(format!("the copy of {path} differs from the original")));
        }
    }
    Ok(paths.len())
}
