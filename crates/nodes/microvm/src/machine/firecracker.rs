//! The parts of a machine's lifecycle that are specific to Firecracker: shutdown, power-off and reboot.

use super::{Machine, State, VmmState};
use crate::Error;
use crate::console::ConsoleScanner;
use crate::firecracker::end::{self, Exit};
use crate::firecracker::{self, Setup};
use crate::guest::process_name;
use crate::sandbox::cgroup;
use compute_api::{DiskError, MachineState, VmEndReason};
use os_linux::process::{Ended, Process, ProcessId};
use std::fs::{self, File};

/// The file whose presence turns the guest's next reset into its end.
const SHUTDOWN_FILE: &str = "shutdown-requested";

impl Machine {
    pub(super) fn uses_firecracker(&self) -> bool {
        Setup::exists(&self.dir)
    }

    /// Returns the guest's memory in MiB and its current process, which changes at each reboot. Returns `None` for a
    /// machine of QEMU, and instead of waiting for an operation.
    pub(crate) fn firecracker_promise(&self) -> Option<(u32, ProcessId)> {
        let state = self.state.try_lock()?;
        let VmmState::Open(process) = &state.vmm else { return None };
        Some((Setup::read(&self.dir).ok()?.memory_mib, process.id()))
    }

    pub(super) fn request_firecracker_shutdown(&self) -> Result<(), DiskError> {
        let process_id = {
            // The lock orders this with a restart.
            let state = self.lock();
            let VmmState::Open(process) = &state.vmm else { return Ok(()) };
            File::create(self.dir.join(SHUTDOWN_FILE)).map(|_| process.id())
        };
        let press_keys = |process: Process| firecracker::press_ctrl_alt_del(&process, self.options.monitor_timeout);
        let pressed = process_id.and_then(Process::open).and_then(|process| process.map_or(Ok(()), press_keys));
        pressed.map_err(|error| DiskError::Failed(error.to_string()))
    }

    /// Ends the process of a guest that has powered off, and replaces that of a plain VM that has rebooted. Returns the
    /// machine's new state if it did either.
    pub(super) fn manage_firecracker_power(&self, state: &mut State) -> Option<MachineState> {
        match &state.vmm {
            VmmState::Open(process)
                if end::is_power_off(&state.scanner.status.last_line) && self.uses_firecracker() =>
            {
                // After an error, the next poll tries again.
                self.stop(process).ok()?;
                Some(self.determine_state(state))
            }
            VmmState::Open(_) => {
                end::limit_log(&self.dir, self.options.max_log_bytes);
                None
            }
            VmmState::Lost(_) if self.is_rebooting(state) => Some(match self.restart(state) {
                Ok(()) => MachineState::Running,
                Err(error) => {
                    let reason = format!("the VM cannot be started after its reboot: {}", runtime::error_chain(&error));
                    if let Some(record) = &mut state.record {
                        (record.lost_reason, record.end_reason) = (None, None);
                    }
                    state.vmm = VmmState::Lost(reason.clone());
                    self.record_loss(state);
                    MachineState::Lost { reason }
                }
            }),
            _ => None,
        }
    }

    fn is_rebooting(&self, state: &State) -> bool {
        state.record.as_ref().is_some_and(|record| record.end_reason == Some(VmEndReason::GuestPowerOff))
            && self.uses_firecracker()
            && !self.dir.join(SHUTDOWN_FILE).exists()
            && end::read_exit(&self.dir) == Exit::Reset
    }

    fn restart(&self, state: &mut State) -> Result<(), Error> {
        let mut record = state.record.clone().expect("a rebooting machine has a record");
        (record.lost_reason, record.end_reason) = (None, None);
        self.stop_processes(state)?;
        for log in [self.console_path(), self.dir.join(end::LOG_FILE)] {
            fs::rename(&log, log.with_extension("old")).map_err(Error::file("rotate", &log))?;
        }
        state.scanner = ConsoleScanner::default();
        let setup = Setup::read(&self.dir)?;
        let (record, process) = setup.start(&self.dir, record, &mut state.log_writers, &self.options)?;
        (state.record, state.vmm, state.record_dirty) = (Some(record), VmmState::Open(process), true);
        Ok(())
    }

    /// Explains why Firecracker exited, after the console has been scanned. Sets a plain VM's `end_reason`.
    pub(super) fn firecracker_exit_reason(&self, state: &mut State, exit: Option<Ended>) -> String {
        let logged_exit = end::read_exit(&self.dir);
        let console = state.scanner.status.clone();
        let cause = if end::is_power_off(&console.last_line) {
            Some((VmEndReason::GuestPowerOff, "the guest powered off"))
        } else if logged_exit == Exit::Reset {
            Some((VmEndReason::GuestPowerOff, "the guest rebooted"))
        } else if cgroup::had_oom_kill(&process_name(&self.dir)) {
            Some((VmEndReason::OutOfMemory, "the host killed its Firecracker for lack of memory"))
        } else {
            None
        };
        if let (Some(record), Some((reason, message))) = (state.running_vm_record(), cause) {
            record.end_reason = Some(reason);
            return message.to_owned();
        }
        let exit = exit.map_or_else(|| "is gone".to_owned(), |exit| exit.to_string());
        match (console.fatal_error, cause, logged_exit) {
            (Some(fatal_error), ..) => fatal_error,
            (_, Some((_, message)), _) => message.to_owned(),
            (.., Exit::Failed(errors)) => format!("its Firecracker {exit}: {errors}"),
            _ if console.last_line.is_empty() => format!("its Firecracker {exit}"),
            _ => format!("its Firecracker {exit}; last on the console: {}", console.last_line),
        }
    }
}
