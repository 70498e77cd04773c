//! `service uninstall`: stops a server and removes its service and releases. Its data is removed only on request.

use crate::account::{self, Account};
use crate::error::{Error, Result};
use crate::installation;
use crate::layout::{PROGRAM, ServiceLayout};
use crate::manager::STOP_TIMEOUT;
use crate::process::{self, ListChildren, ProcessType};
use crate::service_id::{ServerKind, ServiceId};
use crate::{apparmor, conflicts, files, vm_resources};
use os_linux::process::Process;
use runtime::IoContext;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The choices of `service uninstall`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Also remove the configuration file, the logs, the default state and cache directories, and the default account.
    pub purge: bool,
    /// Kill running VMs instead of refusing.
    pub kill_vms: bool,
}

/// The result of `service uninstall`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Whether the service was installed.
    pub was_installed: bool,
    /// The files and directories that remain.
    pub kept: Vec<PathBuf>,
}

impl ServiceLayout {
    /// Uninstalls a service. It succeeds if the service is not installed, so that kept data can be purged later.
    ///
    /// Calls `prepare` with the state directory of an installed service, after the checks of the caller's privileges
    /// and of `--purge`.
    pub fn uninstall(
        &self,
        prepare: impl FnOnce(&Path) -> Result<()>,
        options: Options,
        list_children: ListChildren,
    ) -> Result<Outcome> {
        let _lock = installation::lock(self)?;
        let installation = self.open()?;
        let default_paths = [self.config_file(), self.default_state_dir(), self.default_cache_dir(), self.log_dir()];
        if options.purge {
            conflicts::check_directory(self, &self.default_state_dir(), "omit --purge")?;
            ensure_no_mounts(&default_paths)?;
            ensure_no_shared_key(&self.default_state_dir())?;
        }
        let mut kept = default_paths.to_vec();
        if let Some(installation) = &installation {
            let settings = &installation.record.settings;
            prepare(&settings.state_dir)?;
            let uid = Account::find(&settings.user)?.map(|account| account.uid);
            if !options.kill_vms {
                ensure_no_vms(&self.id, &settings.state_dir, list_children)?;
            }
            installation.manager.stop()?;
            // The server may have started a VM since the check.
            if !options.kill_vms {
                ensure_no_vms(&self.id, &settings.state_dir, list_children)?;
            }
            kill_children(self, &settings.state_dir, uid, list_children)?;
            installation.manager.unregister()?;
            kept.extend(
                [&settings.state_dir, &settings.cache_dir]
                    .into_iter()
                    .filter(|path| !default_paths.contains(path))
                    .cloned(),
            );
        }
        let has_custom_directory = kept.len() > default_paths.len();
        if options.purge {
            default_paths.iter().try_for_each(|path| files::remove(path).map(drop))?;
            // A later account with the same UID would own the directories that remain.
            if self.is_system() && !has_custom_directory {
                account::delete(&self.id.default_user())?;
            }
        }
        if self.is_system() {
            vm_resources::revoke(&self.id)?;
        }
        apparmor::uninstall(self)?;
        files::remove(&self.program_dir())?;
        for path in default_paths.iter().chain(&[self.program_dir(), self.runtime_dir()]) {
            // This fails if the directory has other content, such as the other service's.
            let _ = std::fs::remove_dir(path.parent().expect("the path is below the root"));
        }
        kept.retain(|path| path.exists());
        Ok(Outcome { was_installed: installation.is_some(), kept })
    }
}

/// Refuses to delete a mounted file system, such as the volumes that all replicas of a server share.
fn ensure_no_mounts(paths: &[PathBuf]) -> Result<()> {
    let mountinfo = std::fs::read("/proc/self/mountinfo").context("list the mounts")?;
    // Deleting a symbolic link leaves its target alone.
    let directories = paths.iter().filter(|path| !path.is_symlink()).filter_map(|path| path.canonicalize().ok());
    for directory in directories {
        if let Some(mount_point) = find_mount_in(&String::from_utf8_lossy(&mountinfo), &directory) {
            return Err(Error::Refused(format!(
                "--purge would delete the file system that is mounted at {mount_point}. Unmount it first"
            )));
        }
    }
    Ok(())
}

/// Returns the first mount point in `mountinfo` that is `directory` or lies below it.
fn find_mount_in(mountinfo: &str, directory: &Path) -> Option<String> {
    let unescape =
        |field: &str| field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\");
    let mut mount_points = mountinfo.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape);
    mount_points.find(|mount_point| Path::new(mount_point).starts_with(directory))
}

/// Refuses to delete the encryption key of an etcd or PostgreSQL store, whose data outlives the purge. With such a
/// store, `store` is a file that names it.
fn ensure_no_shared_key(state_dir: &Path) -> Result<()> {
    let key_file = state_dir.join("encryption.key");
    if !state_dir.join("store").is_file() || !key_file.exists() {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "--purge would delete {}, without which the external store cannot be read. Move that file to a safe place first",
        key_file.display()
    )))
}

fn ensure_no_vms(id: &ServiceId, state_dir: &Path, list_children: ListChildren) -> Result<()> {
    let children = list_children(state_dir).path_context("list the VMs in", state_dir)?;
    let count = children.iter().filter(|child| child.kind == ProcessType::Vm && child.is_running()).count();
    if count == 0 {
        return Ok(());
    }
    let fix = match id.kind() {
        ServerKind::Gateway => "Stop or delete their clusters".to_owned(),
        _ => format!("Run `{PROGRAM} bidder drain --state-dir {}`", state_dir.display()),
    };
    Err(Error::Refused(format!(
        "the {id} has running VMs ({count}). {fix}, or pass --kill-vms, which loses their unflushed writes"
    )))
}

fn kill_children(
    layout: &ServiceLayout,
    state_dir: &Path,
    uid: Option<u32>,
    list_children: ListChildren,
) -> Result<()> {
    let vm_uids = vm_resources::uids(layout)?.unwrap_or_default();
    for child in list_children(state_dir).path_context("list the VMs in", state_dir)? {
        let kill = || -> std::io::Result<()> {
            let Some(handle) = Process::open(child.id)? else { return Ok(()) };
            // The account can write the records, so root must not kill other users' processes on its behalf.
            let owner = process::status_field(child.id.pid, "Uid");
            if uid == Some(0) || owner == uid || owner.is_some_and(|owner| vm_uids.contains(&owner)) {
                handle.kill()?;
                handle.wait_ended(STOP_TIMEOUT)?;
            }
            Ok(())
        };
        kill().context(&format!("kill process {}", child.id.pid))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_mounts_at_and_below_a_directory() {
        let mountinfo = "21 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                         30 21 0:40 / /srv/my\\040state/clusters rw - nfs4 files:/clusters rw\n";
        for (directory, is_found) in [("/srv/my state", true), ("/srv/my state/clusters", true), ("/srv/my", false)] {
            let expected = is_found.then_some("/srv/my state/clusters");
            assert_eq!(find_mount_in(mountinfo, Path::new(directory)).as_deref(), expected, "{directory}");
        }
    }
}
