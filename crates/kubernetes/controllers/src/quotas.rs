//! Resets a ResourceQuota's `status.hard` to `spec.hard` some time after a client has overwritten it, like the periodic
//! resync of the Kubernetes quota controller. The API server maintains the rest of the status.

use crate::context::Context;
use crate::pod_control::write_status;
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, Controller, ObjectKey, Reconciler, Store};
use k8s_openapi::api::core::v1::ResourceQuota;
use parking_lot::{Mutex, MutexGuard};
use runtime::TaskSet;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The reset is delayed because clients expect to read back the values that they wrote.
const RESET_DELAY: Duration = Duration::from_secs(30);

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let quotas = context.informers.of::<ResourceQuota>();
    let reconciler = QuotaReconciler {
        client: context.client.clone(),
        quotas: quotas.store().clone(),
        reset_times: Mutex::default(),
    };
    Controller::new("resource-quotas", context.options.controller).primary(&quotas).spawn(tasks, Arc::new(reconciler));
}

struct QuotaReconciler {
    client: Client,
    quotas: Store<ResourceQuota>,
    reset_times: Mutex<BTreeMap<ObjectKey, Instant>>,
}

impl QuotaReconciler {
    fn reset_times(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, Instant>> {
        self.reset_times.lock()
    }
}

#[async_trait]
impl Reconciler for QuotaReconciler {
    fn forget(&self, key: &ObjectKey) {
        self.reset_times().remove(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        if let Some(reset_quota) = self.quotas.get(key).and_then(|quota| with_limits_from_spec(&quota)) {
            let now = Instant::now();
            let reset_at = *self.reset_times().entry(key.clone()).or_insert(now + RESET_DELAY);
            if now < reset_at {
                return Ok(Action::After(reset_at - now));
            }
            write_status(&self.client.cluster(key.cluster.clone()), &self.quotas, &reset_quota).await?;
        }
        self.reset_times().remove(key);
        Ok(Action::Done)
    }
}

/// Copies `spec.hard` to the status. Returns `None` if they are already equal.
fn with_limits_from_spec(quota: &ResourceQuota) -> Option<ResourceQuota> {
    let limits = quota.spec.as_ref().and_then(|spec| spec.hard.clone()).unwrap_or_default();
    let mut quota = quota.clone();
    let reported_limits = quota.status.get_or_insert_default().hard.replace(limits.clone()).unwrap_or_default();
    (reported_limits != limits).then_some(quota)
}
