//! The daemon's side of the process driver: starts keepers and reads what they and the kernel say.

use super::keeper::{CHECK, KEEPER, Request};
use super::records::{Asked, Directory, Kept, Owner};
use super::{output, walls};
use crate::cgroup::Cgroups;
use crate::helper;
use crate::workload::facts::Facts;
use crate::workload::{Ending, Error, Launch, Observed, StartOptions, Tried, Workload, users};
use idunn_runtime::Digest;
use os_linux::process::{Process, find_by_argument};
use rustix::time::{ClockId, clock_gettime};
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// What begins the name of an instance's directory that is being removed.
const REMOVED: &str = ".removed-";

/// How services are run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of the instances, for this driver alone. Must outlive the daemon.
    pub state: PathBuf,
    /// Program that calls [`super::keep`] when its first argument is [`KEEPER`].
    pub keeper: PathBuf,
    /// Where the host's cgroups of version 2 are.
    pub cgroups: PathBuf,
    /// Most that is kept of a service's output.
    pub most_output_bytes: u64,
    /// Most that each of a service's own temporary directories holds.
    pub most_temporary_bytes: u64,
    /// Longest that a start may take until the service is its program.
    pub start_timeout: Duration,
}

impl Options {
    /// The usual bounds.
    #[must_use]
    pub fn new(state: impl Into<PathBuf>, keeper: impl Into<PathBuf>) -> Self {
        Self {
            state: state.into(),
            keeper: keeper.into(),
            cgroups: "/sys/fs/cgroup".into(),
            most_output_bytes: 16 << 20,
            most_temporary_bytes: 256 << 20,
            start_timeout: Duration::from_secs(10),
        }
    }
}

/// Runs services as processes that this program's keepers watch.
#[derive(Debug)]
pub struct Processes {
    options: Options,
    facts: Facts,
    /// Held while a user is chosen, so that two instances never choose the same.
    choosing: Mutex<()>,
    cgroups: Result<Cgroups, String>,
    root: bool,
}

impl Processes {
    /// A driver for the instances in the options' directory, which is made when there is none.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub fn open(options: Options) -> Result<Self, Error> {
        let state = &options.state;
        let prepare = || -> io::Result<()> {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(state)?;
            for entry in fs::read_dir(state)? {
                let entry = entry?;
                if entry.file_name().as_encoded_bytes().starts_with(REMOVED.as_bytes()) {
                    os_linux::tree::remove(&entry.path())?;
                }
            }
            Ok(())
        };
        prepare().tried(|| format!("use the directory of instances {}", state.display()))?;
        let root = rustix::process::geteuid().is_root();
        let cgroups = Cgroups::open(&options.cgroups, "idunn").map_err(|error| error.to_string());
        Ok(Self { options, facts: Facts::default(), choosing: Mutex::new(()), cgroups, root })
    }

    fn directory(&self, instance: &Digest) -> Directory {
        Directory::of(&self.options.state, instance)
    }

    /// Makes the instance's directory, with who it will be.
    fn prepare(&self, launch: &Launch, directory: &Directory) -> Result<Owner, Error> {
        let path = directory.path();
        let unusable = || format!("use {}", path.display());
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error).tried(unusable),
            _ => {}
        }
        let _choosing = self.choosing.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(owner) = directory.owner().tried(unusable)? {
            return Ok(owner);
        }
        let (uid, gid) = self.user(launch)?;
        let owner = Owner { target: launch.target.clone(), uid, gid };
        directory.set_owner(&owner).tried(unusable)?;
        Ok(owner)
    }

    fn user(&self, launch: &Launch) -> Result<(u32, u32), Error> {
        let refused = |text: String| Error::Refused(format!("{} cannot start: {text}", launch.target));
        let (named, group) = users::named(launch)?;
        if !self.root {
            let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
            if named.is_some_and(|(uid, _)| uid != own.0) || group.is_some_and(|gid| gid != own.1) {
                return Err(refused("only root can start it as another user or group".to_owned()));
            }
            return Ok(own);
        }
        let (uid, gid) = match named {
            Some(named) => named,
            None => {
                let mut taken = users::taken().tried(|| "read the users of this host".to_owned())?;
                for instance in self.instances()? {
                    let owner = self.directory(&instance).owner();
                    taken.extend(
                        owner.tried(|| format!("read whose user instance {instance} has"))?.map(|owner| owner.uid),
                    );
                }
                let free = users::free(&launch.instance, &taken);
                let uid = free.ok_or_else(|| refused("every user for services is taken".to_owned()))?;
                (uid, uid)
            }
        };
        let gid = group.unwrap_or(gid);
        if uid == 0 || gid == 0 {
            return Err(refused("services never run as root".to_owned()));
        }
        Ok((uid, gid))
    }

    /// What a keeper says, which is empty when all went well.
    fn keeper(&self, argument: &OsStr, request: &[u8]) -> io::Result<String> {
        helper::run(&self.options.keeper, KEEPER, argument, request, self.options.start_timeout)
    }

    /// Ends keepers that are still starting an instance.
    fn abandon(directory: &Directory) -> io::Result<()> {
        let keepers = find_by_argument(KEEPER)?;
        for id in find_by_argument(&directory.path().to_string_lossy())? {
            if let Some(keeper) = Process::open(id)?.filter(|_| keepers.contains(&id)) {
                keeper.kill()?;
            }
        }
        Ok(())
    }

    fn observe_kept(&self, instance: &Digest, directory: &Directory, kept: &Kept) -> Result<Observed, Error> {
        let unreadable = || format!("read {}", directory.path().display());
        if kept.boot_id != self.facts.boot_id()? {
            return Ok(Observed::LostToReboot);
        }
        if let Some(ending) = directory.ended().tried(unreadable)? {
            return Ok(Observed::Exited(ending));
        }
        let keeper = Process::open(kept.keeper.into()).tried(|| format!("look for the keeper of {instance}"))?;
        if keeper.is_none() {
            // The last that a keeper does is to write down the end, so now it is there or never will be.
            let ending = directory.ended().tried(unreadable)?;
            return Ok(Observed::Exited(ending.unwrap_or(Ending::Unseen)));
        }
        if !kept.begun {
            return Err(Error::Unsettled(*instance, "is being started"));
        }
        match self.facts.process(kept.service.into())? {
            Some(process) => Ok(Observed::Running(process)),
            None => Err(Error::Unsettled(*instance, "is ending")),
        }
    }
}

impl Workload for Processes {
    fn check(&self) -> Result<Vec<String>, Error> {
        let message = self.keeper(CHECK.as_ref(), &[]).tried(|| "try the walls of services".to_owned())?;
        if !message.is_empty() {
            return Err(Error::Refused(format!("no service can run on this host: {message}")));
        }
        let mut missing = Vec::new();
        if !self.root {
            missing.push(
                "services run as the daemon's own user and can read what it can; run the daemon as root".to_owned(),
            );
        }
        if let Err(error) = &self.cgroups {
            missing.push(format!(
                "processor time is not limited, and memory only for each process alone: no cgroups to use ({error})"
            ));
        }
        Ok(missing)
    }

    fn start(&self, launch: &Launch) -> Result<(), Error> {
        self.start_with(launch, &StartOptions::default())
    }

    fn start_with(&self, launch: &Launch, options: &StartOptions) -> Result<(), Error> {
        launch.check()?;
        let directory = self.directory(&launch.instance);
        if !matches!(directory.kept(), Ok(None)) {
            return Ok(());
        }
        self.facts.expect(&launch.executable, &launch.executable_digest)?;
        let Owner { uid, gid, .. } = self.prepare(launch, &directory)?;
        let cgroup = match &self.cgroups {
            Ok(cgroups) => Some(
                cgroups.make(&launch.instance.hex(), &launch.limits).tried(|| format!("limit {}", launch.instance))?,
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
            variables: launch.variables(Path::new(walls::CREDENTIALS)),
            uid,
            gid,
            cgroup,
            open_files: options.open_files,
            most_output_bytes: self.options.most_output_bytes,
            most_temporary_bytes: self.options.most_temporary_bytes,
        };
        let request = serde_json::to_vec(&request).tried(|| format!("describe {}", launch.instance))?;
        let outcome = self.keeper(directory.path().as_os_str(), &request);
        if outcome.is_err() {
            Self::abandon(&directory).tried(|| format!("end the keeper of {}", launch.instance))?;
        }
        match outcome.tried(|| format!("start {} as {}", launch.target, launch.instance))? {
            message if message.is_empty() => Ok(()),
            message => Err(Error::Refused(format!("{} did not start: {message}", launch.target))),
        }
    }

    fn observe(&self, instance: &Digest) -> Result<Observed, Error> {
        let directory = self.directory(instance);
        let unreadable = || format!("read {}", directory.path().display());
        let kept = match directory.kept() {
            Ok(Some(kept)) => return self.observe_kept(instance, &directory, &kept),
            other => other,
        };
        // Nobody is written down. If nobody holds the lock either, nothing runs.
        match directory.lock() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Observed::Absent),
            Err(error) => Err(error).tried(unreadable),
            Ok(None) => Err(Error::Unsettled(*instance, "is being started")),
            Ok(Some(_lock)) => match kept {
                // Written by now, before the lock was free.
                Ok(_) => match directory.kept().tried(unreadable)? {
                    Some(kept) => self.observe_kept(instance, &directory, &kept),
                    None => Ok(Observed::Absent),
                },
                // A power cut is what leaves half a file.
                Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
                    Ok(Observed::LostToReboot)
                }
                Err(error) => Err(error).tried(unreadable),
            },
        }
    }

    fn stop(&self, instance: &Digest, grace: Duration) -> Result<(), Error> {
        let directory = self.directory(instance);
        let failed = || format!("stop {instance}");
        let Observed::Running(running) = (match self.observe(instance) {
            Err(Error::Unsettled(..)) if !directory.kept().tried(failed)?.is_some_and(|kept| kept.begun) => {
                return Self::abandon(&directory).tried(failed);
            }
            Err(Error::Unsettled(..)) => return Ok(()),
            other => other?,
        }) else {
            return Ok(());
        };
        let Some(process) = Process::open(running.id).tried(failed)? else { return Ok(()) };
        let now = clock_gettime(ClockId::Monotonic).tv_sec;
        let asked = directory.asked().tried(failed)?;
        let waited = asked.map_or(0, |asked| u64::try_from(now - asked.seconds).unwrap_or(0));
        if grace.is_zero() || (asked.is_some() && waited >= grace.as_secs()) {
            return process.kill().tried(failed);
        }
        if asked.is_none() {
            process.terminate().tried(failed)?;
            directory.set_asked(Asked { seconds: now }).tried(failed)?;
        }
        Ok(())
    }

    fn instances(&self) -> Result<Vec<Digest>, Error> {
        let list = || -> io::Result<Vec<Digest>> {
            let mut found = Vec::new();
            for entry in fs::read_dir(&self.options.state)? {
                found.extend(
                    entry?.file_name().to_str().and_then(|name| format!("sha256-{name}").parse::<Digest>().ok()),
                );
            }
            found.sort();
            Ok(found)
        };
        list().tried(|| format!("list the instances in {}", self.options.state.display()))
    }

    fn remove(&self, instance: &Digest) -> Result<(), Error> {
        if let Observed::Running(_) = self.observe(instance)? {
            return Err(Error::Running(*instance));
        }
        let remove = || -> io::Result<()> {
            if let Ok(cgroups) = &self.cgroups {
                cgroups.remove(&instance.hex())?;
            }
            // At once for everybody who looks, and finished after a crash when the driver is opened.
            let removed = self.options.state.join(format!("{REMOVED}{}", instance.hex()));
            match fs::rename(self.directory(instance).path(), &removed) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                result => result?,
            }
            os_linux::tree::remove(&removed)
        };
        remove().tried(|| format!("remove {instance}"))
    }

    fn logs(&self, instance: &Digest, most_bytes: usize) -> Result<Vec<u8>, Error> {
        output::tail(&self.directory(instance).output(), most_bytes).tried(|| format!("read the output of {instance}"))
    }
}
