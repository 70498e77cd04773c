//! The memory budget of each account: what the server holds in memory on the account's behalf.
//!
//! The budget is divided into fixed shares, one per [`Purpose`]. Stalled readers therefore cannot block writes, and an
//! account with too many objects can still read and delete them. Memory is charged before it is allocated, and refunded
//! when its [`Charge`] is dropped. Clusters that belong to no account have no budget.
//!
//! A share for requests, responses or watches has two *lanes*: a quarter for small charges, and the rest for large ones.
//! An empty lane admits one charge of any size, so that every permitted request can be served at any limit.

pub(crate) mod request;
#[cfg(test)]
mod tests;

use super::limiter::release_seat_during;
use api::account::{DEFAULT_MAX_MEMORY_BYTES, owning_account};
use apimachinery::status::ApiError;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long an account without charges stays in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a request may use an account's limit without reading it again.
const LIMIT_TTL: Duration = Duration::from_secs(5);
/// The spare capacity and the bookkeeping of a queued buffer.
const BUFFER_OVERHEAD_BYTES: u64 = 512;

/// The category under which the server charges memory to an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Decoded objects in the controllers' caches. The account's meter counts them, together with its stored bytes.
    Objects,
    /// Compiled schemas, patterns and policies.
    Compiled,
    /// Writes other than deletions: their bodies, decoded objects and unsent responses. Also the calls of the gateway
    /// and of the nodes.
    Requests,
    /// Deletions in progress.
    Deletes,
    /// The unsent responses to reads and deletions.
    Responses,
    /// Unsent watch events.
    Watches,
    /// Ranges in the list cache. Also idle connections to webhooks, and the clusters' request metrics.
    ListCache,
}

impl Purpose {
    pub(crate) const ALL: [Self; 7] =
        [Self::Objects, Self::Compiled, Self::Requests, Self::Deletes, Self::Responses, Self::Watches, Self::ListCache];

    /// The name in usage reports and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Objects => "objects",
            Self::Compiled => "compiled",
            Self::Requests => "requests",
            Self::Deletes => "deletes",
            Self::Responses => "responses",
            Self::Watches => "watches",
            Self::ListCache => "listCache",
        }
    }

    /// This purpose's part of a budget of `limit` bytes.
    pub(crate) fn share(self, limit: u64) -> u64 {
        match self {
            Self::Objects => limit / 2,
            Self::Compiled | Self::Requests | Self::Responses => limit / 8,
            Self::Watches => limit / 16,
            Self::Deletes | Self::ListCache => limit / 32,
        }
    }

    /// The largest charge of the small lane, or `None` if the share has no lanes.
    fn max_small_bytes(self) -> Option<u64> {
        match self {
            Self::Requests | Self::Deletes => Some(1 << 20),
            Self::Responses | Self::Watches => Some(64 << 10),
            Self::Objects | Self::Compiled | Self::ListCache => None,
        }
    }

    fn is_small(self, bytes: u64) -> bool {
        self.max_small_bytes().is_some_and(|max_bytes| bytes <= max_bytes)
    }

    /// The 429 error for `bytes` that do not fit in a budget of `limit` bytes.
    pub(crate) fn exceeded(self, bytes: u64, used: u64, limit: u64) -> ApiError {
        let (content, remedy) = match self {
            Self::Objects => ("decoded objects", "delete objects"),
            Self::Compiled => ("compiled schemas, patterns and policies", "delete CRDs or policies"),
            Self::Requests => ("writes in progress", "send fewer large writes at a time"),
            Self::Deletes => ("deletions in progress", "delete fewer large objects at a time"),
            Self::Responses => ("unsent responses", "read or close the open responses"),
            Self::Watches => ("unsent watch events", "read or close the open watches"),
            Self::ListCache => ("cached lists", "list fewer large collections"),
        };
        let message = format!(
            "{bytes} more bytes would exceed the account's memory budget for {content} ({used} of {} bytes in use \
             across its clusters); {remedy}, or ask the operator to raise the limit",
            self.share(limit)
        );
        match self {
            // Clients retry only if the response names a delay, and waiting frees no objects.
            Self::Objects => ApiError::new(429, "TooManyRequests", message),
            _ => ApiError::too_many_requests(message, 1),
        }
    }
}

/// The budgets of the active accounts. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Budgets(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    default_limit: AtomicU64,
    accounts: Mutex<HashMap<String, Entry>>,
}

#[derive(Debug)]
struct Entry {
    budget: Budget,
    last_used: Instant,
    /// When the limit was read from the account. `None` while the default applies.
    limit_read: Option<Instant>,
}

impl Default for Budgets {
    fn default() -> Self {
        Self(Arc::new(Shared { default_limit: AtomicU64::new(DEFAULT_MAX_MEMORY_BYTES), accounts: Mutex::default() }))
    }
}

impl Budgets {
    /// Charges `bytes` to the account that owns `cluster`, if there is one. Fails with 429 if they do not fit.
    pub(crate) fn charge(&self, cluster: &str, purpose: Purpose, bytes: u64) -> Result<Charge, ApiError> {
        match owning_account(cluster) {
            Some(account) => self.with_entry(account, |entry| entry.budget.clone()).charge(purpose, bytes),
            None => Ok(Charge::unlimited(purpose)),
        }
    }

    /// The limit of an account that does not override it.
    pub(crate) fn default_limit(&self) -> u64 {
        self.0.default_limit.load(Ordering::Relaxed)
    }

    pub(crate) fn set_default_limit(&self, bytes: u64) {
        self.0.default_limit.store(bytes, Ordering::Relaxed);
    }

    /// Records the limit that was just read from an account, and returns the account's budget.
    pub(crate) fn set_limit(&self, account: &str, bytes: u64) -> Budget {
        self.with_entry(account, |entry| {
            entry.budget.0.limit.store(bytes, Ordering::Relaxed);
            entry.limit_read = Some(Instant::now());
            entry.budget.clone()
        })
    }

    /// Returns an account's budget if its limit was read recently.
    pub(crate) fn current(&self, account: &str) -> Option<Budget> {
        let accounts = self.0.accounts.lock();
        let entry = accounts.get(account)?;
        entry.limit_read.filter(|read| read.elapsed() < LIMIT_TTL).map(|_| entry.budget.clone())
    }

    /// The bytes that all accounts use for `purpose`.
    pub(crate) fn total(&self, purpose: Purpose) -> u64 {
        self.0.accounts.lock().values().map(|entry| entry.budget.used(purpose)).sum()
    }

    /// Evicts the accounts that have had no charge for a while.
    pub(crate) fn sweep(&self) {
        self.0
            .accounts
            .lock()
            .retain(|_, entry| Arc::strong_count(&entry.budget.0) > 1 || entry.last_used.elapsed() < IDLE_TIMEOUT);
    }

    fn with_entry<T>(&self, account: &str, action: impl FnOnce(&mut Entry) -> T) -> T {
        let (mut accounts, now) = (self.0.accounts.lock(), Instant::now());
        let entry = accounts.entry(account.to_owned()).or_insert_with(|| {
            let ledger = Ledger { limit: AtomicU64::new(self.default_limit()), ..Ledger::default() };
            Entry { budget: Budget(Arc::new(ledger)), last_used: now, limit_read: None }
        });
        entry.last_used = now;
        action(entry)
    }
}

/// The budget of one account. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Arc<Ledger>);

#[derive(Debug, Default)]
struct Ledger {
    limit: AtomicU64,
    /// For each purpose, the bytes in the large lane and in the small lane.
    used: Mutex<[[u64; 2]; Purpose::ALL.len()]>,
    /// For each purpose, notified when a charge shrinks.
    refunded: [Notify; Purpose::ALL.len()],
}

impl Budget {
    pub(crate) fn limit(&self) -> u64 {
        self.0.limit.load(Ordering::Relaxed)
    }

    pub(crate) fn used(&self, purpose: Purpose) -> u64 {
        self.0.used.lock()[purpose as usize].iter().sum()
    }

    /// A charge of no bytes, which can then grow.
    pub(crate) fn empty_charge(&self, purpose: Purpose) -> Charge {
        Charge { budget: Some(self.clone()), purpose, bytes: 0 }
    }

    /// Charges `bytes`, or fails with 429.
    pub(crate) fn charge(&self, purpose: Purpose, bytes: u64) -> Result<Charge, ApiError> {
        let mut charge = self.empty_charge(purpose);
        charge.resize(bytes)?;
        Ok(charge)
    }

    /// Like [`Self::charge`], but waits up to `timeout` for other charges to be refunded.
    pub(crate) async fn charge_within(
        &self,
        purpose: Purpose,
        bytes: u64,
        timeout: Duration,
    ) -> Result<Charge, ApiError> {
        let mut charge = self.empty_charge(purpose);
        self.retry(purpose, timeout, || charge.resize(bytes)).await?;
        Ok(charge)
    }

    /// Repeats `attempt` after each refund for `purpose`, until it succeeds or `timeout` has passed.
    async fn retry(
        &self,
        purpose: Purpose,
        timeout: Duration,
        mut attempt: impl FnMut() -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        if attempt().is_ok() {
            return Ok(());
        }
        let deadline = Instant::now() + timeout;
        let attempts = async {
            loop {
                // Created first, so that it sees a refund that follows the attempt.
                let refunded = pin!(self.0.refunded[purpose as usize].notified());
                let Err(error) = attempt() else { return Ok(()) };
                if tokio::time::timeout_at(deadline, refunded).await.is_err() || Instant::now() >= deadline {
                    return Err(error);
                }
            }
        };
        // Boxed, because few requests wait.
        Box::pin(release_seat_during(attempts)).await
    }
}

/// Bytes that count toward an account's budget until this value is dropped.
#[derive(Debug)]
#[must_use = "dropping a charge refunds it"]
pub(crate) struct Charge {
    budget: Option<Budget>,
    purpose: Purpose,
    bytes: u64,
}

impl Charge {
    /// A charge to no account. It can grow to any size.
    pub(crate) fn unlimited(purpose: Purpose) -> Self {
        Self { budget: None, purpose, bytes: 0 }
    }

    /// Changes the charge to `bytes`. Fails with 429, and changes nothing, if it grows and does not fit.
    pub(crate) fn resize(&mut self, bytes: u64) -> Result<(), ApiError> {
        self.resize_within_call(bytes, 0)
    }

    /// Like [`Self::resize`], for a request on behalf of a call that holds `call_bytes` of the same share. Those do not
    /// count against the request, because they are not refunded before it ends.
    fn resize_within_call(&mut self, bytes: u64, call_bytes: u64) -> Result<(), ApiError> {
        self.update(bytes, bytes > self.bytes, call_bytes)
    }

    /// Changes the charge to `bytes` even if they do not fit, for memory that is already allocated.
    pub(crate) fn settle(&mut self, bytes: u64) {
        // An update that is not checked cannot fail.
        let _ = self.update(bytes, false, 0);
    }

    /// Settles the charge at the size of `buffer`, and refunds it when the last clone or slice of the result is dropped.
    pub(crate) fn attach(mut self, buffer: Bytes) -> Bytes {
        if self.budget.is_none() {
            return buffer;
        }
        self.settle(buffer.len() as u64 + BUFFER_OVERHEAD_BYTES);
        Bytes::from_owner(ChargedBuffer { buffer, _charge: self })
    }

    /// Makes `buffer` one of the holders of a charge that covers it.
    pub(crate) fn share(charge: &Arc<Self>, buffer: Bytes) -> Bytes {
        match charge.budget {
            Some(_) => Bytes::from_owner(ChargedBuffer { buffer, _charge: Arc::clone(charge) }),
            None => buffer,
        }
    }

    fn update(&mut self, bytes: u64, is_checked: bool, call_bytes: u64) -> Result<(), ApiError> {
        let purpose = self.purpose;
        if let Some(budget) = &self.budget {
            let mut used = budget.0.used.lock();
            let mut lanes = used[purpose as usize];
            lanes[usize::from(purpose.is_small(self.bytes))] -= self.bytes;
            let lane = usize::from(purpose.is_small(bytes));
            let shares_lane = purpose.is_small(call_bytes) == purpose.is_small(bytes);
            let others = if shares_lane { lanes[lane].saturating_sub(call_bytes) } else { lanes[lane] };
            if is_checked && !fits(purpose, budget.limit(), others, bytes) {
                return Err(purpose.exceeded(bytes, lanes.iter().sum(), budget.limit()));
            }
            lanes[lane] += bytes;
            used[purpose as usize] = lanes;
            drop(used);
            if self.bytes > 0 {
                budget.0.refunded[purpose as usize].notify_waiters();
            }
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.settle(0);
        }
    }
}

struct ChargedBuffer<C> {
    buffer: Bytes,
    _charge: C,
}

impl<C> AsRef<[u8]> for ChargedBuffer<C> {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

/// Whether a charge of `bytes` fits in its lane, in which other charges use `others`.
fn fits(purpose: Purpose, limit: u64, others: u64, bytes: u64) -> bool {
    let (share, total) = (purpose.share(limit), others.saturating_add(bytes));
    match purpose.max_small_bytes() {
        None => total <= share,
        Some(_) if others == 0 => true,
        Some(_) if purpose.is_small(bytes) => total <= share / 4,
        Some(_) => total <= share - share / 4,
    }
}
