//! The systemd driver: runs each instance as a transient unit, whose keeper is systemd itself.
//!
//! systemd forgets a unit that ended well, and every unit when the host starts anew. So each instance has a small record,
//! written before its unit is asked for: with the record and without the unit, it has ended.

mod bus;
mod unit;

use super::facts::Facts;
use super::{Ending, Error, Launch, Observed, StartOptions, Tried, Workload, users};
use crate::helper;
use bus::{Bus, State};
use idunn_runtime::Digest;
use os_linux::process::{self, ProcessId};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Between looks at a unit that is starting.
const PAUSE: Duration = Duration::from_millis(10);

/// Lines of a journal that are searched for the last bytes.
const MOST_LINES: &str = "10000";

/// How units are made.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of the records, for this driver alone. Must outlive the daemon and the host's restarts.
    pub state: PathBuf,
    /// Directory for secrets on their way to systemd, in memory.
    pub secrets: PathBuf,
    /// Begins the name of every unit; an instance's id follows.
    pub unit_prefix: String,
    /// Longest that a start may take until the service is its program, and that systemd may take to answer.
    pub start_timeout: Duration,
    /// Longest that a unit may take to end, whoever stops it: a bound for every `grace`.
    pub most_grace: Duration,
}

impl Options {
    /// The usual names and bounds.
    #[must_use]
    pub fn new(state: impl Into<PathBuf>) -> Self {
        Self {
            state: state.into(),
            secrets: "/run/idunn/secrets".into(),
            unit_prefix: "idunn".to_owned(),
            start_timeout: Duration::from_secs(10),
            most_grace: Duration::from_secs(300),
        }
    }
}

/// What is known of an instance without its unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    boot_id: String,
    /// Whether systemd had taken the unit.
    taken: bool,
}

/// Runs services as transient units of this host's systemd.
#[derive(Debug)]
pub struct Units {
    options: Options,
    facts: Facts,
    bus: Bus,
}

impl Units {
    /// A driver for the instances in the options' directory, which is made when there is none.
    ///
    /// # Errors
    /// When the directories cannot be used.
    pub fn open(options: Options) -> Result<Self, Error> {
        for path in [&options.state, &options.secrets] {
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
            made.tried(|| format!("use the directory {}", path.display()))?;
        }
        let bus = Bus::new(options.start_timeout);
        Ok(Self { options, facts: Facts::default(), bus })
    }

    fn unit(&self, instance: &Digest) -> String {
        format!("{}-{}.service", self.options.unit_prefix, instance.hex())
    }

    fn path(&self, instance: &Digest) -> PathBuf {
        self.options.state.join(instance.hex())
    }

    fn record(&self, instance: &Digest) -> Result<Option<Record>, Error> {
        let path = self.path(instance);
        let unreadable = || format!("read {}", path.display());
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => serde_json::from_slice(&result.tried(unreadable)?).map(Some).tried(unreadable),
        }
    }

    fn write(&self, instance: &Digest, record: &Record) -> Result<(), Error> {
        let path = self.path(instance);
        let write = || -> io::Result<()> {
            let staged = path.with_extension("new");
            let mut file = fs::File::create(&staged)?;
            serde_json::to_writer(&mut file, record)?;
            file.sync_all()?;
            fs::rename(staged, &path)
        };
        write().tried(|| format!("write {}", path.display()))
    }

    /// Puts the credentials where systemd takes them from.
    fn hand_over(&self, launch: &Launch) -> Result<PathBuf, Error> {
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
        write().tried(|| format!("hand over the credentials of {}", launch.instance))?;
        Ok(directory)
    }

    /// Waits until the unit has become its program or failed to.
    fn settle(&self, unit: &str) -> Result<(), Error> {
        let deadline = Instant::now() + self.options.start_timeout;
        while self.bus.state(unit)?.is_some_and(|state| state.active == "activating") {
            if Instant::now() > deadline {
                let late = io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("it took longer than {:?}", self.options.start_timeout),
                );
                return Err(late).tried(|| format!("see {unit} started"));
            }
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Runs journalctl, which has to end in time, and takes what it prints.
    fn journal(&self, arguments: &[&str], keep: impl FnMut(&[u8])) -> io::Result<()> {
        let mut command = Command::new("journalctl");
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        let output = child.stdout.take().expect("it was asked for");
        let result = helper::read_in_time(output, self.options.start_timeout, keep);
        if result.is_err() {
            let _ = child.kill();
        }
        child.wait()?;
        result
    }

    fn running(&self, instance: &Digest, state: &State) -> Result<Observed, Error> {
        let unsettled = || Error::Unsettled(*instance, "is starting or ending");
        if state.main_pid == 0 || state.active == "activating" {
            return Err(unsettled());
        }
        let started = process::start_ticks(state.main_pid).tried(|| format!("look at process {}", state.main_pid))?;
        let id = ProcessId { pid: state.main_pid, start_ticks: started.ok_or_else(unsettled)? };
        let process = self.facts.process(id)?.ok_or_else(unsettled)?;
        // Asked last: what was read is the unit's process if the unit still has it.
        match self.bus.state(&self.unit(instance))? {
            Some(now) if now.main_pid == state.main_pid && now.invocation == state.invocation => {
                Ok(Observed::Running(process))
            }
            _ => Err(unsettled()),
        }
    }
}

impl Workload for Units {
    fn check(&self) -> Result<Vec<String>, Error> {
        let version = self.bus.version()?;
        let mut missing = Vec::new();
        if version < unit::OLDEST {
            return Err(Error::Refused(format!("systemd {version} is too old; {} or newer is needed", unit::OLDEST)));
        }
        if !unit::memory_is_counted() {
            missing.push(
                "memory is limited for each process alone: this host has no memory controller of cgroup v2".to_owned(),
            );
        }
        Ok(missing)
    }

    fn start(&self, launch: &Launch) -> Result<(), Error> {
        self.start_with(launch, &StartOptions::default())
    }

    fn start_with(&self, launch: &Launch, options: &StartOptions) -> Result<(), Error> {
        launch.check()?;
        if self.record(&launch.instance)?.is_some() {
            return Ok(());
        }
        users::named(launch)?;
        self.facts.expect(&launch.executable, &launch.executable_digest)?;
        let unit = self.unit(&launch.instance);
        let secrets = self.hand_over(launch)?;
        let boot_id = self.facts.boot_id()?.to_owned();
        let mut record = Record { boot_id, taken: false };
        self.write(&launch.instance, &record)?;
        let mut properties =
            unit::properties(launch, &unit, &secrets, self.options.most_grace, unit::memory_is_counted());
        properties.extend(unit::optional_properties(options));
        if let Err(error) = self.bus.start(&unit, properties) {
            if matches!(error, Error::Refused(_)) {
                // Never taken, so it may be tried again when it is described better.
                self.remove(&launch.instance)?;
            }
            return Err(error);
        }
        record.taken = true;
        self.write(&launch.instance, &record)?;
        self.settle(&unit)?;
        remove_directory(&secrets).tried(|| format!("remove {}", secrets.display()))
    }

    fn observe(&self, instance: &Digest) -> Result<Observed, Error> {
        let Some(record) = self.record(instance)? else { return Ok(Observed::Absent) };
        if record.boot_id != self.facts.boot_id()? {
            return Ok(Observed::LostToReboot);
        }
        match self.bus.state(&self.unit(instance))? {
            None if !record.taken => Ok(Observed::Exited(Ending::Unseen)),
            Some(state) if state.active == "failed" => Ok(Observed::Exited(state.ending())),
            Some(state) if state.active != "inactive" => self.running(instance, &state),
            // It ended well, which includes an end by SIGTERM. systemd forgets such units at once.
            _ => Ok(Observed::Exited(Ending::Code(0))),
        }
    }

    fn stop(&self, instance: &Digest, grace: Duration) -> Result<(), Error> {
        let unit = self.unit(instance);
        let Some(state) = self.bus.state(&unit)? else { return Ok(()) };
        match state.active.as_str() {
            "inactive" | "failed" => Ok(()),
            _ if grace.is_zero() || state.stopping_for().is_some_and(|since| since >= grace) => self.bus.kill(&unit),
            "deactivating" => Ok(()),
            _ => self.bus.stop(&unit),
        }
    }

    fn instances(&self) -> Result<Vec<Digest>, Error> {
        let mut found = Vec::new();
        let list = || -> io::Result<Vec<String>> {
            fs::read_dir(&self.options.state)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect()
        };
        let records = list().tried(|| format!("list {}", self.options.state.display()))?;
        // Units without a record are ours too, by their names.
        let prefix = format!("{}-", self.options.unit_prefix);
        let units = self.bus.units(&format!("{prefix}*.service"))?;
        let ids = units.iter().filter_map(|unit| unit.strip_prefix(&prefix)?.strip_suffix(".service"));
        found.extend(
            records
                .iter()
                .map(String::as_str)
                .chain(ids)
                .filter_map(|id| format!("sha256-{id}").parse::<Digest>().ok()),
        );
        found.sort();
        found.dedup();
        Ok(found)
    }

    fn remove(&self, instance: &Digest) -> Result<(), Error> {
        let unit = self.unit(instance);
        if let Some(state) = self.bus.state(&unit)? {
            if !matches!(state.active.as_str(), "inactive" | "failed") {
                return Err(Error::Running(*instance));
            }
            self.bus.forget(&unit)?;
        }
        let secrets = self.options.secrets.join(instance.hex());
        remove_directory(&secrets).tried(|| format!("remove {}", secrets.display()))?;
        match fs::remove_file(self.path(instance)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.tried(|| format!("remove the record of {instance}")),
        }
    }

    fn logs(&self, instance: &Digest, most_bytes: usize) -> Result<Vec<u8>, Error> {
        let read = || -> io::Result<Vec<u8>> {
            // What was printed a moment ago may not be written yet.
            self.journal(&["--sync"], |_| ())?;
            // What its own processes said, not what systemd says of it.
            let unit = format!("_SYSTEMD_UNIT={}", self.unit(instance));
            let mut last = Vec::new();
            self.journal(&["--quiet", "--no-pager", "--output=cat", "--lines", MOST_LINES, &unit], |bytes| {
                last.extend_from_slice(bytes);
                if last.len() > 2 * most_bytes {
                    last.drain(..last.len() - most_bytes);
                }
            })?;
            last.drain(..last.len().saturating_sub(most_bytes));
            Ok(last)
        };
        read().tried(|| format!("read the journal of {instance}"))
    }
}

fn remove_directory(path: &Path) -> io::Result<()> {
    match os_linux::tree::remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
