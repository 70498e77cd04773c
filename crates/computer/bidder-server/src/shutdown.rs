//! Stops the bidder without failing a request.
//!
//! | Signal | Effect |
//! | --- | --- |
//! | SIGTERM | The bidder [drains](transport::drain), its tasks stop, and its local repository finishes its requests |
//! | SIGINT, or a second signal | The tasks stop immediately |
//!
//! The service managers send SIGKILL after 30 s. Stopping the tasks, the link endpoint and the store can take 12 s, so the
//! timeouts of this module must add up to less than 18 s.

use atproto_server::LocalNetwork;
use runtime::Shutdown;
use std::io;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use transport::drain::Drain;

/// How long the bidder keeps accepting connections while it waits for the open requests and VM starts.
const OPEN_WORK_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the bidder waits for a further request on an idle HTTP/1.1 connection.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long requests and VM starts may take after the bidder has stopped accepting connections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the last responses may take to be delivered. On a link, that needs a round trip.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the requests to the local repository may take after the tasks have stopped.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(2);

/// The requests to stop a bidder, and its open work. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lifecycle {
    pub(crate) drain: Drain,
    /// Starts the drain. A bidder that is still starting stops immediately.
    pub(crate) terminate: Shutdown,
    /// Cancels the drain, and stops the tasks.
    pub(crate) interrupt: Shutdown,
}

impl Lifecycle {
    /// Spawns a task that handles SIGINT and SIGTERM until the bidder is interrupted.
    pub(crate) fn handle_signals(&self) -> io::Result<()> {
        let mut sigint = signal(SignalKind::interrupt())?;
        let mut sigterm = signal(SignalKind::terminate())?;
        let Self { terminate, interrupt, .. } = self.clone();
        runtime::spawn(async move {
            loop {
                let (name, request) = tokio::select! {
                    _ = sigint.recv() => ("SIGINT", &interrupt),
                    _ = sigterm.recv() => ("SIGTERM", if terminate.is_triggered() { &interrupt } else { &terminate }),
                    () = interrupt.triggered() => return,
                };
                tracing::info!(signal = name, "shutting down");
                request.trigger();
            }
        });
        Ok(())
    }

    /// Waits for [`Self::terminate`], and then drains the servers, except for the local repository.
    pub(crate) async fn drain_on_request(&self) {
        self.terminate.triggered().await;
        self.drain.withdraw();
        tracing::info!("the bidder is finishing its requests; new bids and VMs wait for the next start");
        let _ = timeout(OPEN_WORK_TIMEOUT, self.drain.begin()).await;
        let _ = timeout(KEEP_ALIVE_TIMEOUT, self.drain.disable_keep_alive()).await;
        tracing::info!("no longer accepting connections");
        if timeout(REQUEST_TIMEOUT, self.drain.close()).await.is_err() {
            tracing::warn!("some requests or VM starts have not finished within {REQUEST_TIMEOUT:?}");
        }
        let _ = timeout(FLUSH_TIMEOUT, self.drain.finish()).await;
    }

    /// Stops the local repository, and waits for its requests. Call it after the tasks have stopped, because they write
    /// to the repository over HTTP.
    pub(crate) async fn stop_repository(&self, repository: LocalNetwork) {
        let stopping = self.interrupt.unless_triggered(repository.shutdown());
        if timeout(REPOSITORY_TIMEOUT, stopping).await.is_err() {
            tracing::warn!("some requests to the local repository have not finished within {REPOSITORY_TIMEOUT:?}");
        }
    }
}
