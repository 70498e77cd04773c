//! The daemon's side of the process driver. It starts a keeper (a small monitoring process) for each instance, and
//! reads the keepers' records.
//!
//! An instance is one start of a service and has its own directory. Its keeper locks that directory and records the
//! PIDs there, then the completion of `exec`, and finally the exit status. `Error::Unsettled` means that an instance is
//! between these steps and the caller should retry.

use super::keeper::{KEEPER_SUBCOMMAND, Request, SELF_CHECK_ARGUMENT};
use super::records::{InstanceDir, Owner, ProcessRecord, StopRequest};
use super::sandbox;
use crate::system::cgroup::Cgroups;
use crate::system::helper;
use crate::workload::inspector::ProcessInspector;
use crate::workload::{Error, Launch, Observed, ProcessExit, StartOptions, Workload, users};
use idunn_runtime::Digest;
use os_linux::process::{Process, find_by_argument};
use parking_lot::Mutex;
use runtime::IoContext;
use rustix::time::{ClockId, clock_gettime};
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use supervision::output;

/// The name prefix of an instance directory that is being removed.
const REMOVED_PREFIX: &str = ".removed-";

/// The settings of the driver.
#[derive(Clone, Debug)]
pub struct Options {
    /// A dedicated directory for instance records. It must persist across restarts of the daemon.
    pub state: PathBuf,
    /// Program that calls [`super::run_keeper`] when its first argument is [`KEEPER_SUBCOMMAND`].
    pub keeper: PathBuf,
    /// The mount point of cgroup v2.
    pub cgroups: PathBuf,
    /// The maximum amount of output kept per instance.
    pub most_output_bytes: u64,
    /// The size limit of each private tmpfs.
    pub most_temporary_bytes: u64,
    /// The timeout for starting a service, up to its `exec`.
    pub start_timeout: Duration,
}

impl Options {
    /// Returns options with the default limits.
    pub fn new(state_dir: impl Into<PathBuf>, keeper: impl Into<PathBuf>) -> Self {
        Self {
            state: state_dir.into(),
            keeper: keeper.into(),
            cgroups: "/sys/fs/cgroup".into(),
            most_output_bytes: 16 << 20,
            most_temporary_bytes: 256 << 20,
            start_timeout: Duration::from_secs(10),
        }
    }
}

/// The workload driver that runs each service under a keeper process.
#[derive(Debug)]
pub struct ProcessDriver {
    options: Options,
    inspector: ProcessInspector,
    /// Held while a UID is allocated, so that two instances never get the same one.
    uid_lock: Mutex<()>,
    cgroups: Result<Cgroups, String>,
    is_root: bool,
}

impl ProcessDriver {
    /// Opens the driver, creating its directory if necessary.
    pub fn open(options: Options) -> Result<Self, Error> {
        let state_dir = &options.state;
        let prepare = || -> io::Result<()> {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(state_dir)?;
            for entry in fs::read_dir(state_dir)? {
                let entry = entry?;
                if entry.file_name().as_encoded_bytes().starts_with(REMOVED_PREFIX.as_bytes()) {
                    os_linux::tree::remove(&entry.path())?;
                }
            }
            Ok(())
        };
        prepare().with_context(|| format!("use the directory of instances {}", state_dir.display()))?;
        let is_root = rustix::process::geteuid().is_root();
        let cgroups = Cgroups::open(&options.cgroups, "idunn").map_err(|error| error.to_string());
        Ok(Self { options, inspector: ProcessInspector::default(), uid_lock: Mutex::new(()), cgroups, is_root })
    }

    fn directory(&self, instance: &Digest) -> InstanceDir {
        InstanceDir::of(&self.options.state, instance)
    }

    /// Creates the instance's directory and assigns its user.
    fn prepare(&self, launch: &Launch, directory: &InstanceDir) -> Result<Owner, Error> {
        let path = directory.path();
        let action = || format!("use {}", path.display());
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(error).with_context(action).map_err(Error::from);
            }
            _ => {}
        }
        let _guard = self.uid_lock.lock();
        if let Some(owner) = directory.owner().with_context(action)? {
            return Ok(owner);
        }
        let (uid, gid) = self.select_user(launch)?;
        let owner = Owner { target: launch.target.clone(), uid, gid };
        directory.set_owner(&owner).with_context(action)?;
        Ok(owner)
    }

    fn select_user(&self, launch: &Launch) -> Result<(u32, u32), Error> {
        let refused = |text: String| Error::Refused(format!("{} cannot start: {text}", launch.target));
        let (named_user, group) = users::resolve_named(launch)?;
        if !self.is_root {
            let daemon_ids = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
            if named_user.is_some_and(|(uid, _)| uid != daemon_ids.0) || group.is_some_and(|gid| gid != daemon_ids.1) {
                return Err(refused("only root can start it as another user or group".to_owned()));
            }
            return Ok(daemon_ids);
        }
        let (uid, gid) = match named_user {
            Some(named_user) => named_user,
            None => {
                let mut used_uids = users::used_uids().context("read the users of this host")?;
                for instance in self.instances()? {
                    let owner = self.directory(&instance).owner();
                    used_uids.extend(
                        owner.with_context(|| format!("read the user of instance {instance}"))?.map(|owner| owner.uid),
                    );
                }
                let unused = users::find_unused_uid(&launch.instance, &used_uids);
                let uid = unused.ok_or_else(|| refused("all dynamic UIDs are in use".to_owned()))?;
                (uid, uid)
            }
        };
        let gid = group.unwrap_or(gid);
        if uid == 0 || gid == 0 {
            return Err(refused("services never run as root".to_owned()));
        }
        Ok((uid, gid))
    }

    /// Runs a keeper and returns its error message, which is empty on success.
    fn run_keeper_process(&self, argument: &OsStr, request: &[u8]) -> io::Result<String> {
        helper::run(&self.options.keeper, KEEPER_SUBCOMMAND, argument, request, self.options.start_timeout)
    }

    /// Kills any keeper that is still starting this instance.
    fn kill_starting_keepers(directory: &InstanceDir) -> io::Result<()> {
        let keepers = find_by_argument(KEEPER_SUBCOMMAND)?;
        for id in find_by_argument(&directory.path().to_string_lossy())? {
            if let Some(keeper) = Process::open(id)?.filter(|_| keepers.contains(&id)) {
                keeper.kill()?;
            }
        }
        Ok(())
    }

    fn observe_recorded(
        &self,
        instance: &Digest,
        directory: &InstanceDir,
        record: &ProcessRecord,
    ) -> Result<Observed, Error> {
        let action = || format!("read {}", directory.path().display());
        if record.boot_id != self.inspector.boot_id()? {
            return Ok(Observed::LostToReboot);
        }
        if let Some(exit_status) = directory.exit_status().with_context(action)? {
            return Ok(Observed::Exited(exit_status));
        }
        let keeper =
            Process::open(record.keeper.into()).with_context(|| format!("look for the keeper of {instance}"))?;
        if keeper.is_none() {
            // A keeper records the exit status before it exits, so this second read is final.
            let exit_status = directory.exit_status().with_context(action)?;
            return Ok(Observed::Exited(exit_status.unwrap_or(ProcessExit::Unknown)));
        }
        if !record.exec_finished {
            return Err(Error::Unsettled(*instance, "is being started"));
        }
        match self.inspector.process(record.service.into())? {
            Some(process) => Ok(Observed::Running(process)),
            None => Err(Error::Unsettled(*instance, "is exiting")),
        }
    }
}

impl Workload for ProcessDriver {
    fn check(&self) -> Result<Vec<String>, Error> {
        let message = self.run_keeper_process(SELF_CHECK_ARGUMENT.as_ref(), &[]).context("test the service sandbox")?;
        if !message.is_empty() {
            return Err(Error::Refused(format!("no service can run on this host: {message}")));
        }
        let mut warnings = Vec::new();
        if !self.is_root {
            warnings
                .push("services run as the daemon's user and can read its files; run the daemon as root".to_owned());
        }
        if let Err(error) = &self.cgroups {
            warnings.push(format!(
                "no cgroups are available, so CPU is not limited and memory is limited only per process ({error})"
            ));
        }
        Ok(warnings)
    }

    fn start(&self, launch: &Launch, options: &StartOptions) -> Result<(), Error> {
        launch.validate()?;
        let directory = self.directory(&launch.instance);
        if !matches!(directory.record(), Ok(None)) {
            return Ok(());
        }
        self.inspector.verify_executable(&launch.executable, &launch.executable_digest)?;
        let Owner { uid, gid, .. } = self.prepare(launch, &directory)?;
        let cgroup = match &self.cgroups {
            Ok(cgroups) => Some(
                cgroups
                    .create(&launch.instance.hex(), &launch.limits)
                    .with_context(|| format!("limit {}", launch.instance))?,
            ),
            Err(_) => None,
        };
        let request = Request {
            launch: launch.clone(),
            credentials: launch
                .credentials
                .iter()
                .map(|(name, secret)| (name.clone(), secret.reveal().to_vec()))
                .collect(),
            variables: launch.variables(Path::new(sandbox::CREDENTIALS)),
            uid,
            gid,
            cgroup,
            open_files: options.open_files,
            scratch: options.scratch.clone(),
            max_output_bytes: self.options.most_output_bytes,
            max_tmpfs_bytes: self.options.most_temporary_bytes,
        };
        let request =
            serde_json::to_vec(&request).with_context(|| format!("serialize the launch of {}", launch.instance))?;
        let outcome = self.run_keeper_process(directory.path().as_os_str(), &request);
        if outcome.is_err() {
            Self::kill_starting_keepers(&directory)
                .with_context(|| format!("kill the keeper of {}", launch.instance))?;
        }
        match outcome.with_context(|| format!("start {} as {}", launch.target, launch.instance))? {
            message if message.is_empty() => Ok(()),
            message => Err(Error::Refused(format!("{} did not start: {message}", launch.target))),
        }
    }

    fn observe(&self, instance: &Digest) -> Result<Observed, Error> {
        let directory = self.directory(instance);
        let action = || format!("read {}", directory.path().display());
        let record = match directory.record() {
            Ok(Some(record)) => return self.observe_recorded(instance, &directory, &record),
            other => other,
        };
        // No process is recorded. If the lock is also free, nothing is running.
        match directory.lock() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Observed::Absent),
            Err(error) => Err(error).with_context(action).map_err(Error::from),
            Ok(None) => Err(Error::Unsettled(*instance, "is being started")),
            Ok(Some(_lock)) => match record {
                // A keeper may have written the record just before it released the lock.
                Ok(_) => match directory.record().with_context(action)? {
                    Some(record) => self.observe_recorded(instance, &directory, &record),
                    None => Ok(Observed::Absent),
                },
                // Only a power failure leaves a truncated record.
                Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
                    Ok(Observed::LostToReboot)
                }
                Err(error) => Err(error).with_context(action).map_err(Error::from),
            },
        }
    }

    fn stop(&self, instance: &Digest, grace: Duration) -> Result<(), Error> {
        let directory = self.directory(instance);
        let action = || format!("stop {instance}");
        let Observed::Running(running) = (match self.observe(instance) {
            Err(Error::Unsettled(..))
                if !directory.record().with_context(action)?.is_some_and(|record| record.exec_finished) =>
            {
                return Ok(Self::kill_starting_keepers(&directory).with_context(action)?);
            }
            Err(Error::Unsettled(..)) => return Ok(()),
            other => other?,
        }) else {
            return Ok(());
        };
        let Some(process) = Process::open(running.id).with_context(action)? else { return Ok(()) };
        let now = clock_gettime(ClockId::Monotonic).tv_sec;
        let stop_request = directory.stop_request().with_context(action)?;
        let waited_seconds =
            stop_request.map_or(0, |stop_request| u64::try_from(now - stop_request.seconds).unwrap_or(0));
        if grace.is_zero() || (stop_request.is_some() && waited_seconds >= grace.as_secs()) {
            return Ok(process.kill().with_context(action)?);
        }
        if stop_request.is_none() {
            process.terminate().with_context(action)?;
            directory.set_stop_request(StopRequest { seconds: now }).with_context(action)?;
        }
        Ok(())
    }

    fn instances(&self) -> Result<Vec<Digest>, Error> {
        let list = || -> io::Result<Vec<Digest>> {
            let mut instances = Vec::new();
            for entry in fs::read_dir(&self.options.state)? {
                instances.extend(
                    entry?.file_name().to_str().and_then(|name| format!("sha256-{name}").parse::<Digest>().ok()),
                );
            }
            instances.sort();
            Ok(instances)
        };
        Ok(list().with_context(|| format!("list the instances in {}", self.options.state.display()))?)
    }

    fn remove(&self, instance: &Digest) -> Result<(), Error> {
        if let Observed::Running(_) = self.observe(instance)? {
            return Err(Error::Running(*instance));
        }
        let remove = || -> io::Result<()> {
            if let Ok(cgroups) = &self.cgroups {
                cgroups.remove(&instance.hex())?;
            }
            // The rename is atomic for readers. After a crash, `open` completes the removal.
            let removed = self.options.state.join(format!("{REMOVED_PREFIX}{}", instance.hex()));
            match fs::rename(self.directory(instance).path(), &removed) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                result => result?,
            }
            os_linux::tree::remove(&removed)
        };
        Ok(remove().with_context(|| format!("remove {instance}"))?)
    }

    fn logs(&self, instance: &Digest, max_bytes: usize) -> Result<Vec<u8>, Error> {
        Ok(output::tail(&self.directory(instance).output(), max_bytes)
            .with_context(|| format!("read the output of {instance}"))?)
    }
}
