//! Periodically revokes deleted and banned accounts, and deletes expired sessions and unneeded OAuth tokens.
//!
//! A DID is a user's permanent AT Protocol ID. Those that start with `did:plc:` are registered in a public service, the
//! PLC directory, which reports a deleted one as *tombstoned*. The gateway is not notified of that, so it polls the
//! directory for each account, and asks the account's server (PDS) whether it has deleted or banned the account.
//!
//! Each replica handles the accounts that it owns.
//!
//! A tombstone is final. A PDS can restore an account, so its report has the effect of a sign-out everywhere
//! (`Denial::User`): the owner's next sign-in lifts it, and it never replaces the operator's suspension.

mod credentials;
mod people;
#[cfg(test)]
pub(crate) mod tests;

use crate::Result;
use crate::service::Gateway;
use api::account::Denial;
use atproto::{Did, Resolver, ResolverOptions};
use market::{AccountStatus, Network};
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

/// Limits the load on the PLC directory.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);
/// The first sweep starts early, so that a server that restarts often still runs it.
const MAX_INITIAL_DELAY: Duration = Duration::from_secs(60);

/// Waits until the gateway serves other people. A server without flags may run on the state of a public one, for example
/// in a restore drill. It must not revoke the access of those accounts, or contact their servers.
async fn wait_until_shared(gateway: &Gateway) {
    if gateway.options.is_shared {
        return;
    }
    let is_admitting = gateway.policy.watch_rules().wait_for(|rules| rules.admits_accounts()).await.is_ok();
    if !is_admitting {
        std::future::pending::<()>().await;
    }
}

pub(crate) async fn run(gateway: Arc<Gateway>) {
    wait_until_shared(&gateway).await;
    tokio::time::sleep(gateway.options.sweep_interval.min(MAX_INITIAL_DELAY)).await;
    let (mut removed, mut signed_out) = (BTreeSet::new(), BTreeSet::new());
    loop {
        if let Err(error) = revoke_removed(&gateway, &mut removed).await {
            tracing::warn!(%error, "the tombstone sweep failed");
        }
        if let Err(error) = credentials::sweep(&gateway, &mut signed_out).await {
            tracing::warn!(%error, "cannot delete expired sessions, ended memberships and unneeded OAuth tokens");
        }
        if gateway.is_leader()
            && let Err(error) = tokio::try_join!(
                gateway.sign_ins.delete_abandoned(),
                gateway.issuer_sign_ins.delete_abandoned(),
                gateway.console_links.delete_abandoned(),
                gateway.device_logins.delete_abandoned()
            )
        {
            tracing::warn!(%error, "cannot delete expired logins");
        }
        if gateway.is_leader()
            && let Err(error) = people::delete_stale_entries(&gateway).await
        {
            tracing::warn!(%error, "cannot delete expired invitations and the sign-ins of deleted accounts");
        }
        if gateway.is_leader()
            && let Err(error) = gateway.policy.release_unlisted_handles().await
        {
            tracing::warn!(%error, "cannot release the handles that are no longer listed");
        }
        tokio::time::sleep(gateway.options.sweep_interval).await;
    }
}

/// Revokes the kubeconfigs of the accounts that are no longer admitted, periodically and after each change of the rules.
pub(crate) async fn check_admissions(gateway: Arc<Gateway>) {
    let mut rules = gateway.policy.watch_rules();
    wait_until_shared(&gateway).await;
    let mut delay = gateway.options.sweep_interval.min(MAX_INITIAL_DELAY);
    loop {
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            // Rules that cannot change have no sender, which disables this branch.
            Ok(()) = rules.changed() => {}
        }
        if let Err(error) = people::revoke_lapsed(&gateway).await {
            tracing::warn!(%error, "cannot revoke the certificates of the accounts that are no longer admitted");
        }
        delay = gateway.options.sweep_interval;
    }
}

/// Two consecutive sweeps must find an account deleted or taken down, because a PDS can report that by mistake. `removed`
/// holds the previous sweep's accounts.
async fn revoke_removed(gateway: &Gateway, removed: &mut BTreeSet<Did>) -> Result<()> {
    let previously_removed = std::mem::take(removed);
    // A separate resolver keeps idle accounts out of the shared cache.
    let options = ResolverOptions { cache_capacity: NonZeroUsize::MIN, ..gateway.options.resolver.clone() };
    let network = Network::new(Resolver::new(gateway.resolver.http().clone(), options), None);
    let mut dids = gateway.control_plane.owned_account_dids().await?;
    dids.retain(|did| did.as_str().starts_with("did:plc:"));
    // A random order lets interrupted sweeps reach every account eventually.
    dids.sort_by_cached_key(|_: &Did| atproto::random_bytes::<4>());
    let (mut unresolved, mut last_error) = (0, None);
    for did in dids {
        if !gateway.owns(&did).await? {
            continue;
        }
        let denial = gateway.control_plane.denial(&did).await?;
        if denial == Some(Denial::Tombstone) {
            continue;
        }
        match network.account_status(&did).await {
            Ok(AccountStatus::Tombstoned) => {
                isolate(did.as_str(), gateway.revoke_account(&did, Denial::Tombstone)).await
            }
            Ok(status @ (AccountStatus::Deleted | AccountStatus::TakenDown)) => {
                if previously_removed.contains(&did) {
                    if denial.is_none() {
                        tracing::warn!(%did, ?status, "revoking an account that its PDS no longer serves");
                        isolate(did.as_str(), gateway.revoke_account(&did, Denial::User)).await;
                    }
                    // The owner can no longer sign in to release the VMs.
                    isolate(did.as_str(), async { gateway.release_vms(&did).await.map(drop) }).await;
                }
                removed.insert(did);
            }
            // The owner can undo a deactivation.
            Ok(_) => {}
            // This includes "not found", which a misconfigured directory returns for every DID.
            Err(error) => (unresolved, last_error) = (unresolved + 1, Some(error)),
        }
        tokio::time::sleep(LOOKUP_INTERVAL).await;
    }
    if let Some(error) = last_error {
        tracing::warn!(unresolved, %error, "the tombstone sweep could not resolve some accounts; they stay active");
    }
    Ok(())
}

/// Runs the work for one account or session, so that its failure does not end the sweep for the others.
async fn isolate(subject: &str, work: impl Future<Output = Result<()>>) {
    if let Some(Err(error)) = market::catch_panic(subject, work).await {
        tracing::warn!(subject, %error, "the sweep skips an account or session until its next run");
    }
}
