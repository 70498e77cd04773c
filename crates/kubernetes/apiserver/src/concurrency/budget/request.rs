//! The budget that pays for the current request.
//!
//! It is that of the account which the request addresses. In a virtual workspace, that is the provider. Requests of the
//! in-process controllers have none, so an account's own clients cannot block them.

use super::{Budget, Charge, Purpose};
use apimachinery::status::ApiError;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// How long a write waits for room in the budget.
const WRITE_WAIT: Duration = Duration::from_secs(5);
/// How long a deletion waits. Its share is only held by other deletions in progress.
const DELETE_WAIT: Duration = Duration::from_secs(30);

tokio::task_local! {
    static CURRENT: RequestBudget;
}

/// An account's budget, and the charge for one request. The charge is refunded when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct RequestBudget {
    pub(crate) account: Budget,
    purpose: Purpose,
    charge: Arc<Mutex<Charge>>,
}

impl RequestBudget {
    pub(crate) fn new(account: Budget, is_delete: bool) -> Self {
        let purpose = if is_delete { Purpose::Deletes } else { Purpose::Requests };
        Self { charge: Arc::new(Mutex::new(account.empty_charge(purpose))), account, purpose }
    }

    /// The budget of the request that the current task serves, if it has one.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Makes this the [current](Self::current) budget while `request` runs.
    pub(crate) fn scope<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, request)
    }

    /// Charges `bytes` more until the request ends. Fails with 429 if no room becomes free.
    pub(crate) async fn reserve(&self, bytes: u64) -> Result<(), ApiError> {
        let timeout = if self.purpose == Purpose::Deletes { DELETE_WAIT } else { WRITE_WAIT };
        let grow = || {
            let mut charge = self.charge.lock();
            let total = charge.bytes.saturating_add(bytes);
            charge.resize(total)
        };
        self.account.retry(self.purpose, timeout, grow).await
    }
}
