//! Periodically reports a lost sign-in for renting to the webhooks of this replica's accounts. The leader also deletes
//! the webhooks of deleted accounts.

use super::{Notification, OwnerWebhooks, Record, VAULT_PREFIX, vault_path};
use anyhow::Result;
use api::Cluster;
use api::account::workspace_of;
use api::market::NodeSource;
use apiserver::registry::Registry;
use atproto::Did;
use controller_runtime::Informer;
use gateway::Renting;
use replicas::Shard;
use runtime::TaskSet;
use server_base::ownership::Ownership;
use server_base::tasks::spawn_until_shutdown;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use vault::Expected;

/// The first sweep starts early, so that a server that restarts often still runs it.
const MAX_INITIAL_DELAY: Duration = Duration::from_secs(60);

pub(super) struct Sweep {
    pub(super) webhooks: Arc<OwnerWebhooks>,
    pub(super) renting: Option<Arc<dyn Renting>>,
    pub(super) registry: Registry,
    pub(super) ownership: Ownership,
    pub(super) clusters: Informer<Cluster>,
}

impl Sweep {
    pub(super) fn spawn(self, interval: Duration, tasks: &mut TaskSet) {
        let sweep = Arc::new(self);
        spawn_until_shutdown(tasks, "owners' webhooks", move || {
            let sweep = sweep.clone();
            async move {
                tokio::time::sleep(interval.min(MAX_INITIAL_DELAY)).await;
                loop {
                    if let Err(error) = sweep.run().await {
                        tracing::warn!(error = format!("{error:#}"), "cannot list the webhooks of the accounts");
                    }
                    tokio::time::sleep(interval).await;
                }
            }
        });
    }

    async fn run(&self) -> Result<()> {
        self.webhooks.outboxes.lock().retain(|_, outbox| {
            outbox.expire(Instant::now());
            !outbox.is_empty()
        });
        if let Some(renting) = &self.renting {
            self.report_lost_sign_ins(&**renting).await;
        }
        if !self.ownership.owns(Shard::ROOT) {
            return Ok(());
        }
        for path in self.webhooks.vault.list(VAULT_PREFIX).await? {
            let account = path.trim_start_matches(VAULT_PREFIX);
            if let Err(error) = self.delete_if_orphaned(account).await {
                tracing::warn!(account, error = format!("{error:#}"), "the sweep skips a webhook until its next run");
            }
        }
        Ok(())
    }

    /// An account ID is never reused, so the deletion cannot conflict with the owner of the account's shard.
    async fn delete_if_orphaned(&self, account: &str) -> Result<()> {
        let Some((record, _)) = self.webhooks.read(account).await? else { return Ok(()) };
        if self.is_orphaned(account, &record).await? {
            self.webhooks.vault.delete(&vault_path(account), Expected::Any).await?;
        }
        Ok(())
    }

    async fn is_orphaned(&self, account: &str, record: &Record) -> Result<bool> {
        Ok(self.webhooks.accounts.id(record.did.as_str()).await?.as_deref() != Some(account))
    }

    async fn report_lost_sign_ins(&self, renting: &dyn Renting) {
        let mut failed_accounts = 0;
        let mut last_error = None;
        for workspace in self.webhooks.owned_accounts.list().await {
            let Some(account) = &workspace.spec.cluster else { continue };
            if let Err(error) = self.report_if_lost(renting, account).await {
                failed_accounts += 1;
                last_error = Some(format!("account {account}: {error:#}"));
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(failed_accounts, error, "the sweep skips some webhooks until its next run");
        }
    }

    async fn report_if_lost(&self, renting: &dyn Renting, account: &str) -> Result<()> {
        let webhooks = &self.webhooks;
        let Some((mut record, version)) = webhooks.read(account).await? else { return Ok(()) };
        if !self.ownership.owns(Shard::of(account)) || self.is_orphaned(account, &record).await? {
            return Ok(());
        }
        let is_lost = self.may_rent(renting, account, &record.did).await? && renting.needs_sign_in(&record.did).await;
        if is_lost != record.is_sign_in_reported {
            // The notification comes first, because a write that fails may have set the flag.
            if is_lost {
                webhooks.notify(account, Notification::sign_in_required(version));
            }
            record.is_sign_in_reported = is_lost;
            webhooks.write(account, &record, Expected::Version(version)).await?;
        }
        Ok(())
    }

    /// Whether the account has rented VMs, Infra records, or a running cluster that may rent nodes.
    async fn may_rent(&self, renting: &dyn Renting, account: &str, did: &Did) -> Result<bool> {
        if renting.has_contracts(did) || renting.syncs_records(did) {
            return Ok(true);
        }
        let logical_clusters = self.registry.account_clusters(account).await?;
        let workspaces: BTreeSet<&str> = logical_clusters.iter().map(|name| workspace_of(name)).collect();
        let mut clusters = workspaces.into_iter().flat_map(|workspace| self.clusters.store().in_cluster(workspace));
        Ok(clusters.any(|cluster| {
            let provider = cluster.spec.nodes.provider.unwrap_or(renting.default_source());
            cluster.is_running() && provider != NodeSource::Local
        }))
    }
}
