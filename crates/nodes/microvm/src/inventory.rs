//! Lists the QEMU processes of a state directory from their records. It works whether or not the server is running.

use crate::firecracker::Setup;
use crate::guest::RECORD_FILE;
use crate::record::{Record, Recovery, plan_recovery};
use crate::{Acceleration, HostOptions, qemu};
use os_linux::process::{ProcessId, boot_id};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

const VMM_FILE: &str = "vmm.json";

/// How the server starts machines, for the commands that do not have its configuration.
#[derive(Serialize, Deserialize)]
struct VmmRecord {
    qemu: PathBuf,
    acceleration: Option<Acceleration>,
}

/// Failures are ignored, because the server must start on a full disk.
pub(crate) fn record_vmm(options: &HostOptions, acceleration: Option<Acceleration>) {
    if let Ok(json) = serde_json::to_vec(&VmmRecord { qemu: options.qemu.clone(), acceleration }) {
        let _ = fs::write(options.state_dir.join(VMM_FILE), json);
    }
}

fn read_vmm(state_dir: &Path) -> Option<VmmRecord> {
    serde_json::from_slice(&fs::read(state_dir.join(VMM_FILE)).ok()?).ok()
}

/// The accelerator of the new machines of a state directory, or `None` if its server has not selected one yet.
pub fn selected_acceleration(state_dir: &Path) -> Option<Acceleration> {
    read_vmm(state_dir)?.acceleration
}

/// The recorded QEMU processes, each with the name of its directory. A process may have exited since it was recorded.
#[derive(Clone, Debug)]
pub struct Inventory {
    /// The VMM of each machine.
    pub machines: Vec<(String, ProcessId)>,
    /// The network process of each cluster that has machines.
    pub networks: Vec<(String, ProcessId)>,
    /// The switch of each network that has one. It runs the executable of the server that started it.
    pub switches: Vec<(String, ProcessId)>,
    /// The QEMU executable that a new machine would run.
    pub qemu: PathBuf,
    /// The executable of each machine that Firecracker runs.
    pub firecrackers: BTreeMap<String, PathBuf>,
}

impl Inventory {
    /// Reads the records of this boot.
    pub fn read(state_dir: &Path) -> io::Result<Self> {
        let options = HostOptions::new(state_dir, PathBuf::new(), PathBuf::new());
        let machines = recorded_processes(&options.machines_dir())?;
        let with_firecracker = |(name, _): &(String, _)| {
            Some((name.clone(), Setup::read(&options.machines_dir().join(name)).ok()?.program))
        };
        Ok(Self {
            firecrackers: machines.iter().filter_map(with_firecracker).collect(),
            machines,
            switches: recorded_switches(&options.networks_dir())?,
            networks: recorded_processes(&options.networks_dir())?,
            qemu: qemu::resolve_program(&read_vmm(state_dir).map_or(options.qemu, |vmm| vmm.qemu)),
        })
    }
}

/// A switch has a subdirectory of its network's directory, and exits with the network process.
fn recorded_switches(networks_dir: &Path) -> io::Result<Vec<(String, ProcessId)>> {
    let mut switches = Vec::new();
    for (network, _) in recorded_processes(networks_dir)? {
        let helpers = recorded_processes(&networks_dir.join(&network))?;
        switches.extend(helpers.into_iter().map(|(name, id)| (format!("{network}-{name}"), id)));
    }
    Ok(switches)
}

fn recorded_processes(parent: &Path) -> io::Result<Vec<(String, ProcessId)>> {
    let entries = match fs::read_dir(parent) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let (boot_id, mut processes) = (boot_id(), Vec::new());
    for entry in entries {
        let entry = entry?;
        if !entry.path().is_dir() {
            continue;
        }
        match plan_recovery(&Record::read(&entry.path().join(RECORD_FILE)), &boot_id) {
            Recovery::Adopt(id) => processes.push((entry.file_name().to_string_lossy().into_owned(), id)),
            Recovery::Unknown(reason) => return Err(io::Error::other(reason)),
            Recovery::Search | Recovery::Lost(_) => {}
        }
    }
    processes.sort_by(|left, right| left.0.cmp(&right.0));
    Ok(processes)
}
