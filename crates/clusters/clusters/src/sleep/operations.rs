//! Runs suspensions and resumes in the background, at most one for each cluster.
//!
//! An operation can take minutes, and its speed depends on the guest. In a reconcile it would occupy a worker that other
//! clusters need, and could not be cancelled by a request.

use super::suspender::{DiscardedNode, SavedNodes};
use controller_runtime::{ObjectKey, Queue};
use parking_lot::Mutex;
use runtime::Shrink;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::task::AbortHandle;

/// The result of an operation.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Saved(Result<SavedNodes, String>),
    Resumed(Vec<DiscardedNode>),
    /// The nodes cannot be resumed yet.
    Blocked {
        reason: String,
        at: Instant,
    },
}

pub(super) enum State {
    NotStarted,
    /// `last_obstacle` is the reason why the previous attempt was blocked.
    Running {
        last_obstacle: Option<String>,
    },
    Finished(Outcome),
}

struct Operation {
    task: AbortHandle,
    last_obstacle: Option<String>,
    outcome: Arc<OnceLock<Outcome>>,
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// An outcome is kept until it is cleared, because the status write that records it can fail.
#[derive(Default)]
pub(super) struct Operations {
    by_cluster: Mutex<HashMap<ObjectKey, Operation>>,
    queue: OnceLock<Queue<ObjectKey>>,
}

impl Operations {
    /// Sets the queue that gets a cluster's key when its operation finishes.
    pub(super) fn attach(&self, queue: Queue<ObjectKey>) {
        self.queue.get_or_init(|| queue);
    }

    pub(super) fn state(&self, key: &ObjectKey) -> State {
        let by_cluster = self.by_cluster.lock();
        let Some(operation) = by_cluster.get(key) else { return State::NotStarted };
        let running = || State::Running { last_obstacle: operation.last_obstacle.clone() };
        operation.outcome.get().cloned().map_or_else(running, State::Finished)
    }

    /// Starts an operation, and cancels the cluster's previous one.
    pub(super) fn start(&self, key: &ObjectKey, work: impl Future<Output = Outcome> + Send + 'static) {
        let outcome = Arc::new(OnceLock::new());
        let (task_outcome, task_key, queue) = (outcome.clone(), key.clone(), self.queue.get().cloned());
        // The task cannot enqueue the key before its entry exists.
        let mut by_cluster = self.by_cluster.lock();
        let last_obstacle = match by_cluster.get(key).and_then(|previous| previous.outcome.get()) {
            Some(Outcome::Blocked { reason, .. }) => Some(reason.clone()),
            _ => None,
        };
        let task = runtime::spawn(async move {
            let _ = task_outcome.set(work.await);
            if let Some(queue) = queue {
                queue.add(task_key);
            }
        });
        by_cluster.insert(key.clone(), Operation { task: task.abort_handle(), last_obstacle, outcome });
    }

    /// Cancels the operation, or forgets its outcome.
    pub(super) fn clear(&self, key: &ObjectKey) {
        let mut by_cluster = self.by_cluster.lock();
        by_cluster.remove(key);
        by_cluster.shrink_if_sparse();
    }
}
