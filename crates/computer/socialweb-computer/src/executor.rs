//! Runs the future of a command on a runtime of its own.

use anyhow::Result;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Number of task polls between two checks for I/O events and for tasks from other threads. With tokio's default of 61,
/// a busy cluster delays the requests of other clusters by several milliseconds.
const EVENT_INTERVAL: u32 = 4;
/// How long a server that has stopped waits for its blocking threads.
const THREAD_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the future, and then waits for all blocking work that it has started.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    build_runtime()?.block_on(future)
}

/// Like [`block_on`], but abandons blocking work after [`THREAD_TIMEOUT`]. The thread of a backup or a restore can wait
/// forever for a task that has stopped. The next start treats its work as it does after a crash.
pub(crate) fn block_on_server<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = build_runtime()?;
    let result = runtime.block_on(future);
    runtime.shutdown_timeout(THREAD_TIMEOUT);
    result
}

fn build_runtime() -> std::io::Result<Runtime> {
    // Best effort: without these threads, an idle process keeps its unused pages.
    #[cfg(feature = "jemalloc")]
    let _ = allocator::start_background_threads();
    Builder::new_multi_thread()
        .enable_all()
        .event_interval(EVENT_INTERVAL)
        .global_queue_interval(EVENT_INTERVAL)
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_stopped_server_returns_although_a_thread_is_blocked() {
        let (release, released) = mpsc::channel::<()>();
        let (start, started) = mpsc::channel();
        let server = async move {
            drop(runtime::spawn_blocking(move || {
                start.send(()).unwrap();
                released.recv_timeout(Duration::from_secs(60))
            }));
            Ok(started.recv_timeout(Duration::from_secs(60))?)
        };
        block_on_server(server).unwrap();
        assert!(release.send(()).is_ok(), "the server has waited for the end of the thread");
    }
}
