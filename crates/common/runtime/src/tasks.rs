//! Supervision of named tasks.

use crate::{Backoff, BackoffOptions, Shutdown, error_chain};
use std::pin::Pin;
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::task::AbortOnDropHandle;

/// A type-erased error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The action to take when a task fails or panics. A task that returns `Ok` is never restarted.
#[derive(Clone, Copy, Debug)]
pub enum TaskPolicy {
    /// The whole set shuts down and reports the failure.
    Fail,
    /// The task restarts with backoff. The backoff resets after a run that outlasts the maximum delay.
    Restart(BackoffOptions),
}

/// The failure of a [`TaskSet`].
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    /// A task returned an error.
    #[error("task {name:?} failed")]
    Failed {
        /// The task's name.
        name: String,
        /// The error that the task returned.
        #[source]
        source: BoxError,
    },
    /// A task panicked.
    #[error("task {name:?} panicked: {message}")]
    Panicked {
        /// The task's name.
        name: String,
        /// The panic's message.
        message: String,
    },
    /// Tasks that did not stop in time were aborted.
    #[error("{0} task(s) did not stop within {1:?} of the shutdown signal and were aborted")]
    Stuck(usize, Duration),
}

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type TaskFactory = Box<dyn FnMut() -> BoxFuture<Result<(), BoxError>> + Send>;

/// Like `tokio::spawn`, but boxes the future to reduce compile time. Use it for long-lived tasks.
///
/// Tokio's task code is monomorphized per future type and scheduler. Boxing leaves one copy per output type.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let future: BoxFuture<T> = Box::pin(future);
    tokio::spawn(future)
}

/// Like `tokio::task::spawn_blocking`, but boxes the closure to reduce compile time. See [`spawn`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

/// Named tasks.
///
/// Dropping the set before [`join`](Self::join) has returned aborts the tasks. It also triggers the signal that
/// [`shutdown`](Self::shutdown) returns, so that their child tasks stop and the [cleanups](Self::on_shutdown) run. The
/// signal that was passed to [`new`](Self::new) is not affected.
#[derive(Debug)]
pub struct TaskSet {
    shutdown: Shutdown,
    tasks: JoinSet<Result<(), TaskError>>,
    is_joined: bool,
}

impl TaskSet {
    /// An empty set whose tasks are expected to stop on `shutdown`.
    pub fn new(shutdown: Shutdown) -> Self {
        Self { shutdown: shutdown.scope(), tasks: JoinSet::new(), is_joined: false }
    }

    /// The signal that the set's tasks stop on.
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Starts a task. `factory` is called for the first run and for every restart.
    pub fn spawn<M, F>(&mut self, name: impl Into<String>, policy: TaskPolicy, mut factory: M)
    where
        M: FnMut() -> F + Send + 'static,
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.spawn_boxed(name.into(), policy, Box::new(move || Box::pin(factory())));
    }

    /// Runs `cleanup` at shutdown. [`join`](Self::join) waits for it, as for a task.
    ///
    /// Unlike the code at the end of a task, it also runs if the set is dropped or its tasks are aborted. Use it to close
    /// a server that dropping does not stop.
    pub fn on_shutdown(&mut self, name: impl Into<String>, cleanup: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.shutdown.clone();
        let mut detached = Some(spawn(async move {
            shutdown.triggered().await;
            cleanup.await;
        }));
        self.spawn(name, TaskPolicy::Fail, move || {
            let detached = detached.take();
            async move { Ok(detached.ok_or("the cleanup has already run")?.await?) }
        });
    }

    /// Not generic, so that the supervision loop is compiled once.
    fn spawn_boxed(&mut self, name: String, policy: TaskPolicy, mut factory: TaskFactory) {
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(async move {
            let mut backoff = match policy {
                TaskPolicy::Restart(options) => Some(Backoff::new(options)),
                TaskPolicy::Fail => None,
            };
            loop {
                let started = tokio::time::Instant::now();
                // A separate task, so that a panic does not unwind the supervision loop.
                let attempt = AbortOnDropHandle::new(tokio::spawn(factory()));
                let error = match attempt.await {
                    Ok(Ok(())) => return Ok(()),
                    Ok(Err(source)) => TaskError::Failed { name: name.clone(), source },
                    Err(join_error) if join_error.is_panic() => TaskError::Panicked {
                        name: name.clone(),
                        message: panic_message(join_error.into_panic().as_ref()),
                    },
                    Err(_) => return Ok(()),
                };
                let Some(backoff) = &mut backoff else { return Err(error) };
                let delay = backoff.next_delay_after(started.elapsed());
                tracing::warn!(error = error_chain(&error), ?delay, "restarting a task");
                if shutdown.unless_triggered(tokio::time::sleep(delay)).await.is_none() {
                    return Ok(());
                }
            }
        });
    }

    /// Waits for all tasks. The first failure triggers shutdown. Tasks then have `grace_period` to stop before they are
    /// aborted.
    ///
    /// # Errors
    /// The first failure, or [`TaskError::Stuck`].
    pub async fn join(mut self, grace_period: Duration) -> Result<(), TaskError> {
        let outcome = self.join_all(grace_period).await;
        self.is_joined = true;
        outcome
    }

    async fn join_all(&mut self, grace_period: Duration) -> Result<(), TaskError> {
        let mut outcome = Ok(());
        loop {
            let joined = tokio::select! {
                joined = self.tasks.join_next() => joined,
                () = self.shutdown.triggered() => break,
            };
            match joined {
                None => return outcome,
                Some(result) => record_failure(&self.shutdown, &mut outcome, result),
            }
        }
        let deadline = tokio::time::Instant::now() + grace_period;
        loop {
            match tokio::time::timeout_at(deadline, self.tasks.join_next()).await {
                Ok(None) => return outcome,
                Ok(Some(result)) => record_failure(&self.shutdown, &mut outcome, result),
                Err(_) => {
                    let stuck = TaskError::Stuck(self.tasks.len(), grace_period);
                    self.tasks.shutdown().await;
                    return outcome.and(Err(stuck));
                }
            }
        }
    }
}

impl Drop for TaskSet {
    fn drop(&mut self) {
        if !self.is_joined {
            self.shutdown.end_scope();
        }
    }
}

fn record_failure(
    shutdown: &Shutdown,
    outcome: &mut Result<(), TaskError>,
    joined: Result<Result<(), TaskError>, tokio::task::JoinError>,
) {
    if let Ok(Err(error)) = joined {
        tracing::error!(error = error_chain(&error), "a task failed");
        if outcome.is_ok() {
            *outcome = Err(error);
        }
        shutdown.trigger();
    }
}

/// The text of a panic's payload.
fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    payload
        .downcast_ref::<&str>()
        .map(|message| (*message).to_owned())
        .or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}

#[cfg(test)]
mod tests;
