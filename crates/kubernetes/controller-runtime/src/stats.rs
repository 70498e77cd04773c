//! Statistics of the controllers in this process.
//!
//! They are plain counters, so that programs without a metrics endpoint, such as the node agent, need no metrics
//! library.

use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

static CONTROLLERS: Mutex<Vec<Weak<Recorder>>> = Mutex::new(Vec::new());

/// The state of one controller's work queue, and the totals of its reconciles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ControllerStats {
    /// The controller's name.
    pub name: &'static str,
    /// The number of keys that wait for a worker.
    pub ready: usize,
    /// The number of keys that wait for a timer or a retry.
    pub delayed: usize,
    /// The number of reconciles in progress.
    pub active: usize,
    /// The number of finished reconciles.
    pub reconciles: u64,
    /// The number of those that failed, timed out or panicked.
    pub errors: u64,
    /// The total duration of the finished reconciles.
    pub busy: Duration,
}

/// Returns the statistics of all running controllers.
pub fn controller_stats() -> Vec<ControllerStats> {
    let recorders: Vec<_> = CONTROLLERS.lock().iter().filter_map(Weak::upgrade).collect();
    recorders.iter().map(|recorder| recorder.read()).collect()
}

/// Collects the statistics of one controller, which [`controller_stats`] reports until it is dropped.
pub(crate) struct Recorder {
    stats: Mutex<ControllerStats>,
    /// Returns the number of all keys in the queue, and of the delayed ones.
    queue_lengths: Box<dyn Fn() -> (usize, usize) + Send + Sync>,
}

impl Recorder {
    pub(crate) fn register(
        name: &'static str,
        queue_lengths: Box<dyn Fn() -> (usize, usize) + Send + Sync>,
    ) -> Arc<Self> {
        let recorder =
            Arc::new(Self { stats: Mutex::new(ControllerStats { name, ..Default::default() }), queue_lengths });
        let mut controllers = CONTROLLERS.lock();
        controllers.retain(|other| other.strong_count() > 0);
        controllers.push(Arc::downgrade(&recorder));
        recorder
    }

    pub(crate) fn reconcile_started(&self) {
        self.stats.lock().active += 1;
    }

    pub(crate) fn reconcile_finished(&self, duration: Duration, failed: bool) {
        let mut stats = self.stats.lock();
        stats.active -= 1;
        stats.reconciles += 1;
        stats.errors += u64::from(failed);
        stats.busy += duration;
    }

    fn read(&self) -> ControllerStats {
        let (keys, delayed) = (self.queue_lengths)();
        let stats = *self.stats.lock();
        ControllerStats { ready: keys.saturating_sub(delayed + stats.active), delayed, ..stats }
    }
}
