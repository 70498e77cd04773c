//! Runs a server or a bidder in the test's process, on a runtime of its own.

use crate::simulation::file_log;
use crate::wait::WAIT_TIMEOUT;
use anyhow::{Context, Result};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::path::Path;
use std::thread;
use std::time::Duration;
use test_support::stop_and_reserve_ports;
use tokio::runtime::{Builder, Runtime};
use tracing::Dispatch;

const WORKER_THREADS: usize = 2;
/// The size of a main thread's stack, on which the program starts its components.
const START_STACK_BYTES: usize = 8 << 20;
/// How long a drop waits for blocking tasks. Its expiry is not an error.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops the server when it is awaited.
type Stop = BoxFuture<'static, Result<()>>;

/// Dropping it cancels all of the server's tasks.
pub(crate) struct InProcess {
    stop: Option<Stop>,
    runtime: Option<Runtime>,
    log: Dispatch,
}

impl InProcess {
    /// Starts a server with the flags of `serve`, and waits until it is ready.
    pub(crate) fn server(flags: &[String], log_file: &Path) -> Result<Self> {
        Self::start(log_file, async || {
            let config = socialweb_computer::server_config(flags)?;
            Ok(server::start(config).await?.stop().boxed())
        })
    }

    /// Starts a bidder with the flags of `bidder run`.
    pub(crate) fn bidder(flags: &[String], log_file: &Path) -> Result<Self> {
        Self::start(log_file, async || {
            let config = socialweb_computer::bidder_config(flags)?;
            Ok(bidder_server::start(&config).await?.stop().boxed())
        })
    }

    fn start(log_file: &Path, start: impl AsyncFnOnce() -> Result<Stop> + Send) -> Result<Self> {
        let log = file_log(log_file)?;
        let thread_log = log.clone();
        let runtime = Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .enable_all()
            // The subscriber is the thread's default until the thread exits.
            .on_thread_start(move || std::mem::forget(tracing::dispatcher::set_default(&thread_log)))
            .build()?;
        let mut process = Self { stop: None, runtime: Some(runtime), log };
        process.stop = Some(process.block_on(start).context("cannot start the server")?);
        Ok(process)
    }

    /// Stops the server as SIGTERM does, and waits until it has released its state directory.
    pub(crate) fn stop(mut self) -> Result<()> {
        let stop = self.stop.take().context("the server is not running")?;
        let stopped = stop_and_reserve_ports(std::process::id(), || self.block_on(async || stop.await));
        stopped.context("the server did not stop cleanly")
    }

    /// Uses another thread, because the caller may be in a runtime itself.
    fn block_on<T: Send>(&self, work: impl AsyncFnOnce() -> Result<T> + Send) -> Result<T> {
        let runtime = self.runtime.as_ref().context("the runtime has been shut down")?;
        let log = &self.log;
        let run = || {
            let _log = tracing::dispatcher::set_default(log);
            runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, Box::pin(work())).await })?
        };
        thread::scope(|scope| {
            let thread = thread::Builder::new().stack_size(START_STACK_BYTES).spawn_scoped(scope, run)?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl std::fmt::Debug for InProcess {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("InProcess").finish_non_exhaustive()
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            stop_and_reserve_ports(std::process::id(), || {
                thread::scope(|scope| drop(scope.spawn(|| runtime.shutdown_timeout(CANCEL_TIMEOUT))));
            });
        }
    }
}
