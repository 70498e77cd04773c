//! The budget that pays for the current request.
//!
//! It is that of the account which the request addresses. In a virtual workspace, that is the provider. Requests of the
//! in-process controllers have none, so an account's own clients cannot block them.

use super::{Budget, Charge, Purpose};
use apimachinery::status::ApiError;
use controller_runtime::CallBudget;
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
    /// Behind a pointer, because the future of each request holds several clones.
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    purpose: Purpose,
    charge: Mutex<Charge>,
    /// The call of another component that has sent the request.
    call: Option<CallBudget>,
}

impl RequestBudget {
    pub(crate) fn new(account: Budget, is_delete: bool) -> Self {
        Self::within_call(account, is_delete, None)
    }

    /// Like [`Self::new`], for a request that another component has sent for `call`.
    pub(crate) fn within_call(account: Budget, is_delete: bool, call: Option<CallBudget>) -> Self {
        let purpose = if is_delete { Purpose::Deletes } else { Purpose::Requests };
        let call = if is_delete { None } else { call };
        let charge = Mutex::new(account.empty_charge(purpose));
        Self { account, state: Arc::new(State { purpose, charge, call }) }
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
        let timeout = if self.state.purpose == Purpose::Deletes { DELETE_WAIT } else { WRITE_WAIT };
        let grow = || {
            let call_bytes = self.state.call.as_ref().map_or(0, CallBudget::charged_bytes);
            let mut charge = self.state.charge.lock();
            let total = charge.bytes.saturating_add(bytes);
            charge.resize_within_call(total, call_bytes)
        };
        self.account.retry(self.state.purpose, timeout, grow).await
    }

    pub(crate) fn charged_bytes(&self) -> u64 {
        self.state.charge.lock().bytes
    }

    /// Replaces the charge with the result of `change`, even if that does not fit.
    pub(crate) fn settle(&self, change: impl FnOnce(u64) -> u64) {
        let mut charge = self.state.charge.lock();
        let total = change(charge.bytes);
        charge.settle(total);
    }
}
