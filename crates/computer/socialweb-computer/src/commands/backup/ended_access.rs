//! Reads the states that follow a restored one, so that the access that has ended in them stays ended.

use anyhow::{Context, Result};
use backup::archive::{Record, RecordSource};
use backup::repository::Repository;
use server::admitted_bidders;
use server::ended_access::LaterState;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Store;

/// The place of the restored state in its repository.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) repository: &'a Repository,
    pub(super) server: &'a str,
    pub(super) id: &'a str,
}

/// Ends in `store` the access that has ended in a later state. Returns the warnings for the operator.
pub(super) async fn repeat_removals(store: &Arc<dyn Store>, origin: Option<Origin<'_>>) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if let Some(Origin { repository, server, id }) = origin {
        // The restore is complete, and must not be discarded for a problem with another state.
        let successors = repository.last_successors(server, id).await.unwrap_or_else(|error| {
            warnings.push(format!("cannot list the later backups, so access is as in this one: {error}"));
            BTreeSet::new()
        });
        let mut reported = BTreeSet::new();
        for later in successors {
            let mut ended = Vec::new();
            // Damage to the newest state is a common reason to restore an earlier one.
            if let Err(error) = repeat_removals_of(store, repository, &later, &mut ended).await {
                warnings.push(format!("cannot repeat the revocations of the later state {later}: {error:#}"));
            }
            for description in ended {
                if reported.insert(description.clone()) {
                    warnings.push(format!("{description}, because of the later state {later}"));
                }
            }
        }
    }
    let bidders = admitted_bidders::names(&**store).await.map_err(anyhow::Error::from_boxed);
    let bidders = bidders.context("cannot read the admitted bidders")?;
    if !bidders.is_empty() {
        warnings.push(format!(
            "these bidders are admitted: {}; repeat any later `admin bidder remove`",
            bidders.join(", ")
        ));
    }
    Ok(warnings)
}

async fn repeat_removals_of(
    store: &Arc<dyn Store>,
    repository: &Repository,
    id: &str,
    ended: &mut Vec<String>,
) -> Result<()> {
    let mut reader = repository.read(id, |_| false).await?;
    let read = move || -> Result<LaterState> {
        let mut state = LaterState::default();
        while let Some(record) = reader.next_record()? {
            if let Record::Entry(entry) = record {
                state.add(&entry);
            }
        }
        Ok(state)
    };
    runtime::spawn_blocking(read).await??.apply_to(store, ended).await
}
