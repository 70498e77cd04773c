//! Measures the storage and the traffic of accounts, and records on their Workspaces how close they are to their
//! monthly limits. The cluster controllers and the proxy act on that record, so it also holds after a failover.
//!
//! One task serves all accounts of this replica. It writes only when it finds a change.

mod schedule;
mod traffic;

use self::schedule::{Check, Schedule};
use self::traffic::TrafficRecorder;
use crate::components::Core;
use api::Workspace;
use api::account::{LimitState, LimitStatus, MonthlyResource, ROOT};
use apiserver::registry::Registry;
use controller_runtime::{Client, Informers, Patch};
use futures_util::{StreamExt as _, stream};
use owner_webhooks::{Notification, OwnerWebhooks};
use replicas::Shard;
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet, error_chain};
use serde_json::json;
use server_base::ownership::Ownership;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// Concurrent writes share an fsync.
const CONCURRENT_ACCOUNTS: usize = 8;
/// The pause after a pass, which limits the work that changes of objects can cause.
const PASS_PAUSE: Duration = Duration::from_millis(250);
/// How long a server that stops may take to record its last traffic.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time of a running node is recorded after this many intervals. A restored server lacks the rest.
const NODE_TIME_INTERVALS: u32 = 20;

struct Recorder {
    registry: Registry,
    root: Client,
    ownership: Ownership,
    state_dir: PathBuf,
    interval: Duration,
    schedule: Schedule,
    traffic: TrafficRecorder,
    webhooks: Arc<OwnerWebhooks>,
}

/// Starts the task. The caller starts the informers afterwards.
pub(crate) fn start(core: &Core, informers: &Informers, webhooks: Arc<OwnerWebhooks>, tasks: &mut TaskSet) {
    let registry = core.api.server.registry();
    let recorder = Arc::new(Recorder {
        traffic: TrafficRecorder::new(registry.clone(), core.api.tunnels.clone(), informers),
        registry,
        root: core.api.client.cluster(ROOT),
        ownership: core.peers.ownership.clone(),
        state_dir: core.config.state_dir.clone(),
        interval: core.config.usage.interval,
        schedule: Schedule::new(informers),
        webhooks,
    });
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("usage", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let recorder = recorder.clone();
        let shutdown = shutdown.clone();
        async move {
            shutdown.unless_triggered(recorder.run()).await;
            if tokio::time::timeout(LAST_WRITE_TIMEOUT, recorder.traffic.record()).await.is_err() {
                tracing::warn!("cannot record the last traffic of the accounts, because the store does not respond");
            }
            Ok(())
        }
    });
}

impl Recorder {
    async fn run(&self) {
        let mut ticks = tokio::time::interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut periodic_passes: u32 = 0;
        loop {
            let is_periodic = tokio::select! {
                biased;
                _ = ticks.tick() => true,
                () = self.schedule.changed() => false,
            };
            if is_periodic {
                self.schedule.add(self.traffic.record().await, Check::Limits);
                self.schedule.add(self.registry.active_accounts(), Check::Storage);
                self.schedule.add_periodic();
                periodic_passes = periodic_passes.wrapping_add(1);
                // The operator account has no limits to enforce and can have thousands of clusters, so it waits longer.
                if periodic_passes.is_multiple_of(NODE_TIME_INTERVALS) {
                    self.check_operator_account().await;
                }
            }
            self.check_due_accounts().await;
            tokio::time::sleep(PASS_PAUSE).await;
        }
    }

    async fn check_operator_account(&self) {
        if !self.ownership.owns(Shard::ROOT) || !self.schedule.take_operator() {
            return;
        }
        let node_time = self.record_node_time(ROOT).await;
        if let Err(error) = self.measure_storage(ROOT, Check::Storage).await.and(node_time) {
            tracing::warn!(error = error_chain(&*error), "cannot measure the usage of the operator account; retrying");
            self.schedule.add_operator();
        }
    }

    async fn check_due_accounts(&self) {
        let mut results = stream::iter(self.schedule.take_due())
            .map(|(account, check)| async move {
                let result = self.check_account(&account, check).await;
                (account, check, result)
            })
            .buffer_unordered(CONCURRENT_ACCOUNTS);
        let mut failed_accounts = 0;
        let mut last_error = None;
        while let Some((account, check, result)) = results.next().await {
            if let Err(error) = result {
                failed_accounts += 1;
                last_error = Some(format!("account {account}: {}", error_chain(&*error)));
                self.schedule.add([account], check);
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(failed_accounts, error, "cannot measure the usage of some accounts; retrying");
        }
    }

    async fn check_account(&self, account: &str, check: Check) -> Result<(), BoxError> {
        // The informer holds only the accounts of this replica.
        let Some(workspace) = self.schedule.workspace(account) else { return Ok(()) };
        // A failure of one part must not prevent the others.
        let limits = self.apply_limits(account, &workspace).await;
        let node_time = self.record_node_time(account).await;
        if check >= Check::Storage {
            self.measure_storage(account, check).await?;
        }
        node_time?;
        limits
    }

    async fn record_node_time(&self, account: &str) -> Result<(), BoxError> {
        let before = jiff::Timestamp::now().saturating_sub(self.interval.saturating_mul(NODE_TIME_INTERVALS))?;
        Ok(self.registry.record_node_time(account, before).await?)
    }

    async fn measure_storage(&self, account: &str, check: Check) -> Result<(), BoxError> {
        if check == Check::Recount {
            self.registry.count_objects(account).await?;
        }
        let registry_bytes = volumes::account_bytes(&self.state_dir, account, &[]).await?;
        let mut volume_bytes = BTreeMap::from([(account.to_owned(), registry_bytes)]);
        for cluster in self.registry.account_clusters(account).await? {
            let bytes = volumes::charged_bytes(&self.state_dir, std::slice::from_ref(&cluster)).await?;
            volume_bytes.insert(cluster, bytes);
        }
        Ok(self.registry.record_storage(account, &volume_bytes).await?)
    }

    async fn apply_limits(&self, account: &str, workspace: &Workspace) -> Result<(), BoxError> {
        let statuses = self.registry.monthly_limits(account).await?;
        for resource in MonthlyResource::ALL {
            let status: Option<&LimitStatus> = statuses.iter().find(|status| status.resource == *resource);
            let state = status.map_or(LimitState::Normal, |status| status.state);
            if state == workspace.limit_state(*resource) {
                continue;
            }
            let value = if state == LimitState::Normal { None } else { Some(state) };
            let metadata = json!({"uid": workspace.metadata.uid, "annotations": {resource.state_annotation(): value}});
            let name = workspace.metadata.name.as_deref().unwrap_or_default();
            self.root.patch::<Workspace>("", name, &Patch::Merge(json!({"metadata": metadata}))).await?;
            tracing::info!(account, did = workspace.did(), ?resource, ?state, "the state of a monthly limit changed");
            if state > workspace.limit_state(*resource)
                && let Some(status) = status
            {
                self.webhooks.notify(account, Notification::limit(status));
            }
        }
        Ok(())
    }
}
