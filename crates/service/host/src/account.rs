//! The account under which a server runs.

use crate::error::{Error, Result};
use crate::service_id::ServerKind;
use runtime::IoContext;
use std::path::Path;
use std::process::Command;
use supervision::accounts;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Account {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl Account {
    pub(crate) fn find(name: &str) -> Result<Option<Self>> {
        Ok(accounts::user(name).context("read /etc/passwd")?.map(|(uid, gid)| Self { uid, gid }))
    }

    pub(crate) fn get(name: &str) -> Result<Self> {
        Self::find(name)?.ok_or_else(|| {
            Error::Refused(format!("/etc/passwd has no user {name:?}; create it with `useradd --system {name}`"))
        })
    }
}

/// Creates a system account without a login, unless it exists. If it runs VMs, it joins the host's group `kvm`.
pub(crate) fn create(name: &str, home: &Path, kind: ServerKind) -> Result<()> {
    if Account::find(name)?.is_some() {
        return Ok(());
    }
    let mut command = Command::new("/usr/sbin/useradd");
    command.args(["--system", "--user-group", "--no-create-home", "--shell", "/usr/sbin/nologin", "--home-dir"]);
    command.arg(home);
    if kind.runs_vms() && accounts::group("kvm").context("read /etc/group")?.is_some() {
        command.args(["--groups", "kvm"]);
    }
    run(command.arg(name), &format!("create the account {name}"))
}

/// Deletes an account and its group. Returns whether it existed.
pub(crate) fn delete(name: &str) -> Result<bool> {
    if Account::find(name)?.is_none() {
        return Ok(false);
    }
    run(Command::new("/usr/sbin/userdel").arg(name), &format!("delete the account {name}")).map(|()| true)
}

fn run(command: &mut Command, action: &str) -> Result<()> {
    let output = command.output().context(&format!("{action} with {}", command.get_program().display()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::Refused(format!("cannot {action}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}
