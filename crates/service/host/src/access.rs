//! Gives a service's account the files that the operator had to prepare before that account existed.

use crate::account::Account;
use crate::error::Result;
use crate::layout::ServiceLayout;
use runtime::IoContext;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

/// The first start of a server writes this file, and no backup has it.
const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";

/// Whether `admin restore` has filled a state directory, and no server has used it since.
pub fn is_restored(state_dir: &Path) -> bool {
    state_dir.join("store").is_dir() && !state_dir.join(ADMIN_KUBECONFIG).exists()
}

/// Gives `account` a state directory that root has restored.
pub(crate) fn take_restored_state(state_dir: &Path, account: Account) -> Result<()> {
    if !is_restored(state_dir) || !can_give_away(state_dir, account) {
        return Ok(());
    }
    let directory = state_dir.canonicalize().path_context("resolve", state_dir)?;
    Ok(change_owner(&directory, account).path_context("set the owner of", state_dir)?)
}

/// The directory itself is last, so the account has no access meanwhile, and a repetition completes an interrupted call.
fn change_owner(path: &Path, account: Account) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        for entry in fs::read_dir(path)? {
            change_owner(&entry?.path(), account)?;
        }
    }
    lchown(path, Some(account.uid), Some(account.gid))
}

/// Lets `account` read a file of root beside the configuration. Files elsewhere may belong to other programs too.
pub(crate) fn share_secret_file(layout: &ServiceLayout, file: &Path, account: Account) -> Result<()> {
    let Ok(metadata) = file.symlink_metadata() else { return Ok(()) };
    let is_beside_config = file.parent() == layout.config_file().parent();
    if !is_beside_config || !metadata.is_file() || metadata.gid() != 0 || !can_give_away(file, account) {
        return Ok(());
    }
    lchown(file, None, Some(account.gid)).path_context("set the group of", file)?;
    Ok(fs::set_permissions(file, Permissions::from_mode(0o640)).path_context("set the mode of", file)?)
}

/// Creates a missing directory for `account`. A missing parent may be a disk that is not mounted, so it is not created.
pub(crate) fn create_data_directory(directory: &Path, account: Account) -> Result<()> {
    let has_parent = directory.parent().is_some_and(Path::is_dir);
    if !has_parent || directory.symlink_metadata().is_ok() || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    crate::files::create_directory(directory, 0o700)?;
    Ok(lchown(directory, Some(account.uid), Some(account.gid)).path_context("set the owner of", directory)?)
}

fn can_give_away(path: &Path, account: Account) -> bool {
    let belongs_to_root = path.metadata().is_ok_and(|metadata| metadata.uid() == 0);
    belongs_to_root && account.uid != 0 && rustix::process::geteuid().is_root()
}
