//! Background tasks that all servers share.

use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet};
use std::time::Duration;

/// How long the tasks of a server may take to stop.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often free heap pages are returned to the kernel. With few free pages, this takes less than a millisecond.
const HEAP_TRIM_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a task that restarts after a failure, and is cancelled at shutdown.
pub fn spawn_until_shutdown<F>(tasks: &mut TaskSet, name: &str, mut task: impl FnMut() -> F + Send + 'static)
where
    F: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let shutdown = tasks.shutdown().clone();
    tasks.spawn(name, TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (run, shutdown) = (task(), shutdown.clone());
        async move { shutdown.unless_triggered(run).await.unwrap_or(Ok(())) }
    });
}

/// Measures the queue delay of this process, by which its components tell their own slowness from that of a peer.
pub fn spawn_load_monitor(tasks: &mut TaskSet) {
    spawn_until_shutdown(tasks, "load monitor", || async {
        runtime::load::monitor().await;
        Ok(())
    });
}

/// Periodically returns free heap pages, such as those of deleted clusters, to the kernel.
pub fn spawn_heap_trimming(tasks: &mut TaskSet) {
    spawn_until_shutdown(tasks, "memory", || async {
        loop {
            tokio::time::sleep(HEAP_TRIM_INTERVAL).await;
            runtime::spawn_blocking(os_linux::memory::trim).await?;
        }
    });
}
