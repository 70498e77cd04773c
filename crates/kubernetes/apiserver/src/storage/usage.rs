//! Counts the stored and decoded size of each account's objects and its nested workspaces, and enforces their limits.
//!
//! The count is not persisted, because a shared counter key would serialize all writes of an account. An account's
//! first write scans its objects, later writes update the result, and an idle account's count is evicted.
//!
//! An account is a user who can own several clusters, and its in-memory count is called a *meter*. The *reserve* is
//! extra space above the limit. It is available to writes that keep existing workloads running, such as status updates.

mod copies;
mod counts;
mod scan;
mod sizes;

pub(crate) use counts::Footprint;
pub(crate) use sizes::SizeClasses;

use super::custom_kinds::is_custom;
use super::decoded::DecodedSize;
use super::objects::CommitResult;
use super::tenancy::{Account, Key};
use super::{Kind, LogicalClusterRecord, Storage, keys, store_error};
use crate::concurrency::budget::{Budget, Purpose};
use crate::routing::Router;
use api::account::{is_workspace, max_memory_bytes, max_workspaces, owning_account};
use apimachinery::quantity::{Format, Quantity};
use apimachinery::status::ApiError;
use bytes::Bytes;
use counts::Usage;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store::keys::KeyKind;
use store::{Entry, Op, Revision, Txn};
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// How long the meter of an inactive account stays in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a replica uses its count for an account whose writes go to another replica.
const REMOTE_METER_TTL: Duration = Duration::from_secs(10);
/// The reserve is a quarter of the limit, but at least this size.
const MIN_RESERVE_BYTES: u64 = 1 << 20;

/// The objects in a workspace that do not count. Other limits bound their number, and the server writes most of them.
const UNMETERED_PREFIXES: [&str; 2] = ["r/socialweb.computer/", "r/core.kcp.io.internal.socialweb.computer/"];
/// The exceptions to [`UNMETERED_PREFIXES`]: the objects of the market that tenants write.
const METERED_PREFIXES: [&str; 6] = [
    "r/socialweb.computer/atprotorecords/",
    "r/socialweb.computer/atprotorecordwatches/",
    "r/socialweb.computer/computecontracts/",
    "r/socialweb.computer/ephemeralinfras/",
    "r/socialweb.computer/eventsources/",
    "r/socialweb.computer/infras/",
];

/// The account that pays for the object or the resource with this key in a logical cluster.
pub(crate) fn metered_account<'a>(cluster: &'a str, key: &[u8]) -> Option<&'a str> {
    let is_under = |prefixes: &[&str]| prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
    let is_unmetered = || is_under(&UNMETERED_PREFIXES) && !is_under(&METERED_PREFIXES);
    owning_account(cluster).filter(|_| !is_workspace(cluster) || !is_unmetered())
}

/// How far a write may raise an account's usage. A write that does not raise it is always accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowance {
    Limit,
    /// The limit plus half of the reserve.
    HalfReserve,
    /// The limit plus the reserve.
    Reserve,
    Unlimited,
}

impl Allowance {
    fn ceiling(self, limit: u64) -> u64 {
        let reserve = (limit / 4).max(MIN_RESERVE_BYTES);
        match self {
            Self::Limit => limit,
            Self::HalfReserve => limit.saturating_add(reserve / 2),
            Self::Reserve => limit.saturating_add(reserve),
            Self::Unlimited => u64::MAX,
        }
    }
}

type SharedMeter = Arc<OnceCell<Meter>>;

/// Keeps an account's meter in memory while it counts objects that a new scan would not find.
pub(crate) struct Reservation {
    _meter: SharedMeter,
}

/// The meters of the active accounts, with the time of their last use. The router is set if the server has replicas.
#[derive(Default)]
pub(super) struct Meters(Mutex<BTreeMap<String, (SharedMeter, Instant, Validity)>>, OnceLock<Arc<dyn Router>>);

/// A meter is exact only while all of the account's writes pass through this process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Validity {
    Always,
    /// While this replica owns the account through the route with this ID.
    Route(u64),
    Until(Instant),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Request,
    /// A periodic measurement, which must not keep the meter of an idle account in memory.
    Measurement,
}

impl Meters {
    /// Returns an account's meter, which is not evicted while the caller holds it. Otherwise, a second scan could start
    /// during the caller's write and miss that write.
    fn acquire(&self, account: &str) -> SharedMeter {
        self.acquire_for(account, Use::Request)
    }

    fn acquire_for(&self, account: &str, purpose: Use) -> SharedMeter {
        let (mut meters, now) = (self.0.lock(), Instant::now());
        let current = match self.1.get().map(|router| router.route(account)) {
            None => Validity::Always,
            Some(Some(route)) if route.remote.is_none() => Validity::Route(route.id),
            Some(_) => Validity::Until(now + REMOTE_METER_TTL),
        };
        let (meter, last_used, validity) =
            meters.entry(account.to_owned()).or_insert_with(|| (Arc::default(), now, current));
        let is_valid = match (*validity, current) {
            (Validity::Until(expiry), Validity::Until(_)) => now < expiry,
            (earlier, current) => earlier == current,
        };
        if !is_valid {
            (*meter, *validity) = (Arc::default(), current);
        }
        if purpose == Use::Request {
            *last_used = now;
        }
        Arc::clone(meter)
    }

    pub(super) fn sweep(&self) {
        self.0.lock().retain(|_, (meter, used, _)| Arc::strong_count(meter) > 1 || used.elapsed() < IDLE_TIMEOUT);
    }
}

struct Meter {
    /// The store revision at which the initial scan counted the objects.
    scanned_at: Revision,
    usage: Mutex<Usage>,
}

/// The limits of an account that its meter enforces.
#[derive(Clone, Copy)]
struct Limits {
    stored_bytes: u64,
    memory_bytes: u64,
    workspaces: u64,
}

impl Meter {
    /// Adds `growth`, or fails if a count would grow beyond what `allowance` permits.
    fn charge(&self, cluster: &str, growth: Footprint, limits: Limits, allowance: Allowance) -> Result<(), ApiError> {
        let mut usage = self.usage.lock();
        let (used, total) = (usage.total, usage.total + growth);
        if growth.stored > 0 && total.stored > allowance.ceiling(limits.stored_bytes) {
            return Err(exceeded(growth.stored, used.stored, limits.stored_bytes));
        }
        if growth.cached > 0 && total.cached > allowance.ceiling(Purpose::Objects.share(limits.memory_bytes)) {
            return Err(Purpose::Objects.exceeded(growth.cached, used.cached, limits.memory_bytes));
        }
        usage.add(cluster, growth);
        Ok(())
    }

    /// Counts one more workspace. Returns false if the account already has `limit`.
    fn add_workspace(&self, limit: u64) -> bool {
        let mut usage = self.usage.lock();
        let has_room = usage.workspaces < limit;
        usage.workspaces += u64::from(has_room);
        has_room
    }
}

/// The change that a transaction makes to one object.
struct Resize {
    /// The object's logical cluster. The initial objects of a new workspace are outside the transaction's own cluster.
    cluster: String,
    key: Bytes,
    before: Footprint,
    after: Footprint,
}

impl Storage {
    /// Makes the meters follow the ownership of their accounts.
    pub(crate) fn set_router(&self, router: Arc<dyn Router>) {
        self.0.meters.1.get_or_init(|| router);
    }

    /// The size of the objects in an account's clusters and workspaces.
    pub(crate) async fn footprint(&self, account: &str) -> Result<Footprint, ApiError> {
        let shared = self.0.meters.acquire(account);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        Ok(meter.usage.lock().total)
    }

    /// The accounts that have a meter. Each write to an account's objects keeps it for [`IDLE_TIMEOUT`].
    pub(crate) fn metered_accounts(&self) -> Vec<String> {
        self.0.meters.0.lock().keys().cloned().collect()
    }

    pub(crate) fn has_meter(&self, account: &str) -> bool {
        self.0.meters.0.lock().contains_key(account)
    }

    /// The stored size of an account's objects, by logical cluster. This does not count as activity of the account.
    pub(crate) async fn stored_bytes_by_cluster(&self, account: &str) -> Result<BTreeMap<String, u64>, ApiError> {
        let shared = self.0.meters.acquire_for(account, Use::Measurement);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        Ok(meter.usage.lock().stored_by_cluster())
    }

    /// The decoded size of the objects of all accounts that have a meter.
    pub(crate) fn metered_cached_bytes(&self) -> u64 {
        let meters = self.0.meters.0.lock();
        meters.values().filter_map(|(meter, ..)| meter.get()).map(|meter| meter.usage.lock().total.cached).sum()
    }

    /// The stored sizes of a cluster's objects of one kind, or `None` if the cluster belongs to no account.
    pub(crate) async fn object_sizes(&self, cluster: &str, kind: &Kind) -> Result<Option<SizeClasses>, ApiError> {
        let Some(account) = owning_account(cluster) else { return Ok(None) };
        let shared = self.0.meters.acquire(account);
        // Boxed, so that the futures of lists stay small.
        let meter = shared.get_or_try_init(|| Box::pin(self.scan_account(account))).await?;
        Ok(Some(meter.usage.lock().sizes(cluster, &[kind.key_prefix(), cluster, "/"].concat())))
    }

    /// The memory budget of the account that owns `cluster`, if there is one.
    pub(crate) async fn budget(&self, cluster: &str) -> Result<Option<Budget>, ApiError> {
        let Some(account) = owning_account(cluster) else { return Ok(None) };
        match self.budgets().current(account) {
            Some(budget) => Ok(Some(budget)),
            None => Ok(Box::pin(self.read_account(account)).await?.map(|(_, budget)| budget)),
        }
    }

    /// Reads an account, and applies its current limit to its memory budget.
    pub(crate) async fn read_account(&self, account: &str) -> Result<Option<(Account, Budget)>, ApiError> {
        let Some(record) = self.tenancy_record::<Account>(Key::Account { account }).await? else { return Ok(None) };
        let limit = max_memory_bytes(&record.annotations).unwrap_or_else(|| self.budgets().default_limit());
        Ok(Some((record, self.budgets().set_limit(account, limit))))
    }

    async fn meter_limits(&self, account: &str) -> Result<Limits, ApiError> {
        Ok(match self.read_account(account).await? {
            Some((Account { annotations, .. }, budget)) => Limits {
                stored_bytes: self.default_account_limits().with_overrides(&annotations).stored_bytes,
                memory_bytes: budget.limit(),
                workspaces: max_workspaces(&annotations),
            },
            None => Limits { stored_bytes: u64::MAX, memory_bytes: u64::MAX, workspaces: 0 },
        })
    }

    /// Like [`Self::commit`], and charges the change in size to the cluster's account, if it has one. Not cancel safe.
    pub(crate) async fn commit_metered(
        &self,
        record: &LogicalClusterRecord,
        mut txn: Txn,
        allowance: Allowance,
    ) -> Result<CommitResult, ApiError> {
        let Some(account) = owning_account(&record.name) else { return self.commit(record, txn).await };
        let limits = self.meter_limits(account).await?;
        let shared = self.0.meters.acquire(account);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        let resizes = self.resizes(&record.name, &txn, allowance).await?;
        let kind_record = Footprint { stored: self.record_custom_kind(&record.name, &mut txn).await?, cached: 0 };
        let before = resizes.iter().fold(Footprint::default(), |sum, resize| sum + resize.before);
        let after = resizes.iter().fold(kind_record, |sum, resize| sum + resize.after);
        let growth = after.saturating_sub(before);
        meter.charge(&record.name, growth, limits, allowance)?;
        let (adds_workspace, removes_workspace) =
            if is_workspace(&record.name) { member_changes(account, &txn) } else { (false, false) };
        if adds_workspace && !meter.add_workspace(limits.workspaces) {
            meter.usage.lock().subtract(&record.name, growth);
            return Err(too_many_workspaces(limits.workspaces));
        }
        let result = self.commit(record, txn).await;
        let committed = matches!(result, Ok(CommitResult::Done(_)));
        // After a commit, subtract what the write freed. After a failure, undo the charges above.
        let mut usage = meter.usage.lock();
        usage.subtract(&record.name, if committed { before.saturating_sub(after) } else { growth });
        usage.workspaces =
            usage.workspaces.saturating_sub((if committed { removes_workspace } else { adds_workspace }).into());
        for Resize { cluster, key, before, after } in resizes.into_iter().filter(|_| committed) {
            if cluster != record.name {
                usage.add(&record.name, before);
                usage.subtract(&record.name, after);
                usage.add(&cluster, after);
                usage.subtract(&cluster, before);
            }
            usage.resize_entry(&cluster, &key, before.stored, after.stored);
        }
        result
    }

    /// Subtracts an entry, or with `None` the whole cluster, that was deleted at `revision` without
    /// [`Self::commit_metered`].
    pub(crate) async fn refund(&self, cluster: &str, entry: Option<&Entry>, revision: Revision) {
        let Some(account) = owning_account(cluster).filter(|id| self.0.meters.0.lock().contains_key(*id)) else {
            return;
        };
        let shared = self.0.meters.acquire(account);
        // If this scan fails, the next one sees the deletion.
        if let Ok(meter) = shared.get_or_try_init(|| self.scan_account(account)).await
            && meter.scanned_at < revision
        {
            let Some(entry) = entry else { return meter.usage.lock().remove_cluster(cluster) };
            let (footprint, _) = self.measure(&entry.key, &entry.value);
            let mut usage = meter.usage.lock();
            usage.subtract(cluster, footprint);
            usage.resize_entry(cluster, &entry.key, footprint.stored, 0);
        }
    }

    fn measure(&self, key: &[u8], value: &Bytes) -> (Footprint, DecodedSize) {
        let decoded = DecodedSize::of_entry(self.definitions(), key, value);
        (Footprint { stored: (key.len() + value.len()) as u64, cached: decoded.cached }, decoded)
    }

    /// The size of a transaction's objects before and after it. If one changes after this read, the commit conflicts.
    /// Fails with 413 if one grows beyond the maximum decoded size, unless the write is always accepted.
    async fn resizes(&self, cluster: &str, txn: &Txn, allowance: Allowance) -> Result<Vec<Resize>, ApiError> {
        let mut resizes = Vec::new();
        for op in &txn.ops {
            let (key, value) = match op {
                Op::Put { key, value } => (key, Some(value)),
                Op::Delete { key } => (key, None),
                Op::DeleteRange { .. } => continue,
            };
            let relative = key.strip_prefix(keys::OBJECTS_PREFIX.as_bytes()).unwrap_or_default();
            let owner = relative.split(|byte| *byte == b'/').nth(2).and_then(|name| std::str::from_utf8(name).ok());
            let owner = owner.or_else(|| KeyKind::KeptValues.cluster_of(key));
            let Some(owner) = owner.filter(|owner| metered_account(owner, key) == owning_account(cluster)) else {
                continue;
            };
            let current = self.store().get(key, None).await.map_err(store_error)?;
            let (before, decoded_before) = current.map(|entry| self.measure(key, &entry.value)).unwrap_or_default();
            let (after, decoded_after) = value.map(|value| self.measure(key, value)).unwrap_or_default();
            if allowance != Allowance::Unlimited {
                decoded_after.check(decoded_before)?;
            }
            resizes.push(Resize { cluster: owner.to_owned(), key: key.clone(), before, after });
        }
        Ok(resizes)
    }

    /// If `txn` writes the cluster's first object of a custom kind, adds a [`Key::CustomKind`] entry with the kind's
    /// key prefix. Scans use it to find the objects even after their CRD was force-deleted. Returns the bytes added.
    async fn record_custom_kind(&self, cluster: &str, txn: &mut Txn) -> Result<u64, ApiError> {
        let prefix = txn.ops.iter().find_map(|op| match op {
            Op::Put { key, .. } if is_custom(self.definitions(), key) => Some(keys::cluster_prefix_of(key)),
            _ => None,
        });
        let Some(prefix) = &prefix else { return Ok(0) };
        let key = Key::CustomKind { cluster, prefix };
        if self.tenancy_entry(key).await?.is_some() {
            return Ok(0);
        }
        let (key, value) = (key.bytes(), serde_json::to_vec(prefix).map_err(ApiError::internal)?);
        let size = key.len() + value.len();
        txn.ops.push(Op::Put { key, value: value.into() });
        Ok(size as u64)
    }
}

/// Whether a transaction adds a Workspace to an account, and whether it removes one.
fn member_changes(account: &str, txn: &Txn) -> (bool, bool) {
    let prefix = Key::Member { account, workspace: "" }.bytes();
    (
        txn.ops.iter().any(|op| matches!(op, Op::Put { key, .. } if key.starts_with(&prefix))),
        txn.ops.iter().any(|op| matches!(op, Op::Delete { key } if key.starts_with(&prefix))),
    )
}

fn too_many_workspaces(limit: u64) -> ApiError {
    let message = format!(
        "the account has its maximum of {limit} workspace(s); delete one, or ask the operator to raise the limit"
    );
    ApiError::new(403, "Forbidden", message)
}

fn exceeded(growth: u64, used: u64, limit: u64) -> ApiError {
    let limit = Quantity::from_units(i64::try_from(limit).unwrap_or(i64::MAX), Format::BinarySi);
    let message = format!(
        "{growth} more bytes would exceed the account's limit of {limit} for stored objects ({used} bytes in use across \
         its clusters); delete objects, or ask the operator to raise the limit"
    );
    ApiError::new(403, "Forbidden", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_idle_meters_are_evicted() {
        let meters = Meters::default();
        let _held = meters.acquire("held");
        meters.acquire("idle");
        tokio::time::advance(IDLE_TIMEOUT).await;
        meters.acquire("recent");
        meters.acquire_for("idle", Use::Measurement);
        meters.sweep();
        assert!(meters.0.lock().keys().eq(["held", "recent"]));
    }
}
