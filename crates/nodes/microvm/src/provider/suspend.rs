//! The provider's operations that suspend and resume the machines of nodes.

use super::{HostProvider, Inner, MachineSlot, Promise, run_blocking};
use crate::machine::Machine;
use crate::{Error, SavedSize, SuspensionError};
use compute_api::MachineId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl HostProvider {
    /// Explains why a machine can never be suspended.
    pub async fn suspension_obstacle(&self, id: &MachineId) -> Option<String> {
        let Some(machine) = self.inner.slot(id).and_then(|slot| slot.machine.get().cloned()) else {
            return Some("it runs on another host".to_owned());
        };
        let setup = run_blocking(move || machine.suspendable_setup()).await;
        setup.unwrap_or_else(|error| Err(error.into())).err().map(|error| error.to_string())
    }

    /// Returns the disk space that a suspended machine keeps after its resume, until it exits: its saved memory, and the
    /// images that their cache has evicted. Returns `None` if it is not suspended, or its files cannot be read.
    pub async fn retained_bytes(&self, id: &MachineId) -> Option<u64> {
        let machine = self.inner.slot(id)?.machine.get()?.clone();
        run_blocking(move || machine.retained_bytes()).await.ok()?.ok()
    }

    /// Whether a machine is saved on disk and has no process.
    pub fn is_suspended(&self, id: &MachineId) -> bool {
        self.inner.slot(id).is_some_and(|slot| slot.is_suspended.load(Ordering::Relaxed))
    }

    /// Saves a machine to disk and stops its processes. Its agent must have [frozen](node_api::suspension) the node, and
    /// has reported `free_bytes`. Succeeds if the machine is suspended already. Dropping the future cancels the save.
    ///
    /// A suspended machine holds no locks on its disks, and its state is `Unknown`.
    ///
    /// # Errors
    /// When the machine is lost or cannot be saved. In the latter case it keeps running.
    pub async fn suspend(&self, id: &MachineId, free_bytes: u64) -> Result<SavedSize, SuspensionError> {
        let guard = Arc::new(());
        let weak_guard = Arc::downgrade(&guard);
        let should_continue = move || weak_guard.strong_count() > 0;
        let result = self.run_exclusively(id, move |_, _, machine| machine.suspend(free_bytes, &should_continue)).await;
        drop(guard);
        result
    }

    /// Checks that machines can be resumed together: that each is running or has a saved state which matches its disks
    /// and this host, and that the host has capacity for all.
    ///
    /// # Errors
    /// Those that [`Self::resume`] would return before it starts a process. An unusable machine takes precedence.
    pub async fn check_resume(&self, ids: &[MachineId]) -> Result<(), SuspensionError> {
        let mut results = Vec::new();
        for id in ids {
            match self.run_exclusively(id, |_, _, machine| machine.verify_saved_state()).await {
                Err(error @ SuspensionError::Unusable(_)) => return Err(error),
                result => results.push(result),
            }
        }
        let memory_mib: Vec<u32> = results.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;
        if memory_mib.is_empty() {
            return Ok(());
        }
        self.inner.check_capacity(&self.inner.slots(), &memory_mib).map_err(|reason| no_capacity(&reason))
    }

    /// Starts a suspended machine from its saved state, and deletes that state. Succeeds if the machine is running.
    ///
    /// # Errors
    /// [`SuspensionError::Unusable`] if the machine is lost, or if its state, its disks or the host have changed.
    pub async fn resume(&self, id: &MachineId) -> Result<(), SuspensionError> {
        self.run_exclusively(id, |inner, slot, machine| {
            // The resume itself reports a machine without a valid setup.
            if machine.is_suspended()
                && let Ok(setup) = machine.suspendable_setup()
            {
                let slots = inner.slots();
                inner.check_capacity(&slots, &[setup.memory_mib]).map_err(|reason| no_capacity(&reason))?;
                *slot.promise.lock() = Promise::Starting { memory_mib: setup.memory_mib };
                slot.is_suspended.store(false, Ordering::Relaxed);
            }
            machine.resume()
        })
        .await
    }

    /// Runs an operation that may start or stop the machine's processes. It finishes even if the future is dropped.
    async fn run_exclusively<T: Send + 'static>(
        &self,
        id: &MachineId,
        operation: impl FnOnce(&Inner, &MachineSlot, &Machine) -> Result<T, SuspensionError> + Send + 'static,
    ) -> Result<T, SuspensionError> {
        let not_found = || SuspensionError::Unusable("its VM is not on this host, as after a failover".to_owned());
        let (inner, slot) = (self.inner.clone(), self.inner.slot(id).ok_or_else(not_found)?);
        let task = runtime::spawn(async move {
            let removed = slot.removed.lock().await;
            let machine = slot.machine.get().filter(|_| !*removed).cloned().ok_or_else(not_found)?;
            let _monitor = slot.monitor_lock.lock().await;
            let slot = slot.clone();
            let operate = move || {
                let result = operation(&inner, &slot, &machine);
                slot.watch(machine, &inner.options);
                result
            };
            run_blocking(operate).await?
        });
        task.await.unwrap_or_else(|_| Err(Error::ShuttingDown.into()))
    }
}

fn no_capacity(reason: &str) -> SuspensionError {
    tracing::warn!(reason, "cannot resume a machine");
    SuspensionError::Failed("the host has no capacity left".to_owned())
}
