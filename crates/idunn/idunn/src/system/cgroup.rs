//! Resource limits with cgroup v2.

use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
const CPU_PERIOD_MICROS: u64 = 100_000;

/// The file through which processes join a cgroup.
const PROCS_FILE: &str = "cgroup.procs";

/// The parent of the cgroups that Idunn creates.
#[derive(Clone, Debug)]
pub struct Cgroups(PathBuf);

/// Limits that all processes of a cgroup share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Memory, in bytes.
    pub memory_bytes: u64,
    /// CPU time, in percent of one CPU.
    pub cpu_percent: u32,
    /// Processes and threads.
    pub tasks: u32,
}

impl Limits {
    /// The `RLIMIT_DATA` of each process on a host without a memory controller.
    pub(crate) fn data_bytes(&self) -> u64 {
        // This limit also counts memory that is only reserved. Node.js reserves this much for its compiler.
        const RESERVED_BYTES: u64 = 512 << 20;
        self.memory_bytes.saturating_add(RESERVED_BYTES)
    }
}

impl Cgroups {
    /// Creates the cgroup `name` below `hierarchy`, such as `/sys/fs/cgroup`.
    ///
    /// # Errors
    /// Fails if the hierarchy is missing, is not writable, or lacks a required controller.
    pub fn open(hierarchy: &Path, name: &str) -> io::Result<Self> {
        // Check this first: outside cgroup v2, the writes below could succeed and create ordinary files.
        let available = fs::read_to_string(hierarchy.join("cgroup.controllers"))?;
        if let Some(missing) =
            CONTROLLERS.iter().find(|required| !available.split_whitespace().any(|controller| controller == **required))
        {
            return Err(io::Error::other(format!("{} has no controller `{missing}`", hierarchy.display())));
        }
        let parent = hierarchy.join(name);
        enable_controllers(hierarchy)?;
        fs::create_dir_all(&parent)?;
        enable_controllers(&parent)?;
        Ok(Self(parent))
    }

    /// Creates a cgroup with these limits, or reuses an empty one of that name.
    pub fn create(&self, name: &str, limits: &Limits) -> io::Result<Group> {
        let cgroup = self.0.join(name);
        fs::create_dir_all(&cgroup)?;
        fs::write(cgroup.join("memory.max"), limits.memory_bytes.to_string())?;
        fs::write(cgroup.join("pids.max"), limits.tasks.to_string())?;
        let quota = u64::from(limits.cpu_percent) * CPU_PERIOD_MICROS / 100;
        fs::write(cgroup.join("cpu.max"), format!("{quota} {CPU_PERIOD_MICROS}"))?;
        Ok(Group(cgroup))
    }

    /// Removes an empty cgroup.
    ///
    /// # Errors
    /// Fails if it still has processes.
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
    /// Moves the calling process into the cgroup.
    ///
    /// # Errors
    /// Fails if `cgroup.procs` cannot be written.
    pub fn join(&self) -> io::Result<()> {
        fs::write(self.0.join(PROCS_FILE), "0")
    }

    /// Opens `cgroup.procs` for a child that cannot open it itself. The child joins by writing `0`.
    pub(crate) fn open_procs_file(&self) -> io::Result<fs::File> {
        fs::File::options().write(true).open(self.0.join(PROCS_FILE))
    }
}

fn enable_controllers(cgroup: &Path) -> io::Result<()> {
    fs::write(cgroup.join("cgroup.subtree_control"), CONTROLLERS.map(|controller| format!("+{controller}")).join(" "))
}
