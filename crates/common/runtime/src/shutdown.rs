//! The signal for graceful shutdown.

use tokio_util::sync::CancellationToken;

/// A shutdown signal. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    observed: CancellationToken,
    /// The token that [`Self::trigger`] cancels, if it is an ancestor of `observed`.
    outer: Option<CancellationToken>,
}

impl Shutdown {
    /// Creates a signal that is not yet triggered.
    pub fn new() -> Self {
        Self::default()
    }

    /// Triggers the signal. Idempotent.
    pub fn trigger(&self) {
        self.outer.as_ref().unwrap_or(&self.observed).cancel();
    }

    /// Returns a signal that behaves like a clone, and that [`Self::end_scope`] can also trigger alone.
    pub(crate) fn scope(&self) -> Self {
        let outer = self.outer.as_ref().unwrap_or(&self.observed).clone();
        Self { observed: self.observed.child_token(), outer: Some(outer) }
    }

    /// Triggers a signal of [`Self::scope`], but not the one that it was made from.
    pub(crate) fn end_scope(&self) {
        self.observed.cancel();
    }

    /// Whether the signal has been triggered.
    pub fn is_triggered(&self) -> bool {
        self.observed.is_cancelled()
    }

    /// Waits for the signal. Cancel safe.
    pub async fn triggered(&self) {
        self.observed.cancelled().await;
    }

    /// Creates a child signal. Triggering the parent triggers the child, but not the reverse.
    pub fn child(&self) -> Self {
        Self { observed: self.observed.child_token(), outer: None }
    }

    /// Returns a guard that triggers the signal when it is dropped, such as with a cancelled future.
    pub fn trigger_on_drop(&self) -> impl Send + Sync + use<> {
        self.outer.as_ref().unwrap_or(&self.observed).clone().drop_guard()
    }

    /// Runs `work` to completion, or returns `None` if the signal is triggered first.
    pub async fn unless_triggered<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.observed.run_until_cancelled(work).await
    }

    /// Spawns a task that triggers the signal on SIGINT or SIGTERM.
    #[cfg(unix)]
    pub fn trigger_on_signals(&self) -> std::io::Result<()> {
        use tokio::signal::unix::{SignalKind, signal};
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let shutdown = self.clone();
        tokio::spawn(async move {
            let name = tokio::select! {
                _ = interrupt.recv() => "SIGINT",
                _ = terminate.recv() => "SIGTERM",
                () = shutdown.triggered() => return,
            };
            tracing::info!(signal = name, "shutting down");
            shutdown.trigger();
        });
        Ok(())
    }
}
