//! The state file (*record*) of a node's VM, and the decision how to recover the VM from it.
//!
//! QEMU keeps running when the control plane restarts. The new control plane reads the record, and either *adopts* the
//! process, that is, resumes managing it, or reports the machine as *lost*, that is, permanently gone.

#[cfg(test)]
mod tests;

use crate::{Error, files};
use compute_api::VmEndReason;
use durable_files::Durability;
use os_linux::process::{self, ProcessId};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The start-up times of a machine, in milliseconds since the Unix epoch on the host's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timings {
    /// When the request was accepted.
    pub requested_ms: u64,
    /// When QEMU was started.
    pub started_ms: Option<u64>,
    /// When the agent reported that it was ready.
    pub ready_ms: Option<u64>,
}

/// A machine's record file. It is written before QEMU is started and again right after.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The host's boot ID when the machine was started.
    pub boot_id: String,
    /// Whether it starts from a snapshot. Such a VM does not run until its state has been loaded.
    #[serde(default, rename = "copy")]
    pub from_snapshot: bool,
    /// The QEMU process, once started.
    pub process: Option<RecordedProcess>,
    /// The helper process that carries its cluster's network. Machines of release 0.1.0 have none.
    #[serde(default, rename = "network", skip_serializing_if = "Option::is_none")]
    pub network_process: Option<RecordedProcess>,
    pub timings: Timings,
    /// The reason, if the machine is lost.
    #[serde(rename = "lost")]
    pub lost_reason: Option<String>,
    /// Whether it boots a guest image instead of the node agent.
    #[serde(default, rename = "general", skip_serializing_if = "std::ops::Not::not")]
    pub is_general_purpose: bool,
    /// The category of `lost_reason`, if the machine is a plain VM and the cause is known.
    #[serde(default, rename = "end", skip_serializing_if = "Option::is_none")]
    pub end_reason: Option<VmEndReason>,
}

/// The serialized form of a [`ProcessId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedProcess {
    pub pid: u32,
    pub start_ticks: u64,
}

impl From<ProcessId> for RecordedProcess {
    fn from(id: ProcessId) -> Self {
        Self { pid: id.pid, start_ticks: id.start_ticks }
    }
}

impl From<RecordedProcess> for ProcessId {
    fn from(process: RecordedProcess) -> Self {
        Self { pid: process.pid, start_ticks: process.start_ticks }
    }
}

impl Record {
    /// Creates the record of a process that has not been started yet.
    pub(crate) fn new(timings: Timings) -> Result<Self, Error> {
        Ok(Self {
            boot_id: process::boot_id().map_err(Error::file("read the boot id of", Path::new("/proc")))?,
            from_snapshot: false,
            process: None,
            network_process: None,
            timings,
            lost_reason: None,
            is_general_purpose: false,
            end_reason: None,
        })
    }

    /// Reads a record; `None` when there is none.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>, Error> {
        let json = match fs::read(path) {
            Ok(json) => json,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::file("read", path)(error)),
        };
        let record = serde_json::from_slice(&json)
            .map_err(|error| Error::file("parse", path)(std::io::Error::new(ErrorKind::InvalidData, error)))?;
        Ok(Some(record))
    }

    /// Writes the record atomically and durably.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Error> {
        self.write_with_durability(path, Durability::Full)
    }

    pub(crate) fn write_with_durability(&self, path: &Path, durability: Durability) -> Result<(), Error> {
        let json = serde_json::to_vec(self)
            .map_err(|error| Error::file("write", path)(std::io::Error::new(ErrorKind::InvalidData, error)))?;
        files::write_with_durability(path, &[&json], durability)
    }
}

/// How to recover a machine from its record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Adopt this process. If it has exited, the machine is lost.
    Adopt(ProcessId),
    /// No process was recorded, so search for it by name.
    Search,
    /// The machine is known to be lost.
    Lost(String),
    /// The state could not be determined; retry later.
    Unknown(String),
}

/// Decides how to recover a machine, given its record and the host's current boot ID. Does no I/O.
pub(crate) fn plan_recovery(record: &Result<Option<Record>, Error>, boot_id: &std::io::Result<String>) -> Recovery {
    let record = match record {
        Ok(Some(record)) => record,
        // The record is written before anything is started.
        Ok(None) => return Recovery::Lost("the machine was never started".to_owned()),
        Err(error) => return Recovery::Unknown(runtime::error_chain(error)),
    };
    if let Some(reason) = &record.lost_reason {
        return Recovery::Lost(reason.clone());
    }
    match boot_id {
        Err(error) => Recovery::Unknown(format!("the boot id of the host cannot be read: {error}")),
        Ok(boot_id) if *boot_id != record.boot_id => {
            Recovery::Lost("the host was restarted, and the machine ended with it".to_owned())
        }
        Ok(_) => record.process.map_or(Recovery::Search, |process| Recovery::Adopt(process.into())),
    }
}
