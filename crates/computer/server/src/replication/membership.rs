//! Joins the replicas, with the checks that can refuse a start.

use super::address::{self, Target};
use super::flags::{SameFlags, SupportedRelease};
use super::locks::{self, ExclusiveLocks, OwnLock};
use super::migration;
use crate::config::{Config, ReplicaCheck};
use anyhow::{Context, Result};
use replicas::{Admission, Phase, Replica, Table};
use runtime::TaskSet;
use server_base::peers::Peers;
use std::sync::Arc;
use store::Store;
use stored_files::ClustersDirectory;

const CANNOT_JOIN: &str = "cannot join the replicas";
/// The shared settings of the releases in which these components were optional. A replica takes them from the others,
/// which refuse one that differs, so that it can join with or without the flags.
const RETIRED_SETTINGS: [&str; 2] =
    ["pass --ingress-listen to all replicas or to none", "pass --gateway-listen to all replicas or to none"];

/// Ends a replica's heartbeats with the server. The API server's handlers can keep the replica itself in memory.
pub(crate) struct Membership {
    pub(crate) replica: Replica,
    admission: Admission,
    needs_address_check: bool,
    is_first_after_migration: bool,
    /// It is released after the last heartbeat.
    _lock: Option<OwnLock>,
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.replica.abandon();
    }
}

impl Membership {
    /// Makes the checks that need no API server, and joins.
    pub(super) async fn join(config: &Config, store: &Arc<dyn Store>, mut own: replicas::Options) -> Result<Self> {
        let is_skipped = |check| config.skipped_replica_checks.contains(&check);
        let first_replica = migration::first_replica(&**store).await?;
        if !is_skipped(ReplicaCheck::Migration) {
            migration::require_first(first_replica.as_deref(), &own.name).context(CANNOT_JOIN)?;
        }

        let mut admission = Admission::new(store.clone(), &own.name);
        let table = admission.table().await.context(CANNOT_JOIN)?;
        adopt_retired_settings(&mut own, &table);

        let mut exclusive_locks = None;
        let mut lock = None;
        if config.volumes.max_cluster_bytes > 0 || config.renting.is_enabled() || config.cloud.is_some() {
            let directory = ClustersDirectory::new(&config.state_dir);
            lock = OwnLock::take(&directory, &own.name).await?;
            exclusive_locks = Some(ExclusiveLocks { directory, shared_settings: own.shared_settings.clone() });
        }
        if lock.is_some() {
            own.shared_flags.insert(locks::HOLDS_LOCK.to_owned(), String::new());
        }
        let same_flags = SameFlags(own.shared_flags.clone());

        // A restart must not wait for other replicas, because this one's clusters are not served meanwhile.
        let previous_run = table.members.get(&own.name);
        let is_restart = previous_run.is_some_and(|run| run.phase == Phase::Ready && run.address == own.address);
        // A replica that is refused here never enters the table, where it could make others fail their checks.
        compare(&mut admission, exclusive_locks.as_ref(), &same_flags).await?;

        let url = config.storage.url.clone().context("replicas need an external store")?;
        // The keys of leases are not encrypted, so this client needs no key.
        let connect = move || async move { store_drivers::open_without_feed(&url).await };
        let mut membership = Self {
            replica: Replica::join_isolated(store.clone(), own, connect).await.context(CANNOT_JOIN)?,
            admission,
            needs_address_check: !is_restart && !is_skipped(ReplicaCheck::Address),
            is_first_after_migration: first_replica.is_some(),
            _lock: lock,
        };
        // Another replica may have joined at the same time.
        if let Err(error) = compare(&mut membership.admission, exclusive_locks.as_ref(), &same_flags).await {
            membership.replica.leave().await;
            return Err(error);
        }
        Ok(membership)
    }

    /// Tests this replica's address, and admits the replicas that a migration has kept out. The API server must be
    /// running, and this host's VMs and disks must be in the store.
    pub(crate) async fn finish_start(&mut self, config: &Config, peers: &Peers, tasks: &TaskSet) -> Result<()> {
        let options = self.replica.options();
        let own = Target { name: options.name.clone(), address: options.address.clone() };
        address::serve(peers, &own.name, tasks);
        let is_explicit = config.replicas.address.is_some();
        if self.needs_address_check
            && let Err(error) = address::check(&mut self.admission, peers, &own, is_explicit).await
        {
            self.replica.leave().await;
            return Err(error.context(CANNOT_JOIN));
        }
        if self.is_first_after_migration {
            migration::finish(&*self.replica.store()).await?;
        }
        Ok(())
    }
}

fn adopt_retired_settings(own: &mut replicas::Options, table: &Table) {
    for setting in RETIRED_SETTINGS {
        if table.members.iter().any(|(name, other)| *name != own.name && other.shared_settings.contains_key(setting)) {
            own.shared_settings.insert(setting.to_owned(), String::new());
        }
    }
}

async fn compare(admission: &mut Admission, locks: Option<&ExclusiveLocks>, flags: &SameFlags) -> Result<()> {
    admission.require(&SupportedRelease).await.context(CANNOT_JOIN)?;
    if let Some(locks) = locks {
        admission.require(locks).await.context(CANNOT_JOIN)?;
    }
    admission.require(flags).await.context(CANNOT_JOIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_replica_joins_those_of_an_earlier_release_with_and_without_a_gateway() {
        let with_gateway = json!({"pass --gateway-listen to all replicas or to none": ""});
        for (name, settings, expected) in [
            ("other", json!({}), json!({})),
            ("other", with_gateway.clone(), with_gateway.clone()),
            ("own", with_gateway, json!({})),
        ] {
            let member = json!({
                "process": "", "address": "", "leaseMillis": 1, "phase": "Ready", "shards": [0], "sharedSettings": settings,
            });
            let mut table = Table::default();
            table.members.insert(name.to_owned(), serde_json::from_value(member).unwrap());
            let mut own = replicas::Options::new("own", "127.0.0.1:1");
            adopt_retired_settings(&mut own, &table);
            assert_eq!(json!(own.shared_settings), expected, "{name}");
        }
    }
}
