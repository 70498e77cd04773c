//! Counts the bytes that each account stores and its nested workspaces, and enforces the limits on both.
//!
//! The count is not persisted, because a shared counter key would serialize all writes of an account. An account's
//! first write scans its objects, later writes update the result, and an idle account's count is evicted.
//!
//! An account is a user who can own several clusters, and its in-memory count is called a *meter*. The *reserve* is
//! extra space above the limit. It is available to writes that keep existing workloads running, such as status updates.

use super::custom_kinds::is_custom;
use super::objects::CommitResult;
use super::tenancy::{Account, Key};
use super::{LogicalClusterRecord, Storage, keys, store_error};
use crate::routing::Router;
use api::account::{account_of, is_workspace, max_workspaces, owning_account};
use apimachinery::quantity::{Format, Quantity};
use apimachinery::status::ApiError;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use store::{Entry, KeyRange, Op, RangeOptions, Revision, Txn};
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// How long the meter of an inactive account stays in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a replica uses its count for an account whose writes go to another replica.
const REMOTE_METER_TTL: Duration = Duration::from_secs(10);
/// The number of entries per read during a scan. It is small, because each entry can have several megabytes.
const SCAN_PAGE_ENTRIES: usize = 64;
/// The reserve is a quarter of the limit, but at least this size.
const MIN_RESERVE_BYTES: u64 = 1 << 20;

/// The objects in a workspace that do not count. Other limits bound their number, and the server writes most of them.
const UNMETERED_PREFIXES: [&str; 2] = ["r/socialweb.computer/", "r/core.kcp.io.internal.socialweb.computer/"];
/// The exceptions to [`UNMETERED_PREFIXES`]: Infra objects, which tenants write and no other limit bounds.
const METERED_PREFIXES: [&str; 2] = ["r/socialweb.computer/infras/", "r/socialweb.computer/ephemeralinfras/"];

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

impl Meters {
    /// Returns an account's meter, which is not evicted while the caller holds it. Otherwise, a second scan could start
    /// during the caller's write and miss that write.
    fn acquire(&self, account: &str) -> SharedMeter {
        let (mut meters, now) = (lock(&self.0), Instant::now());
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
        *last_used = now;
        Arc::clone(meter)
    }

    pub(super) fn sweep(&self) {
        lock(&self.0).retain(|_, (meter, used, _)| Arc::strong_count(meter) > 1 || used.elapsed() < IDLE_TIMEOUT);
    }
}

struct Meter {
    /// The store revision at which the initial scan counted the objects.
    scanned_at: Revision,
    usage: Mutex<Usage>,
}

/// The counts of an account, including the growth of writes in flight.
#[derive(Default)]
struct Usage {
    /// Bytes per logical cluster. No entry is zero.
    clusters: BTreeMap<String, u64>,
    total_bytes: u64,
    workspaces: u64,
}

impl Usage {
    fn add(&mut self, cluster: &str, bytes: u64) {
        if bytes > 0 {
            *self.clusters.entry(cluster.to_owned()).or_default() += bytes;
            self.total_bytes += bytes;
        }
    }

    fn subtract(&mut self, cluster: &str, bytes: u64) {
        let Some(used) = self.clusters.get_mut(cluster) else { return };
        let bytes = bytes.min(*used);
        (*used, self.total_bytes) = (*used - bytes, self.total_bytes - bytes);
        if *used == 0 {
            self.clusters.remove(cluster);
        }
    }
}

impl Meter {
    /// Adds `bytes`, or returns the current usage if the result would exceed `ceiling`.
    fn charge(&self, cluster: &str, bytes: u64, ceiling: u64) -> Result<(), u64> {
        let mut usage = lock(&self.usage);
        if bytes > 0 && usage.total_bytes + bytes > ceiling {
            return Err(usage.total_bytes);
        }
        usage.add(cluster, bytes);
        Ok(())
    }

    /// Counts one more workspace. Returns false if the account already has `limit`.
    fn add_workspace(&self, limit: u64) -> bool {
        let mut usage = lock(&self.usage);
        let has_room = usage.workspaces < limit;
        usage.workspaces += u64::from(has_room);
        has_room
    }
}

/// The sizes of a transaction's objects before and after it.
#[derive(Default)]
struct Sizes {
    before: u64,
    after: u64,
    /// The logical cluster and both sizes of each object that is outside the transaction's own cluster, as are the
    /// initial objects of a new workspace. They are included in the sums.
    elsewhere: Vec<(String, u64, u64)>,
}

impl Storage {
    /// Makes the meters follow the ownership of their accounts.
    pub(crate) fn set_router(&self, router: Arc<dyn Router>) {
        self.0.meters.1.get_or_init(|| router);
    }

    /// The size of the objects in an account's clusters and workspaces.
    pub(crate) async fn stored_bytes(&self, account: &str) -> Result<u64, ApiError> {
        let shared = self.0.meters.acquire(account);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        Ok(lock(&meter.usage).total_bytes)
    }

    /// Like [`Self::commit`], and charges the change in size to the cluster's account, if it has one. Not cancel safe.
    pub(crate) async fn commit_metered(
        &self,
        record: &LogicalClusterRecord,
        mut txn: Txn,
        allowance: Allowance,
    ) -> Result<CommitResult, ApiError> {
        let Some(account) = owning_account(&record.name) else { return self.commit(record, txn).await };
        let annotations = self.tenancy_record(Key::Account { account }).await?.map(|found: Account| found.annotations);
        let limits = annotations.as_ref().map(|annotations| self.limits().account_limits.with_overrides(annotations));
        let limit = limits.map_or(u64::MAX, |limits| limits.stored_bytes);
        let shared = self.0.meters.acquire(account);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        let Sizes { before, mut after, elsewhere } = self.sizes(&record.name, &txn).await?;
        after += self.record_custom_kind(&record.name, &mut txn).await?;
        let growth = after.saturating_sub(before);
        meter.charge(&record.name, growth, allowance.ceiling(limit)).map_err(|used| exceeded(growth, used, limit))?;
        let (adds_workspace, removes_workspace) =
            if is_workspace(&record.name) { member_changes(account, &txn) } else { (false, false) };
        let max_workspaces = annotations.as_ref().map_or(0, max_workspaces);
        if adds_workspace && !meter.add_workspace(max_workspaces) {
            lock(&meter.usage).subtract(&record.name, growth);
            return Err(too_many_workspaces(max_workspaces));
        }
        let result = self.commit(record, txn).await;
        let committed = matches!(result, Ok(CommitResult::Done(_)));
        // After a commit, subtract what the write freed. After a failure, undo the charges above.
        let mut usage = lock(&meter.usage);
        usage.subtract(&record.name, if committed { before.saturating_sub(after) } else { growth });
        usage.workspaces =
            usage.workspaces.saturating_sub((if committed { removes_workspace } else { adds_workspace }).into());
        for (cluster, before, after) in elsewhere.into_iter().filter(|_| committed) {
            usage.add(&record.name, before);
            usage.subtract(&record.name, after);
            usage.add(&cluster, after);
            usage.subtract(&cluster, before);
        }
        result
    }

    /// Charges the objects of a cluster that does not exist yet to its account, if it has one. Purging the cluster
    /// refunds them.
    pub(crate) async fn reserve(&self, cluster: &str, bytes: u64) -> Result<Option<Reservation>, ApiError> {
        let Some(account) = account_of(cluster) else { return Ok(None) };
        let limit = self.account_limits(account).await?.map_or(u64::MAX, |limits| limits.stored_bytes);
        let shared = self.0.meters.acquire(account);
        let meter = shared.get_or_try_init(|| self.scan_account(account)).await?;
        meter.charge(cluster, bytes, limit).map_err(|used| exceeded(bytes, used, limit))?;
        Ok(Some(Reservation { _meter: shared }))
    }

    /// Subtracts bytes that were deleted at `revision` without [`Self::commit_metered`].
    pub(super) async fn refund(&self, cluster: &str, bytes: u64, revision: Revision) {
        let Some(account) = owning_account(cluster).filter(|id| lock(&self.0.meters.0).contains_key(*id)) else {
            return;
        };
        let shared = self.0.meters.acquire(account);
        // If this scan fails, the next one sees the deletion.
        if let Ok(meter) = shared.get_or_try_init(|| self.scan_account(account)).await
            && meter.scanned_at < revision
        {
            lock(&meter.usage).subtract(cluster, bytes);
        }
    }

    /// The size of a transaction's objects before and after it. If one changes after this read, the commit conflicts.
    async fn sizes(&self, cluster: &str, txn: &Txn) -> Result<Sizes, ApiError> {
        let mut sizes = Sizes::default();
        for op in &txn.ops {
            let (key, new_size) = match op {
                Op::Put { key, value } => (key, key.len() + value.len()),
                Op::Delete { key } => (key, 0),
                Op::DeleteRange { .. } => continue,
            };
            let relative = key.strip_prefix(keys::OBJECTS_PREFIX.as_bytes()).unwrap_or_default();
            let owner = relative.split(|byte| *byte == b'/').nth(2).and_then(|name| std::str::from_utf8(name).ok());
            let Some(owner) = owner.filter(|owner| metered_account(owner, key) == owning_account(cluster)) else {
                continue;
            };
            let (before, after) =
                (self.store().get(key, None).await.map_err(store_error)?.as_ref().map_or(0, size), new_size as u64);
            (sizes.before, sizes.after) = (sizes.before + before, sizes.after + after);
            if owner != cluster {
                sizes.elsewhere.push((owner.to_owned(), before, after));
            }
        }
        Ok(sizes)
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

    async fn scan_account(&self, account: &str) -> Result<Meter, ApiError> {
        let scanned_at = self.store().revision();
        let members = Key::Member { account, workspace: "" };
        let (entries, prefix_length) = (self.tenancy_entries(members).await?, members.bytes().len());
        let mut usage = Usage { workspaces: entries.len() as u64, ..Usage::default() };
        let mut clusters = self.account_clusters(account).await?;
        clusters.extend(entries.iter().map(|entry| String::from_utf8_lossy(&entry.key[prefix_length..]).into_owned()));
        clusters.push(account.to_owned());
        for cluster in clusters {
            if self.has_logical_cluster(&cluster).await? {
                for range in self.object_ranges(&cluster).await? {
                    if metered_account(&cluster, &range.start).is_some() {
                        usage.add(&cluster, self.scan_range(range, scanned_at).await?);
                    }
                }
            }
        }
        Ok(Meter { scanned_at, usage: Mutex::new(usage) })
    }

    async fn scan_range(&self, mut range: KeyRange, at: Revision) -> Result<u64, ApiError> {
        let options = RangeOptions { at: Some(at), limit: NonZeroUsize::new(SCAN_PAGE_ENTRIES) };
        let mut bytes = 0;
        loop {
            let page = self.store().range(&range, options).await.map_err(store_error)?;
            bytes += page.entries.iter().map(size).sum::<u64>();
            let Some(last) = page.entries.last().filter(|_| page.more) else { return Ok(bytes) };
            range.start = [&last.key[..], &[0]].concat().into();
            tokio::task::yield_now().await;
        }
    }
}

pub(super) fn size(entry: &Entry) -> u64 {
    (entry.key.len() + entry.value.len()) as u64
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
        meters.sweep();
        assert!(lock(&meters.0).keys().eq(["held", "recent"]));
    }
}
