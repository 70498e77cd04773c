//! Keeps the OAuth tokens with which the gateway rents for its users valid, and reports when they need a new sign-in.
//!
//! An account's server ends a session that is not refreshed for some time. One task therefore visits the tokens of this
//! replica's accounts in turn, so that an idle account needs no task or timer of its own.

use crate::Result;
use crate::cluster::name_of;
use crate::control_plane::AccountDirectory;
use crate::service::Gateway;
use crate::sessions::account_key;
use api::market::NodeSource;
use atproto::oauth::schedule::Schedule;
use atproto::{Did, jwt, oauth};
use controller_runtime::Patch;
use futures_util::StreamExt;
use std::sync::Arc;
use std::time::Duration;

const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The first check starts early, so that a server that restarts often still runs it.
const MAX_INITIAL_DELAY: Duration = Duration::from_secs(60);
/// Keeps a slow server from delaying the accounts of the others.
const CONCURRENT_REFRESHES: usize = 4;
/// Limits the load on the PLC directory and on the accounts' servers.
const PAUSE_AFTER_REFRESH: Duration = Duration::from_millis(500);

pub(crate) async fn refresh_periodically(gateway: Arc<Gateway>) {
    let configured = gateway.options.limits.token_refresh_interval;
    let interval = configured.map_or(MAX_CHECK_INTERVAL, |interval| MAX_CHECK_INTERVAL.min(interval / 2));
    tokio::time::sleep(interval.min(MAX_INITIAL_DELAY)).await;
    loop {
        if let Err(error) = refresh_owned(&gateway).await {
            tracing::warn!(%error, "cannot list the OAuth sessions to refresh");
        }
        tokio::time::sleep(interval).await;
    }
}

/// Refreshes the tokens of this replica's accounts that are due.
pub(crate) async fn refresh_owned<C: AccountDirectory + ?Sized>(gateway: &Arc<Gateway<C>>) -> Result<()> {
    let dids = gateway.control_plane.owned_account_dids().await?;
    let refreshes = futures_util::stream::iter(dids).map(|did| refresh_if_due(gateway.clone(), did));
    let mut results = refreshes.buffer_unordered(CONCURRENT_REFRESHES);
    let mut failed_accounts = 0;
    let mut last_error = None;
    while let Some(result) = results.next().await {
        if let Err(error) = result {
            failed_accounts += 1;
            last_error = Some(error);
        }
    }
    if let Some(error) = last_error {
        tracing::warn!(failed_accounts, %error, "cannot read some OAuth sessions; the next check tries again");
    }
    Ok(())
}

async fn refresh_if_due<C: AccountDirectory + ?Sized>(gateway: Arc<Gateway<C>>, did: Did) -> Result<()> {
    let Some(tokens) = gateway.sessions.oauth_tokens(&account_key(&did)).await? else { return Ok(()) };
    let is_due = jwt::now() >= gateway.schedule_of(&tokens).next_refresh();
    if !is_due || !gateway.owns(&did).await? {
        return Ok(());
    }
    match gateway.oauth.refresh(&tokens).await {
        Ok(_) => tracing::debug!(%did, "refreshed an idle OAuth session"),
        Err(oauth::Error::SignInRequired(_)) => tracing::info!(%did, "an account must sign in again to rent"),
        Err(error) => tracing::warn!(%did, %error, "cannot refresh an idle OAuth session; the next check tries again"),
    }
    tokio::time::sleep(PAUSE_AFTER_REFRESH).await;
    Ok(())
}

impl<C: AccountDirectory + ?Sized> Gateway<C> {
    fn schedule_of(&self, tokens: &oauth::Session) -> Schedule {
        let mut schedule = tokens.schedule();
        schedule.refresh_interval = self.options.limits.token_refresh_interval.unwrap_or(schedule.refresh_interval);
        schedule
    }
}

impl Gateway {
    /// Returns the expected end of the account's OAuth session, and whether that is soon.
    pub(crate) async fn sign_in_expiry(&self, did: &Did) -> Option<(jiff::Timestamp, bool)> {
        let schedule = self.oauth.stored_session(did).await.ok()??.schedule();
        Some((jiff::Timestamp::from_second(schedule.ends_at()?).ok()?, schedule.ends_soon(jwt::now())))
    }

    /// Makes the account's clusters that rent nodes try again without waiting for their backoff.
    #[expect(clippy::disallowed_methods, reason = "the server's own work after a sign-in")]
    pub(crate) async fn retry_renting(&self, did: &Did) -> Result<()> {
        let Some(renting) = &self.options.renting else { return Ok(()) };
        let Some(account) = self.control_plane.account(did).await? else { return Ok(()) };
        let client = self.control_plane.workspace_client(&account);
        for cluster in self.control_plane.all_clusters(&account).await? {
            let may_rent = cluster.spec.nodes.provider.unwrap_or(renting.default_source()) != NodeSource::Local;
            let Some(logical_cluster) = cluster.status.logical_cluster.as_deref() else { continue };
            if may_rent && cluster.is_running() {
                let workspace = client.cluster(api::account::workspace_of(logical_cluster));
                let patch = Patch::Merge(api::market::retry_patch());
                match workspace.patch::<api::Cluster>("", name_of(&cluster), &patch).await {
                    Err(error) if !error.is_not_found() => return Err(error.into()),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
