//! Keeps a restore of an earlier state from admitting the bidders that have been removed since.

use anyhow::{Context, Result};
use backup::archive::{Record, RecordSource};
use backup::repository::Repository;
use server::admitted_bidders;
use store::keys::KeyKind;
use store::{Entry, Store};

/// The place of the restored state in its repository.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) repository: &'a Repository,
    pub(super) server: &'a str,
    pub(super) id: &'a str,
}

/// Removes from `store` the bidders that a later state lacks. Returns the warnings for the operator.
pub(super) async fn repeat_removals(store: &dyn Store, origin: Option<Origin<'_>>) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if names(store).await?.is_empty() {
        return Ok(warnings);
    }
    if let Some(Origin { repository, server, id }) = origin {
        // The restore is complete, and must not be discarded for a problem with another state.
        let successors = repository.last_successors(server, id).await.unwrap_or_else(|error| {
            warnings.push(format!("cannot list the later backups for removed bidders: {error}"));
            Vec::new()
        });
        for later in successors {
            match repeat_removals_of(store, repository, &later).await {
                Ok(removed) => {
                    for name in removed {
                        warnings.push(format!("the bidder {name} stays removed, as in the later state {later}"));
                    }
                }
                // Damage to the newest state is a common reason to restore an earlier one.
                Err(error) => warnings.push(format!("cannot read the removed bidders from {later}: {error:#}")),
            }
        }
    }
    let remaining = names(store).await?;
    if !remaining.is_empty() {
        warnings.push(format!(
            "these bidders are admitted: {}; repeat any later `admin bidder remove`",
            remaining.join(", ")
        ));
    }
    Ok(warnings)
}

async fn repeat_removals_of(store: &dyn Store, repository: &Repository, id: &str) -> Result<Vec<String>> {
    // The entry remains after the last removal, so a state without it has never had the admissions.
    let Some(entry) = read_admissions(repository, id).await? else { return Ok(Vec::new()) };
    admitted_bidders::repeat_removals(store, &entry.value).await.map_err(anyhow::Error::from_boxed)
}

async fn names(store: &dyn Store) -> Result<Vec<String>> {
    admitted_bidders::names(store).await.map_err(anyhow::Error::from_boxed).context("cannot read the admitted bidders")
}

async fn read_admissions(repository: &Repository, id: &str) -> Result<Option<Entry>> {
    let mut reader = repository.read(id, |_| false).await?;
    let find = move || -> Result<Option<Entry>> {
        while let Some(record) = reader.next_record()? {
            if let Record::Entry(entry) = record
                && entry.key == KeyKind::AdmittedBidders.prefix().as_bytes()
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    };
    runtime::spawn_blocking(find).await?
}
