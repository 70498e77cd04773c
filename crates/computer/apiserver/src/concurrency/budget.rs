//! The memory budget of each account: what the server holds in memory on the account's behalf.
//!
//! The budget is divided into fixed shares, one per [`Purpose`]. Stalled readers therefore cannot block writes, and an
//! account with too many objects can still read and delete them. Memory is charged before it is allocated, and refunded
//! when its [`Charge`] is dropped. Clusters that belong to no account have no budget.

use api::account::owning_account;
use apimachinery::status::ApiError;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The budget of an account on a server that configures none.
pub(crate) const DEFAULT_LIMIT_BYTES: u64 = 512 << 20;
/// How long an account without charges stays in memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// What memory is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Compiled schemas, patterns and policies.
    Compiled,
}

/// The budgets of the active accounts. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budgets(Arc<Mutex<HashMap<String, (Used, Instant)>>>);

type Used = Arc<Mutex<u64>>;

/// Bytes that count toward an account's budget until this value is dropped.
#[derive(Debug)]
#[must_use = "dropping a charge refunds it"]
pub(crate) struct Charge {
    used: Option<Used>,
    bytes: u64,
}

impl Budgets {
    /// Charges `bytes` to the account that owns `cluster`, if there is one. Fails with 429 if they do not fit.
    pub(crate) fn charge(&self, cluster: &str, purpose: Purpose, bytes: u64) -> Result<Charge, ApiError> {
        let Some(account) = owning_account(cluster) else { return Ok(Charge { used: None, bytes }) };
        let mut accounts = lock(&self.0);
        let (shared, last_used) =
            accounts.entry(account.to_owned()).or_insert_with(|| (Arc::default(), Instant::now()));
        *last_used = Instant::now();
        let Purpose::Compiled = purpose;
        let (mut used, share) = (lock(shared), DEFAULT_LIMIT_BYTES / 8);
        if used.saturating_add(bytes) > share {
            let message = format!(
                "{bytes} more bytes would exceed the account's memory budget for compiled schemas, patterns and \
                 policies ({used} of {share} bytes in use); delete CRDs or policies, or ask the operator to raise the \
                 limit"
            );
            return Err(ApiError::too_many_requests(message, 1));
        }
        *used += bytes;
        Ok(Charge { used: Some(Arc::clone(shared)), bytes })
    }

    /// Evicts the accounts that have had no charge for a while.
    pub(crate) fn sweep(&self) {
        lock(&self.0).retain(|_, (used, last_used)| Arc::strong_count(used) > 1 || last_used.elapsed() < IDLE_TIMEOUT);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(used) = &self.used {
            *lock(used) -= self.bytes;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
