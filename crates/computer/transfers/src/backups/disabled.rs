//! Reports a server that has had backups and now has no repository, until its operator confirms that.

use super::findings::CHECK;
use super::status::Status;
use super::succession;
use anyhow::Result;
use server_base::findings::{Checks, Finding};
use std::sync::Arc;
use store::Store;

const FIX: &str =
    "start the server with --backup-to again. To do without backups, run `socialweb-computer admin backup disable`";

/// Adds the check `backups` to the `doctor` of a server without a repository.
pub(crate) fn register_check(store: Arc<dyn Store>, checks: &Checks) {
    checks.register_with(CHECK, store, |store| async move {
        match has_lost_backups(&*store).await {
            Ok(false) => Vec::new(),
            Ok(true) => vec![Finding::error(CHECK, "this server has had backups, and now takes none", FIX)],
            Err(error) => vec![Finding::unknown(CHECK, format!("{error:#}"), "check the store")],
        }
    });
}

async fn has_lost_backups(store: &dyn Store) -> Result<bool> {
    let status = Status::read(store).await?.unwrap_or_default();
    if status.is_disabled {
        return Ok(false);
    }
    // A restored server has no status, but replaces one that had a repository.
    Ok(status.last_backup.is_some() || status.first_checkpoint.is_some() || succession::has_predecessor(store).await?)
}

/// Records that the server is meant to have no repository. That holds until it gets one again.
pub(super) async fn disable(store: &dyn Store) -> Result<()> {
    let mut status = match Status::read(store).await? {
        Some(status) => status,
        None => Status::load(store, "").await?,
    };
    status.is_disabled = true;
    status.save(store).await
}
