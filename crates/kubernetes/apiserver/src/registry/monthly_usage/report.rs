//! Reports the usage of a month, including the open periods, and compares it with the monthly limits.

use super::update::{is_empty, set_owner};
use super::{add_sizes, last_heartbeat, period_end};
use crate::registry::Registry;
use crate::storage::store_error;
use crate::storage::tenancy::{Account, JoinedNodes, Key, StorageSizes, decode};
use api::account::{
    LimitState, LimitStatus, Month, MonthlyLimits, MonthlyResource, MonthlyUsage, ROOT, UsageReport, account_of,
};
use apimachinery::status::ApiError;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use store::{Entry, KeyRange, RangeOptions, Revision};

impl Registry {
    /// Returns the usage of one account ID, or of all accounts but the operator's, from one snapshot of the store.
    pub async fn usage_report(&self, month: Month, account: Option<&str>) -> Result<UsageReport, ApiError> {
        // No account ID is a prefix of another.
        let account = account.unwrap_or_default();
        let range = KeyRange::prefix(Key::Usage { month, account }.bytes());
        let finished = self.storage().store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        let snapshot = Snapshot { registry: self, revision: finished.revision, now: Timestamp::now(), month };
        let mut accounts = BTreeMap::new();
        for entry in &finished.entries {
            let usage: MonthlyUsage = decode(entry)?;
            accounts.insert(usage.account.clone(), usage);
        }
        if account == ROOT {
            let usage = accounts.entry(ROOT.to_owned()).or_default();
            set_owner(usage, ROOT, None);
            snapshot.add_open_periods(usage, ROOT).await?;
        } else {
            accounts.remove(ROOT);
        }
        for entry in snapshot.entries(Key::Account { account }).await? {
            let key = String::from_utf8_lossy(&entry.key);
            let account = key.rsplit('/').next().unwrap_or_default();
            let usage = accounts.entry(account.to_owned()).or_default();
            set_owner(usage, account, Some(&decode(&entry)?));
            snapshot.add_open_periods(usage, account).await?;
        }
        Ok(UsageReport::new(month, accounts.into_values().filter(|usage| !is_empty(usage)).collect()))
    }

    /// Replaces the monthly limits of the accounts whose Workspaces do not override them.
    pub fn set_monthly_limits(&self, limits: MonthlyLimits) {
        self.storage().set_default_monthly_limits(limits);
    }

    /// Compares the current month of an account ID with each monthly limit that it has.
    pub async fn monthly_limits(&self, account: &str) -> Result<Vec<LimitStatus>, ApiError> {
        let Some(record) = self.storage().tenancy_record::<Account>(Key::Account { account }).await? else {
            return Ok(Vec::new());
        };
        let limits = self.storage().default_monthly_limits().with_overrides(&record.annotations);
        if limits == MonthlyLimits::default() {
            return Ok(Vec::new());
        }
        let mut report = self.usage_report(Month::of(Timestamp::now()), Some(account)).await?;
        Ok(limits.evaluate(&report.accounts.pop().unwrap_or_default()))
    }

    /// Whether the account of a logical cluster has reached its monthly limit on traffic.
    pub(crate) async fn is_out_of_traffic(&self, cluster: &str) -> Result<bool, ApiError> {
        let Some(account) = account_of(cluster) else { return Ok(false) };
        let record = self.storage().tenancy_record::<Account>(Key::Account { account }).await?;
        let state = record.map(|record| MonthlyResource::TrafficBytes.state_in(&record.annotations));
        Ok(state == Some(LimitState::Exhausted))
    }
}

struct Snapshot<'a> {
    registry: &'a Registry,
    revision: Revision,
    now: Timestamp,
    month: Month,
}

impl Snapshot<'_> {
    async fn add_open_periods(&self, usage: &mut MonthlyUsage, account: &str) -> Result<(), ApiError> {
        for cluster in self.clusters(account).await? {
            let nodes: Option<JoinedNodes> = self.record(Key::Nodes { cluster: &cluster }).await?;
            for (node, run) in nodes.unwrap_or_default().runs {
                let heartbeat = last_heartbeat(self.registry, &cluster, &node).await;
                let end = period_end(run.since, heartbeat, self.registry.0.started_at, self.now);
                let millis = self.month.millis_of(&(run.since.as_millisecond()..end.as_millisecond()));
                if millis > 0 {
                    usage.add_node_time(&run.group, millis);
                }
            }
        }
        if let Some(sizes) = self.record::<StorageSizes>(Key::StorageSizes { account }).await? {
            let millis = self.millis_since(sizes.since);
            if millis > 0 {
                add_sizes(usage, &sizes, millis);
            }
        }
        Ok(())
    }

    async fn clusters(&self, account: &str) -> Result<Vec<String>, ApiError> {
        if account == ROOT {
            return self.registry.account_clusters(ROOT).await;
        }
        self.entries(Key::Cluster { workspace: account, name: "" }).await?.iter().map(decode).collect()
    }

    fn millis_since(&self, start: Timestamp) -> u64 {
        self.month.millis_of(&(start.as_millisecond()..self.now.as_millisecond()))
    }

    async fn record<T: DeserializeOwned>(&self, key: Key<'_>) -> Result<Option<T>, ApiError> {
        let entry = self.registry.storage().store().get(&key.bytes(), Some(self.revision)).await;
        entry.map_err(store_error)?.as_ref().map(decode).transpose()
    }

    async fn entries(&self, prefix: Key<'_>) -> Result<Vec<Entry>, ApiError> {
        let range = KeyRange::prefix(prefix.bytes());
        let options = RangeOptions { at: Some(self.revision), limit: None };
        Ok(self.registry.storage().store().range(&range, options).await.map_err(store_error)?.entries)
    }
}
