//! Control groups of version 2, where the host lets us have some.

use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
const PERIOD_MICROSECONDS: u64 = 100_000;

/// The file of a group through which processes join it.
const MEMBERS: &str = "cgroup.procs";

/// A group that groups of ours are made in.
#[derive(Clone, Debug)]
pub struct Cgroups(PathBuf);

/// What the processes of a group may take together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Memory, in bytes.
    pub memory_bytes: u64,
    /// Processor time, in percent of one processor.
    pub cpu_percent: u32,
    /// Processes and threads.
    pub tasks: u32,
}

impl Cgroups {
    /// Makes the group `name` below `hierarchy`, such as `/sys/fs/cgroup`.
    ///
    /// # Errors
    /// When there is no such hierarchy, it is not ours to write, or it cannot limit all that we limit.
    pub fn open(hierarchy: &Path, name: &str) -> io::Result<Self> {
        // Elsewhere, such as with groups of version 1, the files below could be made as if they meant something.
        let available = fs::read_to_string(hierarchy.join("cgroup.controllers"))?;
        if let Some(missing) = CONTROLLERS.iter().find(|one| !available.split_whitespace().any(|has| has == **one)) {
            return Err(io::Error::other(format!("{} has no controller `{missing}`", hierarchy.display())));
        }
        let ours = hierarchy.join(name);
        enable(hierarchy)?;
        fs::create_dir_all(&ours)?;
        enable(&ours)?;
        Ok(Self(ours))
    }

    /// Makes a group with these limits, or takes an empty one of that name again.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn make(&self, name: &str, limits: &Limits) -> io::Result<Group> {
        let group = self.0.join(name);
        fs::create_dir_all(&group)?;
        fs::write(group.join("memory.max"), limits.memory_bytes.to_string())?;
        fs::write(group.join("pids.max"), limits.tasks.to_string())?;
        let quota = u64::from(limits.cpu_percent) * PERIOD_MICROSECONDS / 100;
        fs::write(group.join("cpu.max"), format!("{quota} {PERIOD_MICROSECONDS}"))?;
        Ok(Group(group))
    }

    /// Removes a group in which nothing runs any more.
    ///
    /// # Errors
    /// When something still does.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_dir(self.0.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

/// A group that processes can join.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Group(PathBuf);

impl Group {
    /// Moves the calling process into the group.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn join(&self) -> io::Result<()> {
        fs::write(self.0.join(MEMBERS), "0")
    }

    /// The file to which a process writes `0` to join, for one that can open nothing itself.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn members(&self) -> io::Result<fs::File> {
        fs::File::options().write(true).open(self.0.join(MEMBERS))
    }
}

fn enable(group: &Path) -> io::Result<()> {
    fs::write(group.join("cgroup.subtree_control"), CONTROLLERS.map(|controller| format!("+{controller}")).join(" "))
}
