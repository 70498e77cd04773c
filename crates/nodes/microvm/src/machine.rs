//! Manages one machine, the QEMU VM of a node or a plain VM, for the provider.
//!
//! QEMU outlives the control plane, so each machine has a *record*: a JSON file that identifies its process. After a
//! restart, the provider *adopts* the machine by reopening that process. A machine is *lost* once QEMU exits, the guest
//! reports a fatal error, or the helper process that carries its cluster's network exits. Its files remain until it is
//! *released*, which stops QEMU and deletes them.

mod disk_space;
mod firecracker;
mod suspend;

use crate::console::{ConsoleScanner, ConsoleStatus};
use crate::guest::{CONSOLE_FILE, JOIN_FILE, QEMU_LOG_FILE, RECORD_FILE, process_name};
use crate::monitor::Monitor;
use crate::record::{Record, Recovery, Timings, plan_recovery};
use crate::sandbox::cgroup;
use crate::vmm::{self, LogWriters};
use crate::{Error, HostOptions, console, disk_throttle, files, hotplug, network, qemu, suspension, vm};
use compute_api::{DiskAccess, DiskError, MachineId, MachineState, VmEndReason};
use node_api::disk::DiskAddress;
use os_linux::process::{self, Ended, Process, ProcessId};
use parking_lot::{Mutex, MutexGuard};
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const NETWORK_EXITED: &str = "the network process of its cluster has exited";
const UNSUPPORTED_NETWORK: &str = "release 0.1.0 started it, and this release cannot connect it to other nodes";
const START_INTERRUPTED: &str = "the machine's start was interrupted";
const MAX_ID_BYTES: usize = 64;
const MAX_LOG_EXCERPT_BYTES: u64 = 1000;

/// A machine that this provider started or adopted. Every method blocks on files or processes.
#[derive(Debug)]
pub(crate) struct Machine {
    id: MachineId,
    dir: PathBuf,
    options: Arc<HostOptions>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    record: Option<Record>,
    vmm: VmmState,
    scanner: ConsoleScanner,
    log_writers: LogWriters,
    /// Whether the record has changes that are not on disk.
    record_dirty: bool,
    /// How often QEMU has refused the saved state.
    rejected_loads: u32,
}

impl State {
    /// Returns the record of a plain VM whose end has not been recorded yet.
    fn running_vm_record(&mut self) -> Option<&mut Record> {
        self.record.as_mut().filter(|record| record.is_general_purpose && record.lost_reason.is_none())
    }
}

#[derive(Debug)]
enum VmmState {
    /// The state could not be determined, for this reason.
    Unknown(String),
    /// A handle to the QEMU process.
    Open(Process),
    /// The guest is saved on disk, and has no process.
    Suspended,
    /// The machine is lost, for this reason.
    Lost(String),
    /// The process and files have been removed.
    Released,
}

/// Whether an ID is safe as a directory name.
pub(crate) fn is_valid_id(id: &str) -> bool {
    (1..=MAX_ID_BYTES).contains(&id.len())
        && !id.starts_with('.')
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Now, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

impl Machine {
    /// Calls `launch` to create the machine's files in a directory and start QEMU. Cleans up on failure.
    pub(crate) fn start(
        id: &MachineId,
        options: Arc<HostOptions>,
        launch: impl FnOnce(&Path, &mut LogWriters, &HostOptions) -> Result<(Record, Process), Error>,
    ) -> Result<Self, Error> {
        files::require_free_space(&options.state_dir, options.min_free_state_mib)?;
        let machine = Self::new(id, options);
        let launched = launch(&machine.dir, &mut machine.lock().log_writers, &machine.options);
        let (record, process) = launched.inspect_err(|_| {
            if let Err(error) = machine.release() {
                tracing::warn!(error = %error, "cannot clean up after a failed machine start");
            }
        })?;
        let mut state = machine.lock();
        // If this fails, the next check retries it, and a later provider finds the process by name.
        state.record_dirty = record.write(&machine.dir.join(RECORD_FILE)).is_err();
        (state.record, state.vmm) = (Some(record), VmmState::Open(process));
        drop(state);
        Ok(machine)
    }

    /// Adopts a machine that exists in the state directory.
    pub(crate) fn adopt(id: &MachineId, options: Arc<HostOptions>) -> Self {
        let machine = Self::new(id, options);
        machine.poll();
        machine
    }

    fn new(id: &MachineId, options: Arc<HostOptions>) -> Self {
        let dir = options.machines_dir().join(&id.0);
        let vmm = VmmState::Unknown("not observed yet".to_owned());
        let state = State {
            record: None,
            vmm,
            scanner: ConsoleScanner::default(),
            log_writers: LogWriters::default(),
            record_dirty: false,
            rejected_loads: 0,
        };
        Self { id: id.clone(), dir, options, state: Mutex::new(state) }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn attach(&self, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let mut monitor = self.connect_monitor().map_err(hotplug::disk_error)?;
        let address = hotplug::attach(&mut monitor, file, access)?;
        // The disk is attached now, and `throttle_disks` tries again.
        if let Err(error) = disk_throttle::apply(&mut monitor, &self.options) {
            tracing::warn!(%error, "cannot limit the bandwidth of a new disk");
        }
        // Only a suspension needs the entry, and fails without it.
        if let Err(error) = suspension::disks::remember(&self.dir, &hotplug::block_node_name(file), file, access) {
            tracing::warn!(error = %runtime::error_chain(&error), "cannot record a machine's disk");
        }
        Ok(address)
    }

    pub(crate) fn detach(&self, file: &Path) -> Result<(), DiskError> {
        // A QEMU that has exited has closed the file.
        self.if_running(|monitor| hotplug::detach(monitor, file))?;
        suspension::disks::forget(&self.dir, &hotplug::block_node_name(file))
            .map_err(|error| DiskError::Failed(runtime::error_chain(&error)))
    }

    /// Runs an operation on the monitor. Returns the default value if QEMU has exited.
    pub(crate) fn if_running<T: Default>(
        &self,
        operation: impl FnOnce(&mut Monitor) -> std::io::Result<T>,
    ) -> Result<T, DiskError> {
        match self.connect_monitor() {
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) => {
                Ok(T::default())
            }
            monitor => monitor.and_then(|mut monitor| operation(&mut monitor)).map_err(hotplug::disk_error),
        }
    }

    /// Asks the guest to shut down.
    pub(crate) fn request_shutdown(&self) -> Result<(), DiskError> {
        if self.uses_firecracker() {
            return self.request_firecracker_shutdown();
        }
        self.if_running(Monitor::request_shutdown)
    }

    /// Returns why a lost machine has ended, or `None` if it has been released.
    pub(crate) fn end_reason(&self) -> Option<VmEndReason> {
        let state = self.lock();
        let recorded = state.record.as_ref().and_then(|record| record.end_reason);
        (!matches!(state.vmm, VmmState::Released)).then(|| recorded.unwrap_or(VmEndReason::VmmExited))
    }

    /// Applies the limit on disk bandwidth to the disks that lack it.
    pub(crate) fn throttle_disks(&self) {
        if self.options.egress.bandwidth.disk.is_some()
            && let Err(error) = self.if_running(|monitor| disk_throttle::apply(monitor, &self.options))
        {
            tracing::warn!(%error, "cannot limit the disk bandwidth of a machine");
        }
    }

    fn connect_monitor(&self) -> std::io::Result<Monitor> {
        Monitor::connect(&self.dir, self.options.monitor_timeout)
    }

    /// Checks the process, scans new console output and returns the current state.
    pub(crate) fn poll(&self) -> MachineState {
        let mut state = self.lock();
        if matches!(state.vmm, VmmState::Unknown(_)) {
            self.recover(&mut state);
        }
        let machine_state = self.determine_state(&mut state);
        let machine_state = self.manage_firecracker_power(&mut state).unwrap_or(machine_state);
        if state.record_dirty
            && let Some(record) = &state.record
        {
            match record.write(&self.dir.join(RECORD_FILE)) {
                Ok(()) => state.record_dirty = false,
                // The record stays in memory, and the next poll retries the write.
                Err(error) => tracing::warn!(error = %runtime::error_chain(&error), "cannot save a machine's record"),
            }
        }
        machine_state
    }

    /// Reads the machine's record and reopens its QEMU process.
    fn recover(&self, state: &mut State) {
        let record = Record::read(&self.dir.join(RECORD_FILE));
        let boot_id = process::boot_id();
        let recovery = plan_recovery(&record, &boot_id);
        state.record = record.ok().flatten();
        if suspension::is_saved(&self.dir) {
            return self.enter_suspension(state);
        }
        if let Some(record) = state.running_vm_record()
            && boot_id.is_ok_and(|boot_id| boot_id != record.boot_id)
        {
            record.end_reason = Some(VmEndReason::HostReboot);
        }
        state.vmm = match recovery {
            Recovery::Lost(reason) => VmmState::Lost(reason),
            Recovery::Unknown(reason) => VmmState::Unknown(reason),
            Recovery::Adopt(id) => match Process::open(id) {
                Ok(Some(_)) if uses_multicast_network(id) => VmmState::Lost(UNSUPPORTED_NETWORK.to_owned()),
                Ok(Some(process)) => VmmState::Open(process),
                Ok(None) => VmmState::Lost(self.exit_reason(state, None)),
                Err(error) => VmmState::Unknown(format!("process {} cannot be examined: {error}", id.pid)),
            },
            Recovery::Search => match self.find_processes().map(|mut matches| matches.pop()) {
                Ok(Some(process)) => {
                    self.scan_console(state);
                    let ready = state.scanner.status.ready;
                    match &mut state.record {
                        // The previous provider died while starting this VM, possibly before it had loaded the
                        // snapshot. Only the guest's ready message proves that the VM runs.
                        Some(record) if record.from_snapshot && !ready => VmmState::Lost(START_INTERRUPTED.to_owned()),
                        record => {
                            if let Some(record) = record {
                                record.process = Some(process.id().into());
                                state.record_dirty = true;
                            }
                            VmmState::Open(process)
                        }
                    }
                }
                Ok(None) => VmmState::Lost(START_INTERRUPTED.to_owned()),
                Err(error) => VmmState::Unknown(format!("processes cannot be listed: {error}")),
            },
        };
        if matches!(state.vmm, VmmState::Open(_))
            && let Err(error) = self.run_guest()
        {
            state.vmm = VmmState::Unknown(format!("its interrupted suspension cannot be cancelled: {error}"));
        }
        self.record_loss(state);
    }

    fn determine_state(&self, state: &mut State) -> MachineState {
        let has_exited = match &state.vmm {
            VmmState::Unknown(reason) => return MachineState::Unknown { reason: reason.clone() },
            VmmState::Lost(reason) => return MachineState::Lost { reason: reason.clone() },
            VmmState::Suspended => return MachineState::Unknown { reason: "the machine is suspended".to_owned() },
            VmmState::Released => return MachineState::Lost { reason: "the machine was released".to_owned() },
            VmmState::Open(process) => process.wait_ended(Duration::ZERO),
        };
        let has_exited = match has_exited {
            Ok(has_exited) => has_exited,
            Err(error) => return MachineState::Unknown { reason: format!("its QEMU cannot be examined: {error}") },
        };
        if has_exited {
            let exit = if let VmmState::Open(process) = &state.vmm { process.reap() } else { None };
            let reason = self.exit_reason(state, exit);
            state.vmm = VmmState::Lost(reason.clone());
            self.record_loss(state);
            return MachineState::Lost { reason };
        }
        self.scan_console(state);
        let network_process = state.record.as_ref().and_then(|record| record.network_process);
        let network_exited =
            network_process.is_some_and(|network_process| matches!(Process::open(network_process.into()), Ok(None)));
        // A plain guest may print anything, and has no agent that reports on the console.
        let is_node = !state.record.as_ref().is_some_and(|record| record.is_general_purpose);
        let console = &state.scanner.status;
        let fatal_error = if is_node { console.fatal_error.clone() } else { console.halting_panic() };
        if let Some(reason) = fatal_error.or(network_exited.then(|| NETWORK_EXITED.to_owned())) {
            // QEMU may keep running until the machine is released.
            if let Some(record) = &mut state.record
                && record.lost_reason.is_none()
            {
                record.lost_reason = Some(reason.clone());
                state.record_dirty = true;
            }
            return MachineState::Lost { reason };
        }
        let Some(record) = &mut state.record else { return MachineState::Starting };
        if is_node && record.timings.ready_ms.is_none() {
            if !state.scanner.status.ready {
                return MachineState::Starting;
            }
            record.timings.ready_ms = Some(now_ms());
            state.record_dirty = true;
            // A ready node has joined its cluster, so the token for joining is no longer needed.
            if let Err(error) = self.remove_join_secret() {
                tracing::warn!(error = %runtime::error_chain(&error), "cannot remove a used join secret");
            }
        }
        MachineState::Running
    }

    fn scan_console(&self, state: &mut State) {
        if let Err(error) = state.scanner.poll(&self.dir.join(CONSOLE_FILE), self.options.max_log_bytes) {
            tracing::warn!(error = %runtime::error_chain(&error), "a machine's console cannot be read");
        }
    }

    /// Explains why QEMU exited, using the console and QEMU's log. Sets a plain VM's `end_reason`.
    fn exit_reason(&self, state: &mut State, exit: Option<Ended>) -> String {
        state.log_writers.finish();
        if state.running_vm_record().is_some() {
            vmm::wait_for_log(&self.console_path());
        }
        self.scan_console(state);
        state.scanner.finish();
        if self.uses_firecracker() {
            return self.firecracker_exit_reason(state, exit);
        }
        let has_panicked = state.scanner.status.fatal_error.is_some();
        if let Some(record) = state.running_vm_record()
            && let Some((reason, message)) = vm::end::find_cause(&self.dir, has_panicked)
        {
            record.end_reason = Some(reason);
            return message.to_owned();
        }
        let ConsoleStatus { fatal_error, last_line, .. } = &state.scanner.status;
        if let Some(fatal_error) = fatal_error {
            return fatal_error.clone();
        }
        let exit = exit.map_or_else(|| "is gone".to_owned(), |exit| exit.to_string());
        let log = files::read_tail(&self.dir.join(QEMU_LOG_FILE), MAX_LOG_EXCERPT_BYTES).unwrap_or_default();
        let lines = qemu::diagnostic_lines(&log).map(|line| console::sanitize(line.as_bytes()));
        match lines.rev().find(|line| !line.is_empty()) {
            Some(message) => format!("its QEMU {exit}: {message}"),
            None if last_line.is_empty() => format!("its QEMU {exit}"),
            None => format!("its QEMU {exit}; last on the console: {last_line}"),
        }
    }

    fn record_loss(&self, state: &mut State) {
        if let (VmmState::Lost(reason), Some(record)) = (&state.vmm, &mut state.record)
            && record.lost_reason.is_none()
        {
            record.lost_reason = Some(reason.clone());
            state.record_dirty = true;
        }
    }

    /// Stops the machine and removes its resources.
    pub(crate) fn release(&self) -> Result<(), Error> {
        let mut state = self.lock();
        self.stop_processes(&mut state)?;
        files::remove(&self.dir)?;
        files::sync_dir(&self.options.machines_dir())?;
        state.vmm = VmmState::Released;
        state.record_dirty = false;
        Ok(())
    }

    /// Stops the VMM and its helpers, and removes its cgroup.
    fn stop_processes(&self, state: &mut State) -> Result<(), Error> {
        if let VmmState::Open(process) = &state.vmm {
            self.stop(process)?;
        }
        // Also stop unrecorded processes, which an interrupted start or a corrupt record can leave.
        for stray in self.find_processes().map_err(Error::file("list the processes of", &self.dir))? {
            self.stop(&stray)?;
        }
        state.log_writers.finish();
        cgroup::remove(&process_name(&self.dir));
        network::disconnect(&self.options, &self.id.0)
    }

    fn stop(&self, process: &Process) -> Result<(), Error> {
        let stop_error = Error::file("stop the QEMU of", &self.dir);
        let stop = || {
            process.terminate()?;
            if !process.wait_ended(self.options.release_timeout)? {
                process.kill()?;
                if !process.wait_ended(self.options.release_timeout)? {
                    let pid = process.id().pid;
                    return Err(std::io::Error::other(format!("process {pid} did not exit")));
                }
            }
            // This has no effect on an adopted process, which is not a child.
            let _ = process.reap();
            Ok(())
        };
        stop().map_err(stop_error)
    }

    fn find_processes(&self) -> std::io::Result<Vec<Process>> {
        let find = if self.uses_firecracker() { crate::firecracker::find_processes } else { qemu::find_processes };
        find(&process_name(&self.dir))
    }

    /// Overwrites and removes the drive with the token for joining the cluster, so that the guest cannot read it again.
    pub(crate) fn remove_join_secret(&self) -> Result<(), Error> {
        let path = self.dir.join(JOIN_FILE);
        let length = match fs::metadata(&path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(Error::file("remove", &path)(error)),
        };
        let zeros = vec![0; usize::try_from(length).unwrap_or(0)];
        OpenOptions::new()
            .write(true)
            .open(&path)
            .and_then(|mut file| file.write_all(&zeros))
            .map_err(Error::file("overwrite", &path))?;
        files::remove(&path)
    }

    /// Returns a pidfd that becomes readable when QEMU exits, if the process is open.
    pub(crate) fn exit_fd(&self) -> Option<OwnedFd> {
        match &self.lock().vmm {
            VmmState::Open(process) => process.as_fd().try_clone_to_owned().ok(),
            _ => None,
        }
    }

    /// The VMM of a machine that may be running.
    pub(crate) fn process_id(&self) -> Option<ProcessId> {
        let state = self.lock();
        match &state.vmm {
            VmmState::Open(process) => Some(process.id()),
            VmmState::Unknown(_) => state.record.as_ref()?.process.map(Into::into),
            VmmState::Suspended | VmmState::Lost(_) | VmmState::Released => None,
        }
    }

    pub(crate) fn timings(&self) -> Option<Timings> {
        self.lock().record.as_ref().map(|record| record.timings)
    }

    /// Returns the path of the console log.
    pub(crate) fn console_path(&self) -> PathBuf {
        self.dir.join(CONSOLE_FILE)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Whether a VMM is one of release 0.1.0. Such a node has no volumes, so its cluster can replace it.
fn uses_multicast_network(process: ProcessId) -> bool {
    fs::read(format!("/proc/{}/cmdline", process.pid)).is_ok_and(|command_line| has_multicast_netdev(&command_line))
}

fn has_multicast_netdev(command_line: &[u8]) -> bool {
    command_line.split(|byte| *byte == 0).any(|argument| argument.starts_with(b"socket,id=n1,mcast="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_multicast_netdev_marks_an_unsupported_machine() {
        assert!(has_multicast_netdev(b"qemu\0-netdev\0socket,id=n1,mcast=239.1.2.3:61000,localaddr=127.0.0.1\0"));
        assert!(!has_multicast_netdev(b"qemu\0-netdev\0socket,id=n1,fd=4\0"));
    }

    #[test]
    fn ids_are_safe_names() {
        for good in ["a", "6b1f3c1e-0d7e-4d1c-9f53-0123456789ab", "A_b.c"] {
            assert!(is_valid_id(good), "{good}");
        }
        for bad in ["", ".", "..", ".hidden", "a/b", "a b", "a\0b", "é", &"x".repeat(65)] {
            assert!(!is_valid_id(bad), "{bad:?}");
        }
    }
}
