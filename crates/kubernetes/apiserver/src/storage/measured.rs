//! The store operations on API objects, with their metrics.
//!
//! These are methods instead of a wrapper around [`store::Store`], because a wrapper would box a second future for
//! every call.

use super::Storage;
use std::time::Instant;
use store::{Commit, Entry, Error, KeyRange, RangeOptions, RangeResult, Txn};

/// The values of the `reason` label.
pub(super) const ERROR_REASONS: [&str; 4] = ["conflict", "rejected", "out_of_space", "failed"];

impl Storage {
    pub(super) async fn store_get(&self, key: &[u8]) -> Result<Option<Entry>, Error> {
        let started = Instant::now();
        let result = self.store().get(key, None).await;
        self.record_operation("get", started, result.as_ref().err());
        result
    }

    pub(super) async fn store_range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        let started = Instant::now();
        let result = self.store().range(range, options).await;
        self.record_operation("range", started, result.as_ref().err());
        result
    }

    pub(super) async fn store_commit(&self, txn: Txn) -> Result<Commit, Error> {
        let started = Instant::now();
        let result = self.store().commit(txn).await;
        self.record_operation("commit", started, result.as_ref().err());
        if matches!(result, Ok(Commit::Conflict { .. })) {
            self.metrics().store.errors.increment("conflict");
        }
        result
    }

    fn record_operation(&self, operation: &'static str, started: Instant, error: Option<&Error>) {
        let metrics = &self.metrics().store;
        metrics.observe(operation, started.elapsed());
        match error {
            None => {}
            // The client's request causes these.
            Some(Error::Compacted { .. } | Error::Future { .. } | Error::TooLarge { .. }) => {
                metrics.errors.increment("rejected");
            }
            Some(Error::OutOfSpace) => metrics.errors.increment("out_of_space"),
            Some(_) => metrics.errors.increment("failed"),
        }
    }
}
