//! Limits the memory, CPU time and threads of a QEMU process, where this process may create cgroups.

mod parent;

use crate::Error;
use parent::{Membership, Version};
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

const NAME_PREFIX: &str = "socialweb-";
pub(crate) const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
/// The kernel's default period of the CPU quota.
const CPU_PERIOD_MICROSECONDS: u64 = 100_000;
/// An empty cgroup that is older than this is a leftover. A newer one may belong to a process that is still starting.
const STALE_AGE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub memory_mib: u64,
    pub cpus: u32,
    /// Maximum number of processes and threads.
    pub tasks: u32,
}

/// The controllers whose limits do not apply on this host.
pub(crate) fn missing_controllers() -> Vec<&'static str> {
    let available: Vec<_> = Membership::read().parents().into_iter().flat_map(|parent| parent.controllers).collect();
    CONTROLLERS.into_iter().filter(|controller| !available.contains(controller)).collect()
}

/// The memory that the limits of the cgroups above the VMs' have left, or `None` if there is no such limit of version 2.
pub(crate) fn available_memory_mib() -> Option<u64> {
    let parent = Membership::read().parents().into_iter().find(|parent| parent.version == Version::V2)?;
    let available_in = |dir: &Path| {
        let limit_bytes: u64 = fs::read_to_string(dir.join("memory.max")).ok()?.trim().parse().ok()?;
        let statistics = fs::read_to_string(dir.join("memory.stat")).ok()?;
        let counters = statistics.lines().filter_map(|line| line.split_once(' '));
        let unreclaimable = counters.filter(|(name, _)| ["anon", "shmem"].contains(name));
        let used_bytes: u64 = unreclaimable.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
        Some(limit_bytes.saturating_sub(used_bytes) >> 20)
    };
    parent.dir.ancestors().filter_map(available_in).min()
}

/// Creates the cgroups of a process and returns the files through which it joins them.
pub(crate) fn create(name: &str, limits: Limits) -> Result<Vec<OwnedFd>, Error> {
    let mut join_files = Vec::new();
    for parent in Membership::read().parents() {
        parent.enable_controllers()?;
        let dir = parent.dir.join(format!("{NAME_PREFIX}{name}"));
        fs::create_dir_all(&dir).map_err(Error::file("create the cgroup", &dir))?;
        for controller in parent.controllers {
            let (file, value) = limit_file_and_value(parent.version, controller, limits);
            let path = dir.join(file);
            match fs::write(&path, value.to_string()) {
                // The kernel may lack CPU quotas, and version 1 rejects a quota above the parent's.
                Err(error) if controller == "cpu" => tracing::debug!(%error, "cannot set a CPU quota"),
                result => result.map_err(Error::file("write", &path))?,
            }
        }
        // The process has one thread when it joins, and moving a thread avoids a global lock.
        let path = dir.join(if parent.version == Version::V1 { "tasks" } else { "cgroup.procs" });
        join_files.push(File::options().write(true).open(&path).map_err(Error::file("open", &path))?.into());
    }
    Ok(join_files)
}

/// Removes the cgroups of a process that has exited, and any that earlier processes left behind.
pub(crate) fn remove(name: &str) {
    for entry in Membership::read().search_dirs().iter().flat_map(fs::read_dir).flatten().flatten() {
        let file_name = entry.file_name();
        let Some(cgroup_name) = file_name.to_str().and_then(|name| name.strip_prefix(NAME_PREFIX)) else { continue };
        let age = entry.metadata().and_then(|metadata| metadata.modified()).ok().and_then(|time| time.elapsed().ok());
        // The names of all QEMU processes that have a cgroup start with `sw-`.
        if cgroup_name == name || (cgroup_name.starts_with("sw-") && age > Some(STALE_AGE)) {
            // The kernel does not remove a cgroup that has processes.
            let _ = fs::remove_dir(entry.path());
        }
    }
}

/// Returns whether the kernel's OOM killer has killed a process in the cgroup of this name.
pub(crate) fn had_oom_kill(name: &str) -> bool {
    let dirs = Membership::read().search_dirs().into_iter().map(|dir| dir.join(format!("{NAME_PREFIX}{name}")));
    // The files of version 1 and 2.
    let files = dirs.flat_map(|dir| ["memory.oom_control", "memory.events"].map(|file| dir.join(file)));
    files
        .filter_map(|file| fs::read_to_string(file).ok())
        .any(|counters| counters.lines().any(|line| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0")))
}

fn limit_file_and_value(version: Version, controller: &str, limits: Limits) -> (&'static str, u64) {
    let (memory_bytes, quota_microseconds) =
        (limits.memory_mib << 20, u64::from(limits.cpus) * CPU_PERIOD_MICROSECONDS);
    match (controller, version) {
        ("memory", Version::V1) => ("memory.limit_in_bytes", memory_bytes),
        ("memory", Version::V2) => ("memory.max", memory_bytes),
        ("cpu", Version::V1) => ("cpu.cfs_quota_us", quota_microseconds),
        ("cpu", Version::V2) => ("cpu.max", quota_microseconds),
        _ => ("pids.max", limits.tasks.into()),
    }
}
