//! The transitions of a machine between running and suspended. The caller serializes them with each other, with the disk
//! operations and with the release.

use super::{Machine, State, VmmState};
use crate::console::ConsoleScanner;
use crate::guest::{CONSOLE_FILE, EGRESS_RULES_FILE, JOIN_FILE, QEMU_LOG_FILE, RECORD_FILE};
use crate::record::Record;
use crate::suspension::{self, LoadError, SavedSize, Setup, SuspensionError, VerifiedState};
use crate::{Error, files, launch, monitor};
use compute_api::MachineState;
use durable_files::Durability;

/// A VMM that was killed while it loaded a state looks like one that refused it, so one failure proves nothing.
const MAX_REJECTED_LOADS: u32 = 3;
const MAX_LOG_EXCERPT_BYTES: u64 = 600;

impl Machine {
    pub(crate) fn is_suspended(&self) -> bool {
        matches!(self.lock().vmm, VmmState::Suspended)
    }

    /// Returns the machine's configuration, or the reason why it can never be suspended.
    pub(crate) fn suspendable_setup(&self) -> Result<Setup, SuspensionError> {
        let reason = match Setup::read(&self.dir)? {
            None => "an earlier release started it",
            Some(setup) => match setup.host_change(&self.options) {
                None => return Ok(setup),
                Some(change) => change,
            },
        };
        Err(SuspensionError::Failed(reason.to_owned()))
    }

    /// Saves the guest and stops its processes. After an error, the guest keeps running if it can.
    pub(crate) fn suspend(
        &self,
        free_bytes: u64,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<SavedSize, SuspensionError> {
        if self.settle()? {
            return suspension::saved_size(&self.dir);
        }
        let setup = self.suspendable_setup()?;
        let saved = suspension::save(&self.dir, &setup, free_bytes, &self.options, should_continue).and_then(|saved| {
            // The lock keeps a poll from reporting the VMM's exit as a loss.
            let mut state = self.lock();
            if !matches!(state.vmm, VmmState::Open(_)) || !should_continue() {
                return Err(Error::ShuttingDown);
            }
            let size = saved.commit(&self.dir)?;
            self.enter_suspension(&mut state);
            Ok(size)
        });
        saved.or_else(|error| {
            let error = SuspensionError::from(error);
            self.settle_running()?;
            Err(error)
        })
    }

    /// See [`suspension::retained_bytes`].
    pub(crate) fn retained_bytes(&self) -> Result<u64, SuspensionError> {
        suspension::retained_bytes(&self.dir)
    }

    /// Checks that [`Self::resume`] could use the saved state. Returns the guest's memory in MiB, or `None` if it runs.
    pub(crate) fn verify_saved_state(&self) -> Result<Option<u32>, SuspensionError> {
        self.settle()?.then(|| Ok(suspension::verify(&self.dir, &self.options)?.setup.memory_mib)).transpose()
    }

    /// Lets the guest run, whether it is suspended or not.
    pub(crate) fn resume(&self) -> Result<(), SuspensionError> {
        if !self.settle()? {
            return Ok(());
        }
        let verified = suspension::verify(&self.dir, &self.options)?;
        let mut state = self.lock();
        if let Err(error) = self.start_paused(&mut state, verified) {
            let error = self.explain_failed_load(&mut state, error);
            self.enter_suspension(&mut state);
            return Err(error);
        }
        state.rejected_loads = 0;
        drop(state);
        self.settle_running()
    }

    /// Completes or reverts an interrupted transition. Returns whether the machine is suspended.
    fn settle(&self) -> Result<bool, SuspensionError> {
        match self.poll() {
            MachineState::Lost { reason } => Err(lost(&reason)),
            _ if self.is_suspended() => Ok(true),
            MachineState::Unknown { reason } => Err(Error::Request(reason).into()),
            MachineState::Starting | MachineState::Running => self.settle_running().map(|()| false),
        }
    }

    /// Lets the guest of a VMM run. If the saved state cannot be invalidated first, the machine stays suspended.
    fn settle_running(&self) -> Result<(), SuspensionError> {
        self.run_guest().map_err(|error| {
            let mut state = self.lock();
            if suspension::is_saved(&self.dir) {
                self.enter_suspension(&mut state);
            }
            drop(state);
            match self.poll() {
                MachineState::Lost { reason } => lost(&reason),
                _ => error.into(),
            }
        })
    }

    /// Ends a suspension or a resume that has left the VMM in place.
    pub(super) fn run_guest(&self) -> Result<(), Error> {
        if !suspension::has_files(&self.dir) {
            return Ok(());
        }
        let setup = Setup::read(&self.dir)?.ok_or_else(|| Error::Request("the machine has no setup".to_owned()))?;
        suspension::run_guest(&self.dir, &setup, &self.options)
    }

    /// Starts and records a VMM that has loaded the state.
    fn start_paused(&self, state: &mut State, verified: VerifiedState) -> Result<(), LoadError> {
        let timings = state.record.as_ref().map(|record| record.timings).unwrap_or_default();
        let mut record = Record::new(timings)?;
        // The agent reports on the console only once that it is ready.
        record.timings.ready_ms.get_or_insert(timings.requested_ms);
        state.scanner = ConsoleScanner::default();
        let (process, network_process) = verified.load(&self.id.0, &self.dir, &mut state.log_writers, &self.options)?;
        (record.process, record.network_process) = (Some(process.id().into()), Some(network_process.into()));
        state.vmm = VmmState::Open(process);
        // After a power failure, the earlier record leads to the same result as this one.
        record.write_with_durability(&self.dir.join(RECORD_FILE), Durability::Content)?;
        (state.record, state.record_dirty) = (Some(record), false);
        Ok(())
    }

    fn explain_failed_load(&self, state: &mut State, error: LoadError) -> SuspensionError {
        let error = match error {
            LoadError::Other(error) => return error.into(),
            LoadError::Rejected(error) => runtime::error_chain(&error),
        };
        state.log_writers.finish();
        let log = files::read_tail(&self.dir.join(QEMU_LOG_FILE), MAX_LOG_EXCERPT_BYTES).unwrap_or_default();
        tracing::warn!(id = %self.id, error, log, "QEMU did not load a saved state");
        state.rejected_loads += 1;
        let message = "QEMU cannot load the saved state".to_owned();
        if state.rejected_loads < MAX_REJECTED_LOADS {
            SuspensionError::Busy(message)
        } else {
            SuspensionError::Unusable(message)
        }
    }

    /// Removes the processes of a machine whose state is saved. If that fails, the next poll repeats it.
    pub(super) fn enter_suspension(&self, state: &mut State) {
        if let VmmState::Open(process) = &state.vmm {
            // The process must not touch the disks again.
            launch::kill(process, &self.options);
        }
        state.vmm = match self.remove_processes_and_their_files(state) {
            Ok(()) => VmmState::Suspended,
            Err(error) => VmmState::Unknown(runtime::error_chain(&error)),
        };
        if let Some(record) = state.record.as_mut().filter(|record| record.process.is_some()) {
            (record.process, record.network_process, record.lost_reason) = (None, None, None);
            state.record_dirty = record.write(&self.dir.join(RECORD_FILE)).is_err();
        }
    }

    fn remove_processes_and_their_files(&self, state: &mut State) -> Result<(), Error> {
        // The rules are written before any process starts, and removed last. The check saves a search of all processes
        // for each suspended machine when the server starts.
        if !self.dir.join(EGRESS_RULES_FILE).exists() {
            return Ok(());
        }
        self.stop_processes(state)?;
        let names = [monitor::SOCKET_FILE, CONSOLE_FILE, QEMU_LOG_FILE, JOIN_FILE, EGRESS_RULES_FILE];
        names.iter().try_for_each(|name| files::remove(&self.dir.join(name)))
    }
}

fn lost(reason: &str) -> SuspensionError {
    tracing::warn!(reason, "a machine was lost during its suspension or resume");
    SuspensionError::Unusable("its VM has exited".to_owned())
}
