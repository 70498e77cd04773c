//! Charges the calls of other components to the share from which the API server's own writes are paid.

use crate::concurrency::budget::request::RequestBudget;
use crate::concurrency::budget::{Budget, Purpose};
use crate::http_util::bodies;
use crate::storage::decoded::{self, COPIES_PER_WRITE, MAX_DECODED_BYTES};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::Meter;

/// A call may hold as much memory as the largest write.
const MAX_CALL_BYTES: u64 = COPIES_PER_WRITE * MAX_DECODED_BYTES;

pub(super) struct CallMeter(RequestBudget);

impl CallMeter {
    pub(super) fn new(account: Budget) -> Self {
        Self(RequestBudget::new(account, false))
    }
}

#[async_trait]
impl Meter for CallMeter {
    fn json_bytes(&self, json: &[u8]) -> u64 {
        decoded::value_bytes(json)
    }

    fn yaml_bytes(&self, yaml: &[u8]) -> u64 {
        bodies::yaml_bytes(yaml)
    }

    async fn add(&self, bytes: u64) -> Result<(), ApiError> {
        let total = self.0.charged_bytes().saturating_add(bytes);
        if total > MAX_CALL_BYTES {
            let message = format!(
                "the call would take about {total} bytes of memory, and the limit is {MAX_CALL_BYTES}; send or select \
                 fewer or smaller objects, or use kubectl"
            );
            return Err(ApiError::new(413, "RequestEntityTooLarge", message));
        }
        self.0.reserve(bytes).await
    }

    fn add_unchecked(&self, bytes: u64) {
        self.0.settle(|charged| charged.saturating_add(bytes));
    }

    fn refund(&self, bytes: u64) {
        self.0.settle(|charged| charged.saturating_sub(bytes));
    }

    fn charged_bytes(&self) -> u64 {
        self.0.charged_bytes()
    }

    fn attach_response(&self, body: Bytes) -> Bytes {
        self.0.account.empty_charge(Purpose::Responses).attach(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concurrency::budget::Budgets;
    use controller_runtime::CallBudget;
    use std::sync::Arc;

    const MIB: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn a_call_blocks_other_calls_but_not_its_own_requests() {
        let account = Budgets::default().set_limit("alice", 512 * MIB);
        let new_call = || CallBudget::new("alice", Arc::new(CallMeter::new(account.clone())));
        let call = new_call();
        let mut held = call.reservation();
        held.add_bytes(100 * MIB).await.unwrap();
        assert_eq!(held.add_bytes(100 * MIB).await.unwrap_err().code, 413);
        assert_eq!(new_call().reservation().add_bytes(2 * MIB).await.unwrap_err().code, 429);

        let request = || RequestBudget::new(account.clone(), false);
        assert_eq!(request().reserve(2 * MIB).await.unwrap_err().code, 429);
        RequestBudget::within_call(account.clone(), false, Some(call)).reserve(100 * MIB).await.unwrap();
        drop(held);
        assert_eq!(account.used(Purpose::Requests), 0);
    }
}
