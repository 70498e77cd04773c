//! Inspects and kills a test server's VMs, through its state directory and `/proc`.

use anyhow::{Context, Result};
use compute_api::MachineId;
use os_linux::process::{Process, ProcessId, start_ticks};
use serde_json::Value;
use simulated_node::Simulator;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A VM in the server's state directory, or a simulated machine. The latter has no directory and no process.
#[derive(Clone, Debug)]
pub struct Machine {
    directory: PathBuf,
    created: SystemTime,
    simulator: Option<Weak<Simulator>>,
}

impl Machine {
    /// The VM's ID.
    pub fn id(&self) -> String {
        self.directory.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// The directory with the VM's files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Kills QEMU with SIGKILL if it runs, even if it has not been recorded yet.
    pub fn kill_if_running(&self) -> Result<()> {
        if self.simulator.is_some() { self.kill() } else { kill_all(&self.directory) }
    }

    /// The time at which the server created the VM's directory.
    ///
    /// # Errors
    /// If that time cannot be represented as an `Instant`.
    pub fn started(&self) -> Result<Instant> {
        let age = SystemTime::now().duration_since(self.created).unwrap_or_default();
        Instant::now().checked_sub(age).context("the VM's creation time is out of range")
    }

    /// The QEMU process, or `None` if it has not started yet.
    ///
    /// # Errors
    /// If the VM's `record.json` cannot be read.
    pub fn process(&self) -> Result<Option<ProcessId>> {
        let path = self.directory.join("record.json");
        let record = match fs::read(&path) {
            Ok(record) => record,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        let record: Value = serde_json::from_slice(&record)?;
        let process_field = |field: &str| record["process"][field].as_u64();
        let (Some(pid), Some(start_ticks)) = (process_field("pid"), process_field("start_ticks")) else {
            return Ok(None);
        };
        Ok(Some(ProcessId { pid: u32::try_from(pid)?, start_ticks }))
    }

    /// Kills QEMU with SIGKILL, or cuts the power of a simulated machine.
    ///
    /// # Errors
    /// If the VM is not running.
    pub fn kill(&self) -> Result<()> {
        if let Some(simulator) = &self.simulator {
            return Ok(simulator.upgrade().context("the simulator has stopped")?.destroy(&MachineId(self.id()))?);
        }
        let id = self.process()?.context("the machine has no process yet")?;
        Process::open(id)?.context("the VM is not running")?.kill().context("cannot kill the VM")
    }

    /// The tail of the console log, or the state of a simulated machine.
    pub(crate) fn console_tail(&self) -> String {
        if let Some(simulator) = self.simulator.as_ref().and_then(Weak::upgrade) {
            return format!("{:?}", simulator.machines().iter().find(|machine| machine.id.0 == self.id()));
        }
        let bytes = fs::read(self.directory.join("console.log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(2000)..]).into_owned()
    }
}

/// Lists the VMs in a state directory, oldest first.
pub fn list(state_dir: &Path) -> Result<Vec<Machine>> {
    list_entries(&state_dir.join("machines"), None)
}

/// Lists the machines in the directory of a simulator, oldest first.
pub(crate) fn list_simulated(directory: &Path, simulator: &Arc<Simulator>) -> Result<Vec<Machine>> {
    list_entries(&directory.join("machines"), Some(Arc::downgrade(simulator)))
}

/// A VM has a subdirectory, and a simulated machine has a file.
fn list_entries(directory: &Path, simulator: Option<Weak<Simulator>>) -> Result<Vec<Machine>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", directory.display())),
    };
    let mut machines = Vec::new();
    for entry in entries {
        let entry = entry?;
        match entry.metadata().and_then(|metadata| Ok((metadata.is_dir(), metadata.created()?))) {
            Ok((false, _)) if simulator.is_none() => {}
            Ok((_, created)) => {
                machines.push(Machine { directory: entry.path(), created, simulator: simulator.clone() })
            }
            // The VM was released concurrently.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).context("cannot stat a VM's directory"),
        }
    }
    machines.sort_by_key(|machine| machine.created);
    Ok(machines)
}

/// Kills all VMs and network processes of a state directory. The server must be stopped first.
/// This includes an OpenBao server that runs in the directory.
pub(crate) fn kill_all(state_dir: &Path) -> Result<()> {
    let is_child =
        |name: &str| name.starts_with("sw-") || name.starts_with("qemu") || ["firecracker", "bao"].contains(&name);
    for (_, process) in processes_using(state_dir, is_child)? {
        process.kill()?;
        process.wait_ended(EXIT_TIMEOUT)?;
    }
    Ok(())
}

/// Lists the selected processes that have a file below `directory` open, with their names. A VM that is starting has no
/// PID in its `record.json` yet.
pub(crate) fn processes_using(directory: &Path, is_selected: fn(&str) -> bool) -> Result<Vec<(String, Process)>> {
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default().trim_end().to_owned();
        let mut open_files = fs::read_dir(entry.path().join("fd")).into_iter().flatten().flatten();
        if is_selected(&name)
            && open_files.any(|file| fs::read_link(file.path()).is_ok_and(|path| path.starts_with(directory)))
            && let Some(start_ticks) = start_ticks(pid)?
            && let Some(process) = Process::open(ProcessId { pid, start_ticks })?
        {
            processes.push((name, process));
        }
    }
    Ok(processes)
}
