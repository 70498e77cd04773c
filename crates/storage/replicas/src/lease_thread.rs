//! Gives the coordinator a thread, a runtime and a client of the store, so that it never waits behind a tenant's work.

use bytes::Bytes;
use runtime::BoxError;
use std::sync::{Arc, Weak};
use store::{Entry, Store};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Mutex, oneshot};

pub(crate) struct LeaseThread {
    runtime: Handle,
    /// Its tasks run on the thread.
    pub(crate) store: Arc<dyn Store>,
    /// The thread exits when this is dropped.
    stop: oneshot::Sender<()>,
}

impl LeaseThread {
    /// Starts the thread, and runs `connect` on it.
    pub(crate) async fn start<F>(connect: impl FnOnce() -> F + Send + 'static) -> Result<Self, BoxError>
    where
        F: Future<Output = Result<Arc<dyn Store>, store::Error>> + 'static,
    {
        let (stop, stopped) = oneshot::channel::<()>();
        let (report_start, started) = oneshot::channel::<Result<Self, BoxError>>();
        // A server that runs inside another program can have its own log.
        let log = tracing::dispatcher::get_default(tracing::Dispatch::clone);
        let run = move || {
            let _log = tracing::dispatcher::set_default(&log);
            // The thread creates the runtime, because async code must not drop one.
            let runtime = match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => {
                    let _ = report_start.send(Err(error.into()));
                    return;
                }
            };
            runtime.block_on(async move {
                let result = connect().await.map(|store| Self { runtime: Handle::current(), store, stop });
                let _ = report_start.send(result.map_err(BoxError::from));
                let _ = stopped.await;
            });
        };
        std::thread::Builder::new().name("replica-lease".to_owned()).spawn(run)?;
        started.await?
    }

    pub(crate) fn reader(&self) -> LeaseReader {
        LeaseReader { runtime: self.runtime.clone(), store: Arc::downgrade(&self.store), reading: Arc::default() }
    }

    /// Runs `work` on the thread, which exits when the work has ended or is aborted.
    pub(crate) fn run(self, work: impl Future<Output = ()> + Send + 'static) -> tokio::task::JoinHandle<()> {
        let stop = self.stop;
        self.runtime.spawn(async move {
            work.await;
            drop(stop);
        })
    }
}

/// Reads through the client of a [`LeaseThread`], from any runtime.
pub(crate) struct LeaseReader {
    runtime: Handle,
    store: Weak<dyn Store>,
    /// Held until the store has answered. It keeps executing a cancelled read, so those could queue ahead of a heartbeat.
    reading: Arc<Mutex<()>>,
}

impl LeaseReader {
    /// Returns `None` if the thread has exited.
    pub(crate) async fn get(&self, key: Bytes) -> Option<Result<Option<Entry>, store::Error>> {
        let guard = Arc::clone(&self.reading).lock_owned().await;
        let store = self.store.upgrade()?;
        // On the caller's runtime, the read could keep a connection from the heartbeats for as long as that is busy.
        let read = self.runtime.spawn(async move {
            let _guard = guard;
            store.get(&key, None).await
        });
        read.await.ok()
    }
}
