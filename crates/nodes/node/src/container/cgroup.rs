//! Manages a container's cgroup: limits, usage, OOM kills and removal.

use runtime::IoContext;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{Error, Resources};

/// Controllers to enable in every ancestor of a container's cgroup.
const CONTROLLERS: &[&str] = &["cpu", "io", "memory", "pids"];

/// The period of the CPU quota.
const CPU_PERIOD_MICROSECONDS: u32 = 100_000;

/// Creates a container's cgroup and its ancestors, and sets its limits. Safe to call concurrently.
pub(super) fn create(cgroup_mount: &Path, cgroup: &Path, resources: &Resources) -> Result<(), Error> {
    std::fs::create_dir_all(cgroup).path_context("create cgroup", cgroup)?;
    let ancestors = cgroup.ancestors().skip(1).take_while(|directory| directory.starts_with(cgroup_mount));
    for directory in ancestors.collect::<Vec<_>>().into_iter().rev() {
        let available = read_or_empty(&directory.join("cgroup.controllers"));
        let to_enable = CONTROLLERS.iter().filter(|name| available.split_whitespace().any(|other| other == **name));
        let to_enable: Vec<_> = to_enable.map(|controller| format!("+{controller}")).collect();
        // A missing controller is an error only if a limit needs it, which is detected below.
        let _ = write_existing(&directory.join("cgroup.subtree_control"), &to_enable.join(" "));
    }
    write_limits(cgroup, limit_files(resources))
}

/// Changes the limits of a container's cgroup.
pub(super) fn resize(cgroup: &Path, resources: &Resources) -> Result<(), Error> {
    check_memory_fits(cgroup, resources)?;
    write_limits(cgroup, limit_files(resources))
}

/// Sets the limits of the Pod's cgroup, which is the parent of `container_cgroup`.
pub(super) fn resize_pod(container_cgroup: &Path, resources: &Resources) -> Result<(), Error> {
    let Some(cgroup) = container_cgroup.parent() else { return Ok(()) };
    check_memory_fits(cgroup, resources)?;
    let mut limits = limit_files(resources);
    // An OOM kill must end one container, not the whole Pod.
    limits.retain(|(file, _)| *file != "memory.oom.group");
    write_limits(cgroup, limits)
}

/// Refuses a memory limit that would cause an immediate OOM kill. The kernel can reclaim the page cache.
fn check_memory_fits(cgroup: &Path, resources: &Resources) -> Result<(), Error> {
    let Some(limit) = resources.memory_limit else { return Ok(()) };
    let active_file_bytes = stat_value(&read_or_empty(&cgroup.join("memory.stat")), "active_file");
    if read_usage(cgroup).memory_working_set.saturating_sub(active_file_bytes) > limit {
        return Err(Error::Invalid(format!("the memory limit of {limit} bytes is below the current usage")));
    }
    Ok(())
}

fn write_limits(cgroup: &Path, limits: Vec<(&str, String)>) -> Result<(), Error> {
    for (file, value) in limits {
        let path = cgroup.join(file);
        match write_existing(&path, &value) {
            // A kernel without swap has nothing to limit.
            Err(error) if file == "memory.swap.max" && error.kind() == io::ErrorKind::NotFound => {}
            result => result.path_context("set the limit", path)?,
        }
    }
    Ok(())
}

/// Returns the cgroup files and values that implement the limits.
pub(super) fn limit_files(resources: &Resources) -> Vec<(&'static str, String)> {
    let mut limits = Vec::new();
    if let Some(bytes) = resources.memory_limit {
        limits.push(("memory.max", bytes.to_string()));
        limits.push(("memory.swap.max", "0".to_owned()));
        // Kill all processes together, so that the container's exit status reports the OOM kill.
        limits.push(("memory.oom.group", "1".to_owned()));
    }
    if let Some(shares) = resources.cpu_shares {
        // Map shares (2..262144) to weight (1..10000), as other container runtimes do.
        limits.push(("cpu.weight", (1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142).to_string()));
    }
    if let Some(quota) = resources.cpu_quota {
        limits.push(("cpu.max", format!("{} {CPU_PERIOD_MICROSECONDS}", quota.max(1000))));
    }
    if let Some(limit) = resources.pids_limit {
        limits.push(("pids.max", limit.to_string()));
    }
    limits
}

/// Opens `cgroup.procs`. A process joins the cgroup by writing `0` to it.
pub(super) fn open_procs(cgroup: &Path) -> io::Result<File> {
    std::fs::OpenOptions::new().write(true).open(cgroup.join("cgroup.procs"))
}

/// Returns the cgroup of a process if it is the container's cgroup or a descendant of it.
pub(super) fn find_process_cgroup(container_cgroup: &Path, pid: i32) -> Option<PathBuf> {
    let name = format!("/{}", container_cgroup.file_name()?.to_str()?);
    // These paths are relative to the reader's cgroup namespace.
    let memberships = read_or_empty(Path::new(&format!("/proc/{pid}/cgroup")));
    let (_, relative_path) = memberships.lines().find_map(|line| line.split_once(&name))?;
    Some(container_cgroup.join(relative_path.trim_start_matches('/')))
}

/// The resource usage of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Memory usage excluding inactive file pages, in bytes.
    pub memory_working_set: u64,
    /// Total memory usage, in bytes.
    pub memory: u64,
    /// Nanoseconds of CPU time since the start.
    pub cpu_nanoseconds: u64,
    /// Number of processes and threads.
    pub pids: u64,
}

/// Reads the usage counters. Those of a missing controller are zero.
pub(super) fn read_usage(cgroup: &Path) -> Usage {
    let read_counter = |file: &str| read_or_empty(&cgroup.join(file)).trim().parse().unwrap_or(0);
    let memory_stat = read_or_empty(&cgroup.join("memory.stat"));
    let memory: u64 = match read_counter("memory.current") {
        // The root cgroup has no `memory.current`.
        0 => stat_value(&memory_stat, "anon") + stat_value(&memory_stat, "file"),
        bytes => bytes,
    };
    let inactive_file_bytes = stat_value(&memory_stat, "inactive_file");
    Usage {
        memory,
        memory_working_set: memory.saturating_sub(inactive_file_bytes),
        cpu_nanoseconds: stat_value(&read_or_empty(&cgroup.join("cpu.stat")), "usage_usec").saturating_mul(1000),
        pids: read_counter("pids.current"),
    }
}

/// Returns the number of OOM kills in the cgroup.
pub(super) fn oom_kill_count(cgroup: &Path) -> u64 {
    stat_value(&read_or_empty(&cgroup.join("memory.events")), "oom_kill")
}

/// Kills all processes in the cgroup. Succeeds if the cgroup does not exist.
pub(super) fn kill(cgroup: &Path) -> io::Result<()> {
    match write_existing(&cgroup.join("cgroup.kill"), "1") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Removes the cgroup once its last process has exited, and its parent if that is empty.
pub(super) async fn remove(cgroup: &Path, timeout: Duration) -> io::Result<()> {
    let started = Instant::now();
    let mut delay = Duration::from_millis(1);
    loop {
        match remove_tree(cgroup) {
            Ok(()) => break,
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && started.elapsed() < timeout => {
                kill(cgroup)?;
                tokio::time::sleep(delay).await;
                delay = (delay * 2).min(Duration::from_millis(100));
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(parent) = cgroup.parent() {
        // This fails with EBUSY while the Pod has other containers.
        let _ = std::fs::remove_dir(parent);
    }
    Ok(())
}

/// Removes a cgroup and its descendants. `PATH_MAX` bounds the recursion.
fn remove_tree(cgroup: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    std::fs::remove_dir(cgroup)
}

/// Writes to an existing file without creating it.
pub(super) fn write_existing(path: &Path, text: &str) -> io::Result<()> {
    std::fs::OpenOptions::new().write(true).open(path)?.write_all(text.as_bytes())
}

pub(super) fn read_or_empty(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

pub(super) fn stat_value(text: &str, key: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok()).unwrap_or(0)
}
