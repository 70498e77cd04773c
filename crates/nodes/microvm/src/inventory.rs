//! Lists the QEMU processes of a state directory from their records. It works whether or not the server is running.

use crate::guest::RECORD_FILE;
use crate::record::{Record, Recovery, plan_recovery};
use crate::{HostOptions, qemu};
use os_linux::process::{ProcessId, boot_id};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The recorded QEMU processes, each with the name of its directory. A process may have exited since it was recorded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Inventory {
    /// The VMM of each machine.
    pub machines: Vec<(String, ProcessId)>,
    /// The network process of each cluster that has machines.
    pub networks: Vec<(String, ProcessId)>,
    /// The QEMU executable that a new machine would run.
    pub qemu: PathBuf,
}

impl Inventory {
    /// Reads the records of this boot.
    ///
    /// # Errors
    /// When the state directory or a record cannot be read.
    pub fn read(state_dir: &Path) -> io::Result<Self> {
        let options = HostOptions::new(state_dir, PathBuf::new(), PathBuf::new());
        Ok(Self {
            machines: recorded_processes(&options.machines_dir())?,
            networks: recorded_processes(&options.networks_dir())?,
            qemu: qemu::resolve_program(&options.qemu),
        })
    }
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
