//! The state of the controllers and the scheduler that run in this process, for ComponentStatuses.

use controller_runtime::Informers;
use parking_lot::Mutex;
use runtime::{TaskPolicy, TaskSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

#[derive(Debug, Default)]
pub(crate) struct ControllerHealth {
    /// Whether the caches have synced. A task among those of the controllers owns the value, so it ends with them.
    has_synced: Mutex<Weak<AtomicBool>>,
}

impl ControllerHealth {
    /// Observes the controllers that run in `tasks` and read `informers`, in place of any earlier ones.
    pub(crate) fn observe(&self, informers: &Informers, tasks: &mut TaskSet) {
        let has_synced = Arc::new(AtomicBool::new(false));
        *self.has_synced.lock() = Arc::downgrade(&has_synced);
        let synced = informers.synced();
        let shutdown = tasks.shutdown().clone();
        let mut observer = Some(async move {
            if shutdown.unless_triggered(synced).await.is_some() {
                has_synced.store(true, Ordering::Relaxed);
                shutdown.triggered().await;
            }
        });
        tasks.spawn("controller health", TaskPolicy::Fail, move || {
            let observer = observer.take();
            async move {
                observer.ok_or("the observer has already run")?.await;
                Ok(())
            }
        });
    }

    /// Returns the reason why the controllers do no work, if there is one.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let has_synced = self.has_synced.lock().upgrade().ok_or("not running")?;
        if has_synced.load(Ordering::Relaxed) { Ok(()) } else { Err("waiting for its caches to sync") }
    }
}
