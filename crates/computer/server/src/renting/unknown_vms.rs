//! Implements `--release-unknown-vms`: releases each account's VMs that were rented after the restored backup.
//!
//! That needs the account's OAuth tokens. Those of a backup are often outdated, so an account is tried again until its
//! owner has signed in.

use atproto::Did;
use futures_util::{StreamExt, stream};
use market::{Contracts, catch_panic};
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet};
use server_base::accounts::OwnedAccounts;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Limits the time for which one account's server can delay the others.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(60);
const CONCURRENT_ACCOUNTS: usize = 8;

pub(super) fn spawn(contracts: Contracts, accounts: OwnedAccounts, tasks: &mut TaskSet) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("unknown VMs", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (work, shutdown) = (run(contracts.clone(), accounts.clone()), shutdown.clone());
        async move { shutdown.unless_triggered(work).await.unwrap_or(Ok(())) }
    });
}

/// Runs until shutdown, because an account that was created after the backup appears only when its owner signs in.
async fn run(contracts: Contracts, accounts: OwnedAccounts) -> Result<(), BoxError> {
    let mut finished = BTreeSet::<Did>::new();
    loop {
        let workspaces = accounts.list().await;
        let mut pending: Vec<Did> = workspaces.iter().filter_map(|workspace| workspace.did()?.parse().ok()).collect();
        pending.retain(|did| !finished.contains(did));
        if !pending.is_empty() {
            let attempts: Vec<_> = pending.into_iter().map(|did| release(contracts.clone(), did)).collect();
            let results: Vec<_> = stream::iter(attempts).buffer_unordered(CONCURRENT_ACCOUNTS).collect().await;
            let remaining = results.iter().filter(|result| result.is_none()).count();
            finished.extend(results.into_iter().flatten());
            tracing::info!(finished = finished.len(), remaining, "checked the accounts for unknown VMs");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the account if it has no unknown VM left.
async fn release(contracts: Contracts, account: Did) -> Option<Did> {
    // The informer can have an account whose shard is moving. That account stays pending.
    if contracts.foreign_shard_of(&account).await != Ok(None) {
        return None;
    }
    let attempt = timeout(ACCOUNT_TIMEOUT, contracts.release_unknown_vms(&account));
    let error = match catch_panic(account.as_str(), Box::pin(attempt)).await? {
        Ok(Ok(_)) => return Some(account.clone()),
        Ok(Err(error)) => error.message,
        Err(_) => "its server is too slow".to_owned(),
    };
    tracing::warn!(%account, error, "cannot release an account's unknown VMs; retrying");
    None
}
