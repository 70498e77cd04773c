//! Tests KVM again in the background after its test boot has timed out. A host is often too busy while it starts.

use super::run_blocking_cancellable;
use crate::{Acceleration, Error, HostOptions, acceleration, inventory};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::AbortHandle;

/// Dropping it stops the tests.
#[derive(Debug)]
pub(super) struct KvmRetry {
    has_succeeded: Arc<AtomicBool>,
    task: AbortHandle,
}

impl KvmRetry {
    pub(super) fn start(options: Arc<HostOptions>, kernel: PathBuf) -> Self {
        let has_succeeded = Arc::new(AtomicBool::new(false));
        let task_result = has_succeeded.clone();
        let task = runtime::spawn(async move {
            match wait_for_result(&options, kernel).await {
                Ok(Acceleration::Kvm) => {
                    tracing::info!("KVM works now, and new VMs use it");
                    task_result.store(true, Ordering::Relaxed);
                    inventory::record_vmm(&options, Some(Acceleration::Kvm));
                }
                Ok(Acceleration::Tcg) | Err(Error::ShuttingDown) => {}
                Err(error) => tracing::warn!(error = runtime::error_chain(&error), "cannot test KVM again"),
            }
        });
        Self { has_succeeded, task: task.abort_handle() }
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.has_succeeded.load(Ordering::Relaxed)
    }
}

impl Drop for KvmRetry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn wait_for_result(options: &Arc<HostOptions>, kernel: PathBuf) -> Result<Acceleration, Error> {
    loop {
        let (options, kernel) = (options.clone(), kernel.clone());
        let retry =
            move |should_continue: &dyn Fn() -> bool| acceleration::retry_if_due(&options, &kernel, should_continue);
        let Some(result) = run_blocking_cancellable(retry).await? else { return Ok(Acceleration::Tcg) };
        match result.retry_delay() {
            Some(delay) => tokio::time::sleep(delay).await,
            None => return Ok(result.acceleration),
        }
    }
}
