//! Reconciles a key once more after a reconcile whose write may still be applied.
//!
//! A write without a response can take effect after the retry has found nothing to do. A controller that watches its
//! own writes sees that change, but one that ignores changes of the status does not.

use super::{Action, Reconciler};
use crate::{BoxError, ClientError, Key};
use async_trait::async_trait;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time from the successful retry to the further reconcile.
const RECHECK_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Recheck {
    /// The last reconcile has failed, or has not finished.
    AfterSuccess,
    At(Instant),
}

pub(super) struct Rechecking<K> {
    reconciler: Arc<dyn Reconciler<K>>,
    /// Has only keys that are in the work queue or parked.
    pending: Mutex<HashMap<K, Recheck>>,
}

impl<K> Rechecking<K> {
    pub(super) fn new(reconciler: Arc<dyn Reconciler<K>>) -> Self {
        Self { reconciler, pending: Mutex::default() }
    }
}

#[async_trait]
impl<K: Key + Send + Sync + 'static> Reconciler<K> for Rechecking<K> {
    async fn reconcile(&self, key: &K) -> Result<Action, BoxError> {
        let started_at = Instant::now();
        // This entry remains if the reconcile times out or panics.
        let previous = self.pending.lock().insert(key.clone(), Recheck::AfterSuccess);
        let action = match self.reconciler.reconcile(key).await {
            Ok(action) => action,
            Err(error) => {
                if previous.is_none() && is_refusal(&error) {
                    self.pending.lock().remove(key);
                }
                return Err(error);
            }
        };
        let now = Instant::now();
        let due_at = match previous {
            Some(Recheck::AfterSuccess) => now + RECHECK_DELAY,
            Some(Recheck::At(due_at)) if started_at < due_at => due_at,
            _ => {
                self.pending.lock().remove(key);
                return Ok(action);
            }
        };
        self.pending.lock().insert(key.clone(), Recheck::At(due_at));
        let time_left = due_at.saturating_duration_since(now);
        Ok(match action {
            Action::Done => Action::After(time_left),
            Action::After(delay) => Action::After(delay.min(time_left)),
        })
    }

    fn forget(&self, key: &K) {
        self.pending.lock().remove(key);
        self.reconciler.forget(key);
    }
}

/// Whether the API server has responded that it does not apply the request.
fn is_refusal(error: &BoxError) -> bool {
    let Some(error) = error.downcast_ref::<ClientError>() else { return false };
    error.is_deferred() || error.api().is_some_and(|error| (400..500).contains(&error.code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// Returns its result once, and never finishes without one.
    #[derive(Default)]
    struct Scripted(Mutex<Option<Result<Action, BoxError>>>);

    #[async_trait]
    impl Reconciler<Arc<str>> for Scripted {
        async fn reconcile(&self, _: &Arc<str>) -> Result<Action, BoxError> {
            let result = self.0.lock().take();
            match result {
                Some(result) => result,
                None => std::future::pending().await,
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_is_reconciled_once_more_after_a_failure_or_a_timeout() {
        let script = Arc::new(Scripted::default());
        let rechecking = Rechecking::<Arc<str>>::new(script.clone());
        let key: Arc<str> = "cluster".into();
        let reconcile = |result: Option<Result<Action, BoxError>>| {
            *script.0.lock() = result;
            rechecking.reconcile(&key).now_or_never().and_then(Result::ok)
        };
        let succeed = || reconcile(Some(Ok(Action::Done)));
        assert_eq!(succeed(), Some(Action::Done));
        for failure in [Some(Err(BoxError::from("no response"))), None] {
            assert_eq!(reconcile(failure), None);
            assert_eq!(succeed(), Some(Action::After(RECHECK_DELAY)));
            tokio::time::advance(RECHECK_DELAY / 2).await;
            assert_eq!(succeed(), Some(Action::After(RECHECK_DELAY / 2)), "another change must not cancel it");
            tokio::time::advance(RECHECK_DELAY / 2).await;
            assert_eq!(succeed(), Some(Action::Done));
        }
        assert!(rechecking.pending.lock().is_empty());
    }
}
