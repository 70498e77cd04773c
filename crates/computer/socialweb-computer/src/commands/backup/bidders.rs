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
        for later in repository.last_successors(server, id).await.context("cannot list the later backups")? {
            match read_admissions(repository, &later).await {
                Ok(Some(entry)) => {
                    let removed = admitted_bidders::repeat_removals(store, &entry.value).await;
                    for name in removed.map_err(anyhow::Error::from_boxed)? {
                        warnings.push(format!("the bidder {name} stays removed, as in the later state {later}"));
                    }
                }
                // The entry remains after the last removal, so this state has never had the admissions.
                Ok(None) => {}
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
