//! The systemd driver, which runs each instance (one start of a service) as a transient unit.
//!
//! systemd unloads a unit that exits successfully, and all transient units on reboot. The driver therefore writes a
//! record before it starts a unit. An instance with a record but no unit has exited.

mod unit;

use super::descriptors::{KeyFiles, is_descriptor};
use super::inspector::ProcessInspector;
use super::{Error, Launch, Observed, ProcessExit, StartOptions, Workload, users};
use crate::system::helper;
use durable_files::{AtomicFile, Durability};
use idunn_runtime::Digest;
use os_linux::process::{self, Ended, ProcessId};
use runtime::IoContext;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use supervision::systemd::{self, Bus, State};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const MAX_JOURNAL_LINES: &str = "10000";

/// The settings of the driver.
#[derive(Clone, Debug)]
pub struct Options {
    /// A dedicated directory for instance records. It must persist across reboots.
    pub state: PathBuf,
    /// A directory on a tmpfs, through which secrets are passed to systemd.
    pub secrets: PathBuf,
    /// The prefix of unit names. The instance ID follows it.
    pub unit_prefix: String,
    /// The timeout for starting a service, and for each request to systemd.
    pub start_timeout: Duration,
    /// The units' `TimeoutStopSec`, which is an upper bound on the time between SIGTERM and SIGKILL.
    pub most_grace: Duration,
}

impl Options {
    /// Returns options with the default names and limits.
    pub fn new(state_dir: impl Into<PathBuf>) -> Self {
        Self {
            state: state_dir.into(),
            secrets: "/run/idunn/secrets".into(),
            unit_prefix: "idunn".to_owned(),
            start_timeout: Duration::from_secs(10),
            most_grace: Duration::from_secs(300),
        }
    }
}

/// The record that outlives an instance's unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    boot_id: String,
    /// Whether systemd accepted the unit.
    #[serde(rename = "taken")]
    accepted: bool,
}

/// Runs services as transient units of this host's systemd.
#[derive(Debug)]
pub struct SystemdDriver {
    options: Options,
    inspector: ProcessInspector,
    bus: Bus,
}

impl SystemdDriver {
    /// Opens the driver, creating its directories if necessary.
    pub fn open(options: Options) -> Result<Self, Error> {
        for path in [&options.state, &options.secrets] {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.with_context(|| format!("use the directory {}", path.display()))?;
        }
        let bus = Bus::new(options.start_timeout);
        Ok(Self { options, inspector: ProcessInspector::default(), bus })
    }

    fn unit_name(&self, instance: &Digest) -> String {
        format!("{}-{}.service", self.options.unit_prefix, instance.hex())
    }

    fn record_path(&self, instance: &Digest) -> PathBuf {
        self.options.state.join(instance.hex())
    }

    fn read_record(&self, instance: &Digest) -> Result<Option<Record>, Error> {
        let path = self.record_path(instance);
        let action = || format!("read {}", path.display());
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => Ok(serde_json::from_slice(&result.with_context(action)?).map(Some).with_context(action)?),
        }
    }

    fn write_record(&self, instance: &Digest, record: &Record) -> Result<(), Error> {
        let path = self.record_path(instance);
        let write = || -> io::Result<()> {
            AtomicFile::new(&path)
                .temporary_extension("new")
                .mode_with_umask(0o666)
                .durability(Durability::Content)
                .write(serde_json::to_vec(record)?)
        };
        Ok(write().with_context(|| format!("write {}", path.display()))?)
    }

    /// Writes the files for `LoadCredential` and returns their directory.
    fn write_credentials(&self, launch: &Launch) -> Result<PathBuf, Error> {
        let directory = self.options.secrets.join(launch.instance.hex());
        let write = || -> io::Result<()> {
            remove_directory(&directory)?;
            fs::DirBuilder::new().mode(0o700).create(&directory)?;
            for (name, secret) in &launch.credentials {
                let mut options = fs::File::options();
                let mut file = options.write(true).create_new(true).mode(0o400).open(directory.join(name))?;
                io::Write::write_all(&mut file, secret.reveal())?;
            }
            Ok(())
        };
        write().with_context(|| format!("hand over the credentials of {}", launch.instance))?;
        Ok(directory)
    }

    /// Waits until the unit is no longer activating.
    fn wait_for_start(&self, unit: &str) -> Result<(), Error> {
        let deadline = Instant::now() + self.options.start_timeout;
        while self.bus.state(unit)?.is_some_and(|unit_state| unit_state.active_state == "activating") {
            if Instant::now() > deadline {
                let timeout_error = io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("it took longer than {:?}", self.options.start_timeout),
                );
                return Err(timeout_error).with_context(|| format!("wait for {unit} to start")).map_err(Error::from);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Runs `journalctl` with a timeout and passes its output to `consume`.
    fn run_journalctl(&self, arguments: &[&str], consume: impl FnMut(&[u8])) -> io::Result<()> {
        let mut command = Command::new("journalctl");
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        let output = child.stdout.take().expect("stdout is piped");
        let result = helper::read_with_timeout(output, self.options.start_timeout, consume);
        if result.is_err() {
            let _ = child.kill();
        }
        child.wait()?;
        result
    }

    fn observe_active(&self, instance: &Digest, unit_state: &State) -> Result<Observed, Error> {
        // This error tells the caller to observe again.
        let unsettled = || Error::Unsettled(*instance, "is starting or exiting");
        if unit_state.main_pid == 0 || unit_state.active_state == "activating" {
            return Err(unsettled());
        }
        let started = process::start_ticks(unit_state.main_pid)
            .with_context(|| format!("inspect process {}", unit_state.main_pid))?;
        let id = ProcessId { pid: unit_state.main_pid, start_ticks: started.ok_or_else(unsettled)? };
        let process = self.inspector.process(id)?.ok_or_else(unsettled)?;
        // Query the unit again, to confirm that the inspected process is still its main process.
        match self.bus.state(&self.unit_name(instance))? {
            Some(current)
                if current.main_pid == unit_state.main_pid && current.invocation_id == unit_state.invocation_id =>
            {
                Ok(Observed::Running(process))
            }
            _ => Err(unsettled()),
        }
    }
}

impl Workload for SystemdDriver {
    fn check(&self) -> Result<Vec<String>, Error> {
        let version = self.bus.version().map_err(|error| match error {
            systemd::Error::Bus { source, .. } => Error::Refused(format!(
                "systemd does not answer on this host ({source}); use the workload driver `process`"
            )),
            error => error.into(),
        })?;
        let mut warnings = Vec::new();
        if version < unit::MIN_VERSION {
            return Err(Error::Refused(format!(
                "systemd {version} is too old; {} or newer is needed",
                unit::MIN_VERSION
            )));
        }
        if !unit::has_memory_controller() {
            warnings
                .push("memory is limited only per process: this host has no cgroup v2 memory controller".to_owned());
        }
        Ok(warnings)
    }

    fn start(&self, launch: &Launch, options: &StartOptions) -> Result<(), Error> {
        launch.validate()?;
        if self.read_record(&launch.instance)?.is_some() {
            return Ok(());
        }
        users::resolve_named(launch)?;
        self.inspector.verify_executable(&launch.executable, &launch.executable_digest)?;
        let unit = self.unit_name(&launch.instance);
        let secrets = self.write_credentials(launch)?;
        let keys = KeyFiles::open(&secrets).context("open the signing keys")?;
        let boot_id = self.inspector.boot_id()?.to_owned();
        let mut record = Record { boot_id, accepted: false };
        self.write_record(&launch.instance, &record)?;
        let mut properties =
            unit::properties(launch, &unit, &secrets, self.options.most_grace, unit::has_memory_controller());
        properties.extend(unit::optional_properties(options));
        if let Some(keys) = keys {
            properties.extend(unit::key_properties(keys));
        }
        properties.extend(unit::scratch_properties(&options.scratch));
        if let Err(error) = self.bus.start_transient(&unit, properties).map_err(Error::from) {
            if matches!(error, Error::Refused(_)) {
                // systemd rejected the unit, so remove the record to allow another attempt.
                self.remove(&launch.instance)?;
            }
            return Err(error);
        }
        record.accepted = true;
        self.write_record(&launch.instance, &record)?;
        self.wait_for_start(&unit)?;
        Ok(remove_loaded_credentials(launch, &secrets).with_context(|| format!("remove {}", secrets.display()))?)
    }

    fn observe(&self, instance: &Digest) -> Result<Observed, Error> {
        let Some(record) = self.read_record(instance)? else { return Ok(Observed::Absent) };
        if record.boot_id != self.inspector.boot_id()? {
            return Ok(Observed::LostToReboot);
        }
        match self.bus.state(&self.unit_name(instance))? {
            None if !record.accepted => Ok(Observed::Exited(ProcessExit::Unknown)),
            Some(unit_state) if unit_state.active_state == "failed" => Ok(Observed::Exited(exit_status(&unit_state))),
            Some(unit_state) if unit_state.active_state != "inactive" => self.observe_active(instance, &unit_state),
            // The unit exited successfully or on SIGTERM. systemd unloads such units immediately.
            _ => Ok(Observed::Exited(ProcessExit::Code(0))),
        }
    }

    fn stop(&self, instance: &Digest, grace: Duration) -> Result<(), Error> {
        let unit = self.unit_name(instance);
        let Some(unit_state) = self.bus.state(&unit)? else { return Ok(()) };
        match unit_state.active_state.as_str() {
            "inactive" | "failed" => Ok(()),
            _ if grace.is_zero() || unit_state.stopping_for().is_some_and(|elapsed| elapsed >= grace) => {
                Ok(self.bus.kill(&unit)?)
            }
            "deactivating" => Ok(()),
            _ => Ok(self.bus.stop(&unit)?),
        }
    }

    fn instances(&self) -> Result<Vec<Digest>, Error> {
        let mut instances = Vec::new();
        let list = || -> io::Result<Vec<String>> {
            fs::read_dir(&self.options.state)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect()
        };
        let records = list().with_context(|| format!("list {}", self.options.state.display()))?;
        // Also list units that have the prefix but no record.
        let prefix = format!("{}-", self.options.unit_prefix);
        let units = self.bus.units(&format!("{prefix}*.service"))?;
        let ids = units.iter().filter_map(|unit| unit.strip_prefix(&prefix)?.strip_suffix(".service"));
        instances.extend(
            records
                .iter()
                .map(String::as_str)
                .chain(ids)
                .filter_map(|id| format!("sha256-{id}").parse::<Digest>().ok()),
        );
        instances.sort();
        instances.dedup();
        Ok(instances)
    }

    fn remove(&self, instance: &Digest) -> Result<(), Error> {
        let unit = self.unit_name(instance);
        if let Some(unit_state) = self.bus.state(&unit)? {
            if !matches!(unit_state.active_state.as_str(), "inactive" | "failed") {
                return Err(Error::Running(*instance));
            }
            self.bus.reset_failed(&unit)?;
        }
        let secrets = self.options.secrets.join(instance.hex());
        remove_directory(&secrets).with_context(|| format!("remove {}", secrets.display()))?;
        match fs::remove_file(self.record_path(instance)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => Ok(result.with_context(|| format!("remove the record of {instance}"))?),
        }
    }

    fn logs(&self, instance: &Digest, max_bytes: usize) -> Result<Vec<u8>, Error> {
        let read = || -> io::Result<Vec<u8>> {
            // Flush recent output to the journal.
            self.run_journalctl(&["--sync"], |_| ())?;
            // Unlike `--unit`, this match excludes systemd's own messages about the unit.
            let unit = format!("_SYSTEMD_UNIT={}", self.unit_name(instance));
            let mut tail = Vec::new();
            self.run_journalctl(
                &["--quiet", "--no-pager", "--output=cat", "--lines", MAX_JOURNAL_LINES, &unit],
                |bytes| {
                    tail.extend_from_slice(bytes);
                    if tail.len() > 2 * max_bytes {
                        tail.drain(..tail.len() - max_bytes);
                    }
                },
            )?;
            tail.drain(..tail.len().saturating_sub(max_bytes));
            Ok(tail)
        };
        Ok(read().with_context(|| format!("read the journal of {instance}"))?)
    }
}

impl From<systemd::Error> for Error {
    fn from(error: systemd::Error) -> Self {
        match error {
            systemd::Error::Refused(message) => Self::Refused(message),
            systemd::Error::Bus { action, source } => Self::System { action, source },
        }
    }
}

fn exit_status(unit_state: &State) -> ProcessExit {
    match unit_state.exit_status() {
        Some(Ended::Exited(code)) => ProcessExit::Code(code),
        Some(Ended::Signalled(signal)) => ProcessExit::Signal(signal),
        None => ProcessExit::Unknown,
    }
}

/// Removes the credentials that systemd has copied. Those that are passed as descriptors stay until the instance is
/// removed, because CultLib rejects an unlinked file.
fn remove_loaded_credentials(launch: &Launch, directory: &Path) -> io::Result<()> {
    if !launch.credentials.keys().any(|name| is_descriptor(name)) {
        return remove_directory(directory);
    }
    for name in launch.credentials.keys().filter(|name| !is_descriptor(name)) {
        durable_files::remove_if_exists(&directory.join(name))?;
    }
    Ok(())
}

fn remove_directory(path: &Path) -> io::Result<()> {
    match os_linux::tree::remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
