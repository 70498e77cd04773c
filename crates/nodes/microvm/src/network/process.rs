//! Starts and stops the helper processes of a cluster's network.
//!
//! A helper outlives the control plane. Its ID is saved in a `Record`, the same state file that VMs use, so that a
//! restarted control plane can reuse (adopt) it.

use crate::guest::process_name;
use crate::monitor::{self, Monitor};
use crate::record::{Record, Recovery, Timings, plan_recovery};
use crate::sandbox::cgroup;
use crate::{Error, HostOptions, files, qemu};
use durable_files::Durability;
use os_linux::jail::{self, Confinement, Jail};
use os_linux::process::{self, DetachedOptions, Process, ProcessId};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const RECORD_FILE: &str = "record.json";
const MAX_LOG_EXCERPT_BYTES: u64 = 600;

/// A helper process, which may or may not be running.
pub(super) struct Helper {
    /// The directory of its record, log and monitor socket.
    pub dir: PathBuf,
    pub log_file: &'static str,
    /// Its name in error messages.
    pub description: &'static str,
    pub limits: cgroup::Limits,
}

impl Helper {
    /// Returns the ID of the process, and calls `start` if it is not running.
    pub(super) fn ensure_running(
        &self,
        options: &HostOptions,
        start: impl FnOnce() -> Result<ProcessId, Error>,
    ) -> Result<ProcessId, Error> {
        let record_path = self.dir.join(RECORD_FILE);
        if let Recovery::Adopt(id) = plan_recovery(&Record::read(&record_path), &process::boot_id())
            && Process::open(id).map_err(Error::file("examine the process of", &self.dir))?.is_some()
        {
            return Ok(id);
        }
        // Files without a live recorded process remain from a crash or an interrupted start. Clean up first.
        self.stop(options)?;
        files::create_dir(&self.dir)?;
        files::create(&self.dir.join(self.log_file), 0o600)?;
        let id = start()?;
        let record = Record { process: Some(id.into()), ..Record::new(Timings::default())? };
        // A power failure also ends the process, and a damaged record is treated like a missing one.
        record.write_with_durability(&record_path, Durability::None)?;
        Ok(id)
    }

    /// The argument by which [`Self::stop`] finds the process. Its command must include it.
    pub(super) fn name_argument(&self) -> String {
        qemu::name_argument(&process_name(&self.dir))
    }

    /// Creates the socket on which the process accepts monitor connections.
    pub(super) fn listen(&self) -> Result<OwnedFd, Error> {
        monitor::listen(&self.dir).map_err(Error::file("create the monitor socket in", &self.dir))
    }

    /// Starts the process in its own cgroup, with its output in the log.
    pub(super) fn spawn(
        &self,
        mut command: Command,
        jail: io::Result<Option<Jail>>,
        inherited: Vec<OwnedFd>,
        options: &HostOptions,
    ) -> Result<ProcessId, Error> {
        let log_path = self.dir.join(self.log_file);
        let log = File::options().append(true).open(&log_path).map_err(Error::file("open", &log_path))?;
        let cgroups = cgroup::create(&process_name(&self.dir), self.limits)?;
        let program = command.get_program().display().to_string();
        let spawn = || {
            command.stdout(log.try_clone()?).stderr(log);
            let limits = DetachedOptions { max_file_bytes: options.max_log_bytes };
            jail::spawn(command, limits, Confinement { jail: jail?, cgroups, inherited })
        };
        let process = spawn().map_err(|source| Error::Program { program, source })?;
        let id = process.id();
        // The process belongs to no single machine, so a thread reaps it.
        std::thread::spawn(move || {
            while let Ok(false) = process.wait_ended(Duration::from_secs(3600)) {}
            let _ = process.reap();
        });
        Ok(id)
    }

    /// Stops the process, even if it was never recorded.
    pub(super) fn stop(&self, options: &HostOptions) -> Result<(), Error> {
        // The log is created first and removed last.
        if !self.dir.join(self.log_file).exists() {
            return Ok(());
        }
        let name = process_name(&self.dir);
        let kill = || {
            for process in qemu::find_processes(&name)? {
                process.kill()?;
                if !process.wait_ended(options.release_timeout)? {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
            Ok(())
        };
        kill().map_err(Error::file("stop the process of", &self.dir))?;
        cgroup::remove(&name);
        [RECORD_FILE, monitor::SOCKET_FILE, self.log_file]
            .iter()
            .try_for_each(|file| files::remove(&self.dir.join(file)))
    }

    /// Runs `commands` on the process's monitor. An error includes the last lines of the log.
    pub(super) fn with_monitor<T>(
        &self,
        options: &HostOptions,
        commands: impl FnOnce(&mut Monitor) -> io::Result<T>,
    ) -> Result<T, Error> {
        let result =
            Monitor::connect(&self.dir, options.monitor_timeout).and_then(|mut monitor| commands(&mut monitor));
        result.map_err(|error| {
            let log = files::read_tail(&self.dir.join(self.log_file), MAX_LOG_EXCERPT_BYTES).unwrap_or_default();
            let detail = format!("{error}; {}", qemu::diagnostic_lines(&log).collect::<Vec<_>>().join("; "));
            Error::ProgramFailed { program: self.description.to_owned(), detail }
        })
    }
}
