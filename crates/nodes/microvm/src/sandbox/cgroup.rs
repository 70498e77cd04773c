//! Limits the memory, CPU time and threads of a QEMU process, where this process may create cgroups.

use crate::Error;
use rustix::fs::Access;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CGROUP_MOUNT: &str = "/sys/fs/cgroup";
const NAME_PREFIX: &str = "socialweb-";
const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// A cgroup in which this process may create children.
#[derive(Debug, PartialEq, Eq)]
struct ParentCgroup {
    dir: PathBuf,
    version: Version,
    controllers: Vec<&'static str>,
}

/// The controllers whose limits apply on this host.
pub(crate) fn available_controllers() -> Vec<&'static str> {
    writable_parents().into_iter().flat_map(|parent| parent.controllers).collect()
}

/// Creates the cgroups of a process and returns the files through which it joins them.
pub(crate) fn create(name: &str, limits: Limits) -> Result<Vec<OwnedFd>, Error> {
    let mut join_files = Vec::new();
    for parent in writable_parents() {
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
    for entry in writable_parents().iter().flat_map(|parent| fs::read_dir(&parent.dir)).flatten().flatten() {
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
    writable_parents().iter().any(|parent| {
        let file = if parent.version == Version::V1 { "memory.oom_control" } else { "memory.events" };
        let counters = fs::read_to_string(parent.dir.join(format!("{NAME_PREFIX}{name}")).join(file));
        counters
            .unwrap_or_default()
            .lines()
            .any(|line| line.strip_prefix("oom_kill ").is_some_and(|count| count != "0"))
    })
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

fn writable_parents() -> Vec<ParentCgroup> {
    find_parents(Path::new(CGROUP_MOUNT), &fs::read_to_string("/proc/self/cgroup").unwrap_or_default())
}

/// In version 1 the parent is this process's own cgroup. In version 2 a cgroup with processes cannot enable controllers
/// for its children, so the parent is the nearest ancestor that has enabled some.
fn find_parents(root: &Path, memberships: &str) -> Vec<ParentCgroup> {
    let parse_controllers = |list: &str| -> Vec<&'static str> {
        CONTROLLERS
            .into_iter()
            .filter(|controller| list.split([',', ' ', '\n']).any(|name| name == *controller))
            .collect()
    };
    let parse_parent = |line: &str| {
        let (names, own_path) = line.split_once(':')?.1.split_once(":/")?;
        if !names.is_empty() {
            return Some(ParentCgroup {
                dir: root.join(names).join(own_path),
                version: Version::V1,
                controllers: parse_controllers(names),
            });
        }
        Path::new(own_path).ancestors().map(|ancestor| root.join(ancestor)).find_map(|dir| {
            let controllers = parse_controllers(&fs::read_to_string(dir.join("cgroup.subtree_control")).ok()?);
            (!controllers.is_empty()).then_some(ParentCgroup { dir, version: Version::V2, controllers })
        })
    };
    let is_writable = |path: &Path| rustix::fs::access(path, Access::WRITE_OK).is_ok();
    let is_usable = |parent: &ParentCgroup| {
        !parent.controllers.is_empty() && is_writable(&parent.dir) && is_writable(&parent.dir.join("cgroup.procs"))
    };
    memberships.lines().filter_map(parse_parent).filter(is_usable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_uses_the_nearest_ancestor_with_controllers() {
        let root = tempfile::tempdir().unwrap();
        for (dir, enabled) in
            [("", "cpu memory pids\n"), ("a.slice", "cpuset memory pids\n"), ("a.slice/b.service", "")]
        {
            let dir = root.path().join(dir);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("cgroup.subtree_control"), enabled).unwrap();
            fs::write(dir.join("cgroup.procs"), "").unwrap();
        }
        let expected = ParentCgroup {
            dir: root.path().join("a.slice"),
            version: Version::V2,
            controllers: vec!["memory", "pids"],
        };
        assert_eq!(find_parents(root.path(), "0::/a.slice/b.service\n"), [expected]);
        assert_eq!(find_parents(root.path(), "4:memory:/absent\n9:name=systemd:/\n"), []);
    }
}
