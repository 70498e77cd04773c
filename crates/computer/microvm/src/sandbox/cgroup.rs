//! Limits the memory, CPU time and threads of a QEMU process, where this process may create cgroups.

use crate::Error;
use rustix::fs::Access;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ROOT: &str = "/sys/fs/cgroup";
const PREFIX: &str = "socialweb-";
const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
/// The kernel's default period of the CPU quota.
const CPU_PERIOD_MICROSECONDS: u64 = 100_000;
/// An empty cgroup of this age is not about to be joined.
const STALE_AGE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub memory_mib: u64,
    pub cpus: u32,
    pub tasks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// A cgroup in which this process may create children.
#[derive(Debug, PartialEq, Eq)]
struct Parent {
    dir: PathBuf,
    version: Version,
    controllers: Vec<&'static str>,
}

/// The controllers whose limits apply on this host.
pub(crate) fn available_controllers() -> Vec<&'static str> {
    parents().into_iter().flat_map(|parent| parent.controllers).collect()
}

/// Creates the cgroups of a process and returns the files through which it joins them.
pub(crate) fn create(name: &str, limits: Limits) -> Result<Vec<OwnedFd>, Error> {
    let mut entries = Vec::new();
    for parent in parents() {
        let dir = parent.dir.join(format!("{PREFIX}{name}"));
        fs::create_dir_all(&dir).map_err(Error::file("create the cgroup", &dir))?;
        for controller in parent.controllers {
            let (file, value) = setting(parent.version, controller, limits);
            let path = dir.join(file);
            match fs::write(&path, value.to_string()) {
                // The kernel may lack CPU quotas, and version 1 rejects a quota above the parent's.
                Err(error) if controller == "cpu" => tracing::debug!(%error, "cannot set a CPU quota"),
                result => result.map_err(Error::file("write", &path))?,
            }
        }
        // The process has one thread when it joins, and moving a thread avoids a global lock.
        let path = dir.join(if parent.version == Version::V1 { "tasks" } else { "cgroup.procs" });
        entries.push(File::options().write(true).open(&path).map_err(Error::file("open", &path))?.into());
    }
    Ok(entries)
}

/// Removes the cgroups of a process that has exited, and any that earlier processes left behind.
pub(crate) fn remove(name: &str) {
    for entry in parents().iter().flat_map(|parent| fs::read_dir(&parent.dir)).flatten().flatten() {
        let file_name = entry.file_name();
        let Some(other) = file_name.to_str().and_then(|name| name.strip_prefix(PREFIX)) else { continue };
        let age = entry.metadata().and_then(|found| found.modified()).ok().and_then(|time| time.elapsed().ok());
        if other == name || (other.starts_with("sw-") && age > Some(STALE_AGE)) {
            // The kernel does not remove a cgroup that has processes.
            let _ = fs::remove_dir(entry.path());
        }
    }
}

fn setting(version: Version, controller: &str, limits: Limits) -> (&'static str, u64) {
    let (memory, quota) = (limits.memory_mib << 20, u64::from(limits.cpus) * CPU_PERIOD_MICROSECONDS);
    match (controller, version) {
        ("memory", Version::V1) => ("memory.limit_in_bytes", memory),
        ("memory", Version::V2) => ("memory.max", memory),
        ("cpu", Version::V1) => ("cpu.cfs_quota_us", quota),
        ("cpu", Version::V2) => ("cpu.max", quota),
        _ => ("pids.max", limits.tasks.into()),
    }
}

fn parents() -> Vec<Parent> {
    find_parents(Path::new(ROOT), &fs::read_to_string("/proc/self/cgroup").unwrap_or_default())
}

/// In version 1 the parent is this process's own cgroup. In version 2 a cgroup with processes cannot enable controllers
/// for its children, so the parent is the nearest ancestor that has enabled some.
fn find_parents(root: &Path, memberships: &str) -> Vec<Parent> {
    let known = |list: &str| -> Vec<&'static str> {
        CONTROLLERS.into_iter().filter(|known| list.split([',', ' ', '\n']).any(|name| name == *known)).collect()
    };
    let parent = |line: &str| {
        let (names, own) = line.split_once(':')?.1.split_once(":/")?;
        if !names.is_empty() {
            return Some(Parent { dir: root.join(names).join(own), version: Version::V1, controllers: known(names) });
        }
        Path::new(own).ancestors().map(|ancestor| root.join(ancestor)).find_map(|dir| {
            let controllers = known(&fs::read_to_string(dir.join("cgroup.subtree_control")).ok()?);
            (!controllers.is_empty()).then_some(Parent { dir, version: Version::V2, controllers })
        })
    };
    let is_writable = |path: &Path| rustix::fs::access(path, Access::WRITE_OK).is_ok();
    let is_usable = |parent: &Parent| {
        !parent.controllers.is_empty() && is_writable(&parent.dir) && is_writable(&parent.dir.join("cgroup.procs"))
    };
    memberships.lines().filter_map(parent).filter(is_usable).collect()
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
        let expected =
            Parent { dir: root.path().join("a.slice"), version: Version::V2, controllers: vec!["memory", "pids"] };
        assert_eq!(find_parents(root.path(), "0::/a.slice/b.service\n"), [expected]);
        assert_eq!(find_parents(root.path(), "4:memory:/absent\n9:name=systemd:/\n"), []);
    }
}
