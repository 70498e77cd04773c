//! Deletes expired sessions, ended memberships and unneeded OAuth tokens from the vault.
//!
//! A follower reads the entries of its own accounts. A deleted account is in no replica's list, so the leader instead lists
//! the paths of all entries, one page at a time.

use super::isolate;
use crate::service::Gateway;
use crate::sessions::account_key;
use crate::{AccountDirectory, Result};
use atproto::Did;
use std::collections::BTreeSet;
use std::time::Duration;

/// Limits the load on the vault. A follower also visits the accounts that have no entries.
const VISIT_INTERVAL: Duration = Duration::from_millis(10);
/// The expected number of accounts in a page, when the gateway is at its account limit.
const MAX_PAGE_ACCOUNTS: usize = 8192;
/// Limits the number of pages to 4,096.
const MAX_PREFIX_DIGITS: usize = 3;

/// Runs one sweep. `signed_out` holds the accounts in which the previous sweep found OAuth tokens but no session.
pub(super) async fn sweep<C: AccountDirectory + ?Sized>(
    gateway: &Gateway<C>,
    signed_out: &mut BTreeSet<Did>,
) -> Result<()> {
    let previously_signed_out = std::mem::take(signed_out);
    let mut sweep = Sweep { gateway, previously_signed_out, signed_out };
    let owned_keys: BTreeSet<String> =
        gateway.control_plane.owned_account_dids().await?.iter().map(account_key).collect();
    if !gateway.is_leader() {
        for key in &owned_keys {
            isolate(key, sweep.visit(key)).await;
            tokio::time::sleep(VISIT_INTERVAL).await;
        }
        return Ok(());
    }
    let max_accounts = gateway.policy.rules().max_accounts;
    for prefix in page_prefixes(max_accounts) {
        if !gateway.is_leader() {
            break;
        }
        for key in &gateway.sessions.account_keys(&prefix).await? {
            if owned_keys.contains(key) {
                isolate(key, sweep.visit(key)).await;
            } else {
                isolate(key, sweep.visit_if_owned(key)).await;
            }
        }
    }
    Ok(())
}

/// Returns prefixes that divide the account keys into pages. The keys are hashes, so the pages have similar sizes.
pub(super) fn page_prefixes(max_accounts: usize) -> Vec<String> {
    let mut digits = 1;
    let mut page_count = 16;
    while digits < MAX_PREFIX_DIGITS && max_accounts > page_count * MAX_PAGE_ACCOUNTS {
        digits += 1;
        page_count *= 16;
    }
    (0..page_count).map(|page| format!("{page:0digits$x}")).collect()
}

struct Sweep<'a, C: ?Sized> {
    gateway: &'a Gateway<C>,
    previously_signed_out: BTreeSet<Did>,
    signed_out: &'a mut BTreeSet<Did>,
}

impl<C: AccountDirectory + ?Sized> Sweep<'_, C> {
    async fn visit_if_owned(&mut self, account_key: &str) -> Result<()> {
        if self.gateway.owns_workspace(account_key).await? {
            self.visit(account_key).await?;
        }
        Ok(())
    }

    /// Fails only if the vault cannot list the account's entries.
    async fn visit(&mut self, account_key: &str) -> Result<()> {
        let gateway = self.gateway;
        for path in gateway.sessions.credential_paths(account_key).await? {
            isolate(&path, delete_if_stale(gateway, &path)).await;
        }
        for path in gateway.sessions.membership_paths(account_key).await? {
            isolate(&path, delete_if_ended(gateway, &path)).await;
        }
        isolate(account_key, self.revoke_unneeded_tokens(account_key)).await;
        Ok(())
    }

    /// Revokes the tokens that were kept after a sign-out to rent and release nodes, once they are no longer needed.
    ///
    /// A sign-in stores its tokens before its session, so it briefly looks like a sign-out. Tokens are therefore revoked
    /// only if two consecutive sweeps find no session.
    async fn revoke_unneeded_tokens(&mut self, account_key: &str) -> Result<()> {
        let gateway = self.gateway;
        let Some(did) = gateway.sessions.signed_out_with_tokens(account_key).await? else { return Ok(()) };
        self.signed_out.insert(did.clone());
        if !self.previously_signed_out.contains(&did) {
            return Ok(());
        }
        let _lock = gateway.lock_account(&did).await;
        if gateway.owns(&did).await? {
            gateway.finish_sign_out(&did).await?;
        }
        Ok(())
    }
}

/// Deletes a session that has expired or whose account was deleted.
async fn delete_if_stale<C: AccountDirectory + ?Sized>(gateway: &Gateway<C>, path: &str) -> Result<()> {
    let Some(session) = gateway.sessions.get(path).await? else { return Ok(()) };
    let account = gateway.control_plane.account(&session.did).await?;
    if !account.is_some_and(|account| session.is_valid_for(&account)) && gateway.owns(&session.did).await? {
        let _lock = gateway.lock_account(&session.did).await;
        // The session of a suspended account grants nothing. It is kept, because its user gets the reason through it.
        if crate::auth::reports_suspension(gateway, &session).await? {
            return gateway.revoke_tokens_unless_needed(&session.did).await;
        }
        gateway.sessions.delete(&session).await?;
        gateway.finish_sign_out(&session.did).await?;
    }
    Ok(())
}

/// Deletes a membership whose owner's account was deleted, and the grants for clusters that cannot return.
async fn delete_if_ended<C: AccountDirectory + ?Sized>(gateway: &Gateway<C>, path: &str) -> Result<()> {
    let Some(found) = gateway.sessions.membership_at(path).await? else { return Ok(()) };
    if !gateway.owns(&found.owner).await? {
        return Ok(());
    }
    let _lock = gateway.lock_account(&found.owner).await;
    let Some(mut membership) = gateway.sessions.membership_at(path).await? else { return Ok(()) };
    let grant_count = membership.grants.len();
    match gateway.control_plane.account(&membership.owner).await? {
        Some(owner) if owner.has_had_epoch(&membership.owner_epoch) => {
            gateway.forget_purged_clusters(&owner, &mut membership).await?;
        }
        _ => membership.grants.clear(),
    }
    if membership.grants.len() < grant_count {
        gateway.sessions.save_membership(&membership).await?;
    }
    Ok(())
}
