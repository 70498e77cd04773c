//! The container's cgroup: its limits, what it used, whether the memory limit was hit, and its end.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::error::IoContext;
use super::{Error, Resources};

/// What limits and counts, handed down by every cgroup above the containers'.
const CONTROLLERS: &[&str] = &["cpu", "memory", "pids"];

/// Microseconds in which a CPU quota is used.
const PERIOD: u32 = 100_000;

/// Makes the cgroup of a container, and those above it up to the mount point. Containers that start together may make the
/// same ones.
pub(super) fn make(mount: &Path, cgroup: &Path, resources: &Resources) -> Result<(), Error> {
    std::fs::create_dir_all(cgroup).context("make cgroup", cgroup)?;
    let above = cgroup.ancestors().skip(1).take_while(|directory| directory.starts_with(mount));
    for directory in above.collect::<Vec<_>>().into_iter().rev() {
        let available = read(&directory.join("cgroup.controllers"));
        let wanted = CONTROLLERS.iter().filter(|one| available.split_whitespace().any(|other| other == **one));
        let wanted: Vec<_> = wanted.map(|controller| format!("+{controller}")).collect();
        // One that is refused is missed by the limit that needs it, and only by that.
        let _ = write(&directory.join("cgroup.subtree_control"), &wanted.join(" "));
    }
    for (file, value) in limits(resources) {
        let path = cgroup.join(file);
        match write(&path, &value) {
            // A kernel without swap has nothing to limit.
            Err(error) if file == "memory.swap.max" && error.kind() == io::ErrorKind::NotFound => {}
            result => result.context("set the limit", path)?,
        }
    }
    Ok(())
}

/// Files of a cgroup and what to write to them.
pub(super) fn limits(resources: &Resources) -> Vec<(&'static str, String)> {
    let mut limits = Vec::new();
    if let Some(bytes) = resources.memory_limit {
        limits.push(("memory.max", bytes.to_string()));
        limits.push(("memory.swap.max", "0".to_owned()));
        // All processes end together, so that the container's end tells of it.
        limits.push(("memory.oom.group", "1".to_owned()));
    }
    if let Some(shares) = resources.cpu_shares {
        // From 2..262144 to 1..10000, as container runtimes do it.
        limits.push(("cpu.weight", (1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142).to_string()));
    }
    if let Some(quota) = resources.cpu_quota {
        limits.push(("cpu.max", format!("{} {PERIOD}", quota.max(1000))));
    }
    if let Some(limit) = resources.pids_limit {
        limits.push(("pids.max", limit.to_string()));
    }
    limits
}

/// The file that moves whoever writes `0` to it into the cgroup.
pub(super) fn entrance(cgroup: &Path) -> io::Result<File> {
    std::fs::OpenOptions::new().write(true).open(cgroup.join("cgroup.procs"))
}

/// The cgroup that a process of a container is in: the container's, or one that it has made within. `None` when the process
/// is in neither.
pub(super) fn place(container: &Path, pid: i32) -> Option<PathBuf> {
    let name = format!("/{}", container.file_name()?.to_str()?);
    // Paths there begin at the root of the reader's own.
    let told = read(Path::new(&format!("/proc/{pid}/cgroup")));
    let (_, within) = told.lines().find_map(|line| line.split_once(&name))?;
    Some(container.join(within.trim_start_matches('/')))
}

/// What a container uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of memory that could not be taken back easily.
    pub memory_working_set: u64,
    /// Bytes of memory.
    pub memory: u64,
    /// Nanoseconds of CPU time since the start.
    pub cpu_nanoseconds: u64,
    /// Processes and threads.
    pub pids: u64,
}

/// Reads what the cgroup counts; a missing controller counts nothing.
pub(super) fn usage(cgroup: &Path) -> Usage {
    let number = |file: &str| read(&cgroup.join(file)).trim().parse().unwrap_or(0);
    let memory: u64 = number("memory.current");
    let inactive = keyed(&read(&cgroup.join("memory.stat")), "inactive_file");
    Usage {
        memory,
        memory_working_set: memory.saturating_sub(inactive),
        cpu_nanoseconds: keyed(&read(&cgroup.join("cpu.stat")), "usage_usec").saturating_mul(1000),
        pids: number("pids.current"),
    }
}

/// How often the kernel killed a process for want of memory.
pub(super) fn oom_kills(cgroup: &Path) -> u64 {
    keyed(&read(&cgroup.join("memory.events")), "oom_kill")
}

/// Kills everything in the cgroup; one that does not exist has nothing in it.
pub(super) fn kill(cgroup: &Path) -> io::Result<()> {
    match write(&cgroup.join("cgroup.kill"), "1") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Removes the cgroup, waiting for the last process to be gone, and its parent when that is empty.
pub(super) async fn remove(cgroup: &Path, timeout: Duration) -> io::Result<()> {
    let started = Instant::now();
    let mut pause = Duration::from_millis(1);
    loop {
        match remove_tree(cgroup) {
            Ok(()) => break,
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && started.elapsed() < timeout => {
                kill(cgroup)?;
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(Duration::from_millis(100));
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(parent) = cgroup.parent() {
        // Busy while the pod has other containers.
        let _ = std::fs::remove_dir(parent);
    }
    Ok(())
}

/// Cgroups made within the container go with it; their depth is bounded by the kernel's path length.
fn remove_tree(cgroup: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    std::fs::remove_dir(cgroup)
}

/// Makes no file where there is none.
fn write(path: &Path, text: &str) -> io::Result<()> {
    std::fs::OpenOptions::new().write(true).open(path)?.write_all(text.as_bytes())
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn keyed(text: &str, key: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok()).unwrap_or(0)
}
