//! Records the node time, storage and traffic of accounts by month, in records that outlive clusters and accounts.
//!
//! A running node and the current size of storage are *open periods*: the store holds their start, and a report adds
//! the time since then. The transaction that ends a period moves its time to the monthly records. An idle account
//! therefore needs no writes, and no failover can lose or repeat a period.

mod report;
mod update;

use self::update::Update;
use super::{Registry, Transaction};
use crate::storage::tenancy::{ClusterSize, JoinedNodes, Key, NodeRun, StorageSizes, decode};
use api::account::{Month, MonthlyUsage, OUTSIDE_CLUSTERS, ROOT, StorageSize, Traffic};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// A node whose last heartbeat is older than this counts as lost.
const HEARTBEAT_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// Returns the end of a node's open period: its last heartbeat if it was lost in an outage of the server, and otherwise `now`.
///
/// A cluster's owner can write its Leases, so a heartbeat shortens only the period in which the server started.
fn period_end(since: Timestamp, heartbeat: Option<Timestamp>, started_at: Timestamp, now: Timestamp) -> Timestamp {
    match heartbeat {
        Some(heartbeat) if since < started_at && now.duration_since(heartbeat) > HEARTBEAT_TIMEOUT => {
            heartbeat.max(since).min(now)
        }
        _ => now,
    }
}

/// Returns when a node last renewed its Lease. An unreadable Lease must not keep the node from being released.
async fn last_heartbeat(registry: &Registry, cluster: &str, node: &str) -> Option<Timestamp> {
    let leases = GroupResource { group: "coordination.k8s.io".into(), resource: "leases".into() };
    let lease = registry.reader().get(cluster, &leases, Some("kube-node-lease"), node).await.ok()??;
    lease["spec"]["renewTime"].as_str()?.parse().ok()
}

/// Adds the run of a node that is released or lost to the records of an account ID.
pub(super) async fn end_run(
    transaction: &mut Transaction<'_>,
    account: &str,
    cluster: &str,
    node: &str,
    run: &NodeRun,
) -> Result<(), ApiError> {
    let heartbeat = last_heartbeat(transaction.registry, cluster, node).await;
    let mut update = Update::new(transaction.registry, account).await?;
    update.now = period_end(run.since, heartbeat, transaction.registry.0.started_at, update.now);
    update.add_period(run.since, |usage, millis| usage.add_node_time(&run.group, millis)).await?;
    update.add_to(transaction);
    Ok(())
}

/// Ends the period of an account's storage in the transaction that removes the account.
pub(super) async fn end_storage(transaction: &mut Transaction<'_>, account: &str) -> Result<(), ApiError> {
    let mut update = Update::new(transaction.registry, account).await?;
    end_sizes(&mut update, account).await?;
    update.push(Key::StorageSizes { account }.delete());
    update.add_to(transaction);
    Ok(())
}

async fn end_sizes(update: &mut Update<'_>, account: &str) -> Result<(), ApiError> {
    let entry = update.lock(Key::StorageSizes { account }).await?;
    // A corrupt record must not keep the account from being deleted. The caller replaces it.
    let Some(Ok(sizes)) = entry.as_ref().map(decode::<StorageSizes>) else { return Ok(()) };
    update.add_period(sizes.since, |usage, millis| add_sizes(usage, &sizes, millis)).await
}

fn add_sizes(usage: &mut MonthlyUsage, sizes: &StorageSizes, millis: u64) {
    for cluster in sizes.clusters.values() {
        usage.add_storage(&cluster.name, cluster.size, millis);
    }
}

impl Registry {
    /// Lists the account IDs whose objects this process has read or written in the last two minutes.
    pub fn active_accounts(&self) -> Vec<String> {
        self.storage().metered_accounts()
    }

    /// Counts the objects of an account ID unless it is active, so that [`Self::record_storage`] notices expired Events.
    pub async fn count_objects(&self, account: &str) -> Result<(), ApiError> {
        self.storage().stored_bytes_by_cluster(account).await.map(drop)
    }

    /// Moves the time of an account ID's running nodes to its records, for the periods that began before `before`. A
    /// restored server has no nodes, and would otherwise lack all of their time.
    ///
    /// # Errors
    /// If the store fails, or another replica has changed the records meanwhile.
    pub async fn record_node_time(&self, account: &str, before: Timestamp) -> Result<(), ApiError> {
        for cluster in self.account_clusters(account).await? {
            for (node, run) in self.storage().joined_nodes(&cluster).await?.runs {
                if run.since < before {
                    self.record_run(account, &cluster, &node).await?;
                }
            }
        }
        Ok(())
    }

    async fn record_run(&self, account: &str, cluster: &str, node: &str) -> Result<(), ApiError> {
        let key = Key::Nodes { cluster };
        let heartbeat = last_heartbeat(self, cluster, node).await;
        let mut update = Update::new(self, account).await?;
        let Some(entry) = update.lock(key).await? else { return Ok(()) };
        let mut nodes: JoinedNodes = decode(&entry)?;
        let Some(run) = nodes.runs.get_mut(node) else { return Ok(()) };
        update.now = period_end(run.since, heartbeat, self.0.started_at, update.now);
        let group = &run.group;
        update.add_period(run.since, |usage, millis| usage.add_node_time(group, millis)).await?;
        run.since = run.since.max(update.now).max(self.0.started_at);
        update.push(key.put(&nodes)?);
        if update.commit().await? { Ok(()) } else { Err(concurrent_change()) }
    }

    /// Records the current storage of an account ID, if it has changed. `volume_bytes` has the size of the files of each
    /// logical cluster, and under the account ID that of its registry. No cluster wakes from hibernation.
    ///
    /// # Errors
    /// If the store fails, or another replica has changed the records meanwhile.
    pub async fn record_storage(&self, account: &str, volume_bytes: &BTreeMap<String, u64>) -> Result<(), ApiError> {
        let key = Key::StorageSizes { account };
        let entry = self.storage().tenancy_entry(key).await?;
        let recorded: StorageSizes = entry.and_then(|entry| decode(&entry).ok()).unwrap_or_default();
        let clusters = self.measure(account, volume_bytes, &recorded).await?;
        if clusters == recorded.clusters {
            return Ok(());
        }
        let mut update = Update::new(self, account).await?;
        if !update.require_account() {
            return Ok(());
        }
        end_sizes(&mut update, account).await?;
        update.push(key.put(&StorageSizes { since: update.now, clusters })?);
        if update.commit().await? { Ok(()) } else { Err(concurrent_change()) }
    }

    async fn measure(
        &self,
        account: &str,
        volume_bytes: &BTreeMap<String, u64>,
        recorded: &StorageSizes,
    ) -> Result<BTreeMap<String, ClusterSize>, ApiError> {
        let mut names = self.account_cluster_names(account).await?;
        names.insert(account.to_owned(), OUTSIDE_CLUSTERS.to_owned());
        let is_all_recorded = names.keys().all(|cluster| recorded.clusters.contains_key(cluster));
        let mut object_bytes: BTreeMap<&str, u64> = BTreeMap::new();
        if account == ROOT {
            // The operator's objects are not metered, and it can have thousands of clusters without files.
            names.retain(|cluster, _| volume_bytes.get(cluster).is_some_and(|bytes| *bytes > 0));
        } else if is_all_recorded && !self.storage().has_meter(account) {
            // The objects of an idle account have not been written since their last measurement.
            let sizes = recorded.clusters.iter();
            object_bytes.extend(sizes.map(|(cluster, entry)| (cluster.as_str(), entry.size.object_kib << 10)));
        } else {
            for (cluster, bytes) in self.storage().stored_bytes_by_cluster(account).await? {
                let owner = names.get_key_value(&cluster).map_or(account, |(cluster, _)| cluster.as_str());
                *object_bytes.entry(owner).or_default() += bytes;
            }
        }
        let mut clusters = BTreeMap::new();
        for (cluster, name) in &names {
            let size = StorageSize::from_bytes(
                volume_bytes.get(cluster).copied().unwrap_or(0),
                object_bytes.get(cluster.as_str()).copied().unwrap_or(0),
            );
            clusters.insert(cluster.clone(), ClusterSize { name: name.clone(), size });
        }
        Ok(clusters)
    }

    /// Moves `traffic`, which is by the name of a Cluster, to the current month of an account ID.
    ///
    /// # Errors
    /// If the store fails. `traffic` is then unchanged, unless the write may have been applied: repeating that could
    /// count it twice.
    pub async fn record_traffic(&self, account: &str, traffic: &mut BTreeMap<String, Traffic>) -> Result<(), ApiError> {
        let mut update = Update::new(self, account).await?;
        let add = |usage: &mut MonthlyUsage| {
            for (cluster, amount) in traffic.iter() {
                usage.add_traffic(cluster, *amount);
            }
        };
        update.change_month(Month::of(Timestamp::now()), add).await?;
        let in_flight = std::mem::take(traffic);
        if update.commit().await? {
            return Ok(());
        }
        *traffic = in_flight;
        Err(concurrent_change())
    }
}

fn concurrent_change() -> ApiError {
    ApiError::new(409, "Conflict", "another replica has changed the account's usage meanwhile")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_time_of_a_node_that_was_lost_in_an_outage_ends_at_its_last_heartbeat() {
        for (case, since, heartbeat, end) in [
            ("lost", 100, Some(327), 327),
            ("lost before the last record", 100, Some(50), 100),
            ("survived", 100, Some(890), 900),
            ("a clock that is ahead", 100, Some(999), 900),
            ("no Lease", 100, None, 900),
            ("the owner has backdated the Lease", 870, Some(327), 900),
        ] {
            assert_eq!(period_end(at(since), heartbeat.map(at), at(870), at(900)), at(end), "{case}");
        }
    }
}
