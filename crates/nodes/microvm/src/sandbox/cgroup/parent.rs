//! Finds the cgroups in which this process creates those of its VMs.
//!
//! In version 1 the parent is this process's own cgroup. In version 2 a cgroup cannot have both processes and
//! controllers for its children, so the parent is the first of these that is writable:
//!
//! 1. The cgroup that an installed service has for its VMs.
//! 2. The cgroup that systemd has delegated to this process's unit. Its processes move to a leaf.
//! 3. The nearest ancestor that has enabled some controllers.

use super::CONTROLLERS;
use crate::sandbox::Delegation;
use crate::{Error, program};
use rustix::fs::Access;
use rustix::io::Errno;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

const CGROUP_MOUNT: &str = "/sys/fs/cgroup";
/// The child to which the processes of a delegated cgroup move.
const LEAF_NAME: &str = "main";
/// Enabling the controllers fails if a process has forked while the others were moved.
const MAX_ENABLE_ATTEMPTS: u32 = 5;
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    V1,
    V2,
}

/// A cgroup in which this process may create children.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ParentCgroup {
    pub dir: PathBuf,
    pub version: Version,
    pub controllers: Vec<&'static str>,
}

impl ParentCgroup {
    /// Makes the controllers available to the children.
    pub(super) fn enable_controllers(&self) -> Result<(), Error> {
        let control_file = self.dir.join("cgroup.subtree_control");
        if self.version == Version::V1 || read_controllers(&control_file) == self.controllers {
            return Ok(());
        }
        let leaf = self.dir.join(LEAF_NAME);
        fs::create_dir_all(&leaf).map_err(Error::file("create the cgroup", &leaf))?;
        let request: Vec<String> = self.controllers.iter().map(|controller| format!("+{controller}")).collect();
        let mut attempts = 0;
        loop {
            attempts += 1;
            for pid in fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default().lines() {
                // The process may have exited. Any other failure makes the next write fail.
                let _ = fs::write(leaf.join("cgroup.procs"), pid);
            }
            match fs::write(&control_file, request.join(" ")) {
                Err(error) if Errno::from_io_error(&error) == Some(Errno::BUSY) && attempts < MAX_ENABLE_ATTEMPTS => {}
                result => return result.map_err(Error::file("enable the controllers in", &control_file)),
            }
        }
    }

    fn is_usable(&self) -> bool {
        !self.controllers.is_empty() && is_writable(&self.dir) && is_writable(&self.dir.join("cgroup.procs"))
    }
}

/// The cgroups of this process.
pub(super) struct Membership {
    mount: PathBuf,
    /// The content of `/proc/self/cgroup`.
    lines: String,
    service_cgroup: Option<PathBuf>,
}

impl Membership {
    pub(super) fn read() -> Self {
        Self {
            mount: CGROUP_MOUNT.into(),
            lines: fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
            service_cgroup: Delegation::current().cgroup.clone(),
        }
    }

    /// One parent for each hierarchy that has a writable one.
    pub(super) fn parents(&self) -> Vec<ParentCgroup> {
        let find_parent = |(names, own_dir): (&str, PathBuf)| match names {
            "" => self.find_unified_parent(&own_dir),
            _ => Some(ParentCgroup { dir: own_dir, version: Version::V1, controllers: parse_controllers(names) }),
        };
        self.own_dirs().filter_map(find_parent).filter(ParentCgroup::is_usable).collect()
    }

    /// The directories that can hold the cgroup of a VM. An earlier server may have chosen another parent.
    pub(super) fn search_dirs(&self) -> Vec<PathBuf> {
        let mut dirs: Vec<PathBuf> = self.service_cgroup.iter().cloned().collect();
        for (names, own_dir) in self.own_dirs() {
            match names {
                "" => dirs.extend(self.ancestors(&own_dir).map(Path::to_owned)),
                _ if parse_controllers(names).is_empty() => {}
                _ => dirs.push(own_dir),
            }
        }
        dirs
    }

    /// The controllers of each hierarchy, which are empty in version 2, and the directory of this process in it.
    fn own_dirs(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        let hierarchies = self.lines.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
        hierarchies.map(|(names, own_path)| (names, self.mount.join(names).join(own_path)))
    }

    fn ancestors<'a>(&'a self, dir: &'a Path) -> impl Iterator<Item = &'a Path> {
        dir.ancestors().take_while(|ancestor| ancestor.starts_with(&self.mount))
    }

    fn find_unified_parent(&self, own_dir: &Path) -> Option<ParentCgroup> {
        let with_controllers = |dir: &Path, file: &str| ParentCgroup {
            dir: dir.to_owned(),
            version: Version::V2,
            controllers: read_controllers(&dir.join(file)),
        };
        let own_parent = own_dir.parent()?;
        // Moving a process requires write access to the common ancestor of both cgroups.
        let service_cgroup = self.service_cgroup.as_deref();
        let reachable_service_cgroup = service_cgroup
            .filter(|dir| dir.parent() == Some(own_parent) && is_writable(&own_parent.join("cgroup.procs")));
        let delegated = reachable_service_cgroup.or_else(|| find_delegated(own_dir));
        let delegated = delegated.map(|dir| with_controllers(dir, "cgroup.controllers"));
        delegated.filter(ParentCgroup::is_usable).or_else(|| {
            let mut ancestors = self.ancestors(own_dir).map(|dir| with_controllers(dir, "cgroup.subtree_control"));
            ancestors.find(|ancestor| !ancestor.controllers.is_empty())
        })
    }
}

/// Returns the delegated cgroup of this process's unit, which is its own cgroup or the one above.
fn find_delegated(own_dir: &Path) -> Option<&Path> {
    // systemd sets this attribute since version 251.
    let is_delegated = |dir: &Path| rustix::fs::getxattr(dir, "user.delegate", &mut [0_u8; 1]).is_ok();
    let unit_dir = own_dir.ancestors().take(2).find(|dir| is_delegated(dir))?;
    static KEEPS_PROCESSES: OnceLock<bool> = OnceLock::new();
    // systemd cannot start a process in a cgroup that has controllers for its children, which surviving VMs would keep.
    let would_break_restart = unit_dir == own_dir && *KEEPS_PROCESSES.get_or_init(|| keeps_processes(unit_dir));
    (!would_break_restart).then_some(unit_dir)
}

/// Whether the cgroup is that of a service whose processes may survive its restart.
fn keeps_processes(unit_dir: &Path) -> bool {
    let Some(unit) = unit_dir.file_name().filter(|name| name.as_encoded_bytes().ends_with(b".service")) else {
        return false;
    };
    let manager = if unit_dir.to_string_lossy().contains("/user@") { "--user" } else { "--system" };
    let mut command = Command::new("systemctl");
    command.args([manager, "show", "--value", "--property=KillMode", "--"]).arg(unit);
    let kill_mode = program::run(&mut command, &std::env::temp_dir(), SYSTEMCTL_TIMEOUT);
    !kill_mode.is_ok_and(|mode| ["control-group", "mixed"].contains(&mode.trim()))
}

fn read_controllers(file: &Path) -> Vec<&'static str> {
    parse_controllers(&fs::read_to_string(file).unwrap_or_default())
}

fn parse_controllers(list: &str) -> Vec<&'static str> {
    CONTROLLERS.into_iter().filter(|controller| list.split([',', ' ', '\n']).any(|name| name == *controller)).collect()
}

fn is_writable(path: &Path) -> bool {
    rustix::fs::access(path, Access::WRITE_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parents of a process in a hierarchy with the units `server` and `vms` in `a.slice`.
    fn parents(lines: &str, service_cgroup: Option<&str>) -> Vec<(String, Vec<&'static str>)> {
        let mount = tempfile::tempdir().unwrap();
        for (dir, available, enabled) in [
            ("", "cpu memory pids\n", "cpu memory pids\n"),
            ("other.service", "cpu memory pids\n", ""),
            ("a.slice", "cpu memory pids\n", "cpuset memory pids\n"),
            ("a.slice/server.service", "memory pids\n", ""),
            ("a.slice/vms.service", "memory pids\n", ""),
        ] {
            let dir = mount.path().join(dir);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("cgroup.controllers"), available).unwrap();
            fs::write(dir.join("cgroup.subtree_control"), enabled).unwrap();
            fs::write(dir.join("cgroup.procs"), "").unwrap();
        }
        let service_cgroup = service_cgroup.map(|dir| mount.path().join(dir));
        let membership = Membership { mount: mount.path().into(), lines: lines.into(), service_cgroup };
        let relative = |dir: PathBuf| dir.strip_prefix(mount.path()).unwrap().display().to_string();
        membership.parents().into_iter().map(|parent| (relative(parent.dir), parent.controllers)).collect()
    }

    #[test]
    fn version_2_uses_the_nearest_ancestor_with_controllers() {
        assert_eq!(parents("0::/a.slice/server.service\n", None), [("a.slice".into(), vec!["memory", "pids"])]);
        assert_eq!(parents("0::/\n", None), [(String::new(), CONTROLLERS.into())]);
        assert_eq!(parents("4:memory:/absent\n9:name=systemd:/\n", None), []);
    }

    #[test]
    fn the_cgroup_of_a_service_is_used_only_from_its_slice() {
        let parent = |lines, service_cgroup| parents(lines, Some(service_cgroup)).remove(0).0;
        assert_eq!(parent("0::/a.slice/server.service\n", "a.slice/vms.service"), "a.slice/vms.service");
        assert_eq!(parent("0::/a.slice/server.service\n", "a.slice/absent.service"), "a.slice");
        assert_eq!(parent("0::/other.service\n", "a.slice/vms.service"), "");
    }
}
