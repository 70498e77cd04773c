//! What a binding takes for granted on its host: groups, directories, keys, files and drivers, found or made.
//!
//! What is missing is made; nothing that is there is changed. Where it does not fit, a command says what would help, and
//! an operator decides. What was made is removed when an operator says so and the target is down.

pub mod command;
mod directory;
mod drivers;
mod identity;
mod removal;
#[cfg(test)]
mod tests;

use crate::accounts;
use crate::binding::{Binding, PRESENCE_IDENTITY, WorkloadDriver};
use crate::bindings::check_trusted;
use crate::document::text::{AbsolutePath, GroupName, Login};
use crate::service::Drivers;
use directory::Directory;
use identity::Identity;
use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// Something that must be on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Item {
    /// Somebody with an account.
    Login(Login),
    /// The group that a service's state belongs to.
    Group(GroupName),
    Directory(Directory),
    /// The key that a service signs with, and the anchor that makes Idunn believe it.
    Identity(Identity),
    /// A file that only the operator can bring.
    File {
        path: AbsolutePath,
        what: &'static str,
        safe_from: Others,
    },
    /// A driver, as it was found.
    Driver {
        what: String,
        standing: Standing,
    },
}

/// From whom a file must be safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Others {
    Nobody,
    Readers,
    Writers,
}

/// How an item stands.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Standing {
    /// As it must be.
    There,
    /// It can be made.
    Missing,
    /// It will do, but less well or less safely than it could: why, and what helps.
    Weak(String),
    /// Only the operator can mend it: what is wrong, and what helps.
    Wrong(String),
}

/// Something that a binding takes for granted and that is not as it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    /// Whether a deployment would fail for it.
    pub fatal: bool,
    /// What it is, and what helps.
    pub text: String,
}

/// What this host lacks of what the binding of a target takes for granted. Nothing is changed.
#[must_use]
pub fn lacks(binding: &Binding, drivers: &Drivers) -> Vec<Lack> {
    let mut items = items(binding);
    items.extend(drivers::items(binding, drivers));
    let lack = |item: Item| {
        let (fatal, why) = match item.look() {
            Standing::There => return None,
            Standing::Missing => {
                (true, format!("it is missing, and `idunn-provision target {}` makes it", binding.target))
            }
            Standing::Weak(why) => (false, why),
            Standing::Wrong(why) => (true, why),
        };
        Some(Lack { fatal, text: format!("{item}: {why}") })
    };
    items.into_iter().filter_map(lack).collect()
}

/// What the binding of a target takes for granted, in the order in which it can be made.
fn items(binding: &Binding) -> Vec<Item> {
    let mut items = Vec::new();
    let workload = &binding.workload;
    if let Some(steward) = &binding.brakes.steward {
        items.push(Item::Login(steward.user.clone()));
        items.extend(Directory::around(&steward.store).map(|own| Item::Directory(own.of_user(&steward.user))));
    }
    let mut around = vec![binding.deployment_brake(), binding.lifecycle_brake()];
    if workload.driver == WorkloadDriver::StaticRelease {
        around.push(binding.current_link());
    } else {
        items.extend(workload.state_group.clone().map(Item::Group));
        if workload.state_group.is_some() || workload.state_root.is_some() {
            let state = Directory::of_state(binding.state_root(), workload.state_group.as_ref());
            items.push(Item::Directory(state));
        }
        let identity = Identity::of(binding);
        around.extend([identity.key.clone(), identity.anchor.clone()]);
        // Who could remove the lock of the lease could have two processes write. Idunn makes its directory in time.
        let lease = binding.write_lease_record();
        if lease.as_path().parent().is_some_and(Path::exists) {
            around.push(lease);
        }
        items.push(Item::Identity(identity));
    }
    let around = around.iter().filter_map(Directory::around).map(Item::Directory);
    // Before what is in them.
    items.splice(0..0, around);
    items.extend(files(binding));
    let mut unique = Vec::new();
    items.into_iter().for_each(|item| {
        if !unique.contains(&item) {
            unique.push(item);
        }
    });
    unique
}

fn files(binding: &Binding) -> Vec<Item> {
    use Others::{Nobody, Readers, Writers};
    let mut files = Vec::new();
    let mut add = |path: &AbsolutePath, what, safe_from| files.push(Item::File { path: path.clone(), what, safe_from });
    let workload = &binding.workload;
    let of_builds = binding.runners.values().flat_map(|runner| runner.secret_files.values());
    let of_service = workload.secret_files.iter().filter(|(name, _)| name.as_str() != PRESENCE_IDENTITY);
    of_builds.for_each(|path| add(path, "a secret of its builds", Readers));
    of_service.for_each(|(_, path)| add(path, "a secret of the service", Readers));
    let repository = &binding.repository;
    repository.credentials_file.iter().for_each(|path| add(path, "the credentials for its repository", Readers));
    repository.ssh_key_file.iter().for_each(|path| add(path, "the SSH key for its repository", Readers));
    repository.ssh_known_hosts_file.iter().for_each(|path| add(path, "the SSH host keys", Writers));
    repository.release_authority_store.iter().for_each(|path| add(path, "who may sign releases", Writers));
    workload.carry.iter().for_each(|carry| add(&carry.source, "the file that goes beside each release", Nobody));
    if let Some(incidents) = &binding.incidents {
        let program = incidents.command.first().and_then(|program| program.as_str().parse().ok());
        program.iter().for_each(|path| add(path, "the program that is told of incidents", Writers));
        let webhook = &incidents.webhook_file;
        webhook.iter().for_each(|path| add(path, "the address that is told of incidents", Readers));
    }
    files
}

impl Item {
    fn look(&self) -> Standing {
        match self {
            Self::Login(login) => match accounts::user(login.as_str()) {
                Ok(Some((uid, _))) if uid != 0 => Standing::There,
                Ok(Some(_)) => Standing::Wrong("they are root under another name".to_owned()),
                Ok(None) => Standing::Wrong(format!("there is no such account: `adduser {login}` makes one")),
                Err(error) => Standing::Wrong(format!("the accounts cannot be read: {error}")),
            },
            Self::Group(group) => match accounts::group(group.as_str()) {
                Ok(Some(0)) => Standing::Wrong("it is root's under another name".to_owned()),
                Ok(Some(_)) => Standing::There,
                Ok(None) if !rustix::process::geteuid().is_root() => {
                    Standing::Wrong("only root can make it; without root, leave `state_group` out".to_owned())
                }
                Ok(None) => Standing::Missing,
                Err(error) => Standing::Wrong(format!("the groups cannot be read: {error}")),
            },
            Self::Directory(directory) => directory.look(),
            Self::Identity(identity) => identity.look(),
            Self::File { path, safe_from, .. } => match path.as_path().metadata() {
                Ok(found) if !found.is_file() => Standing::Wrong("it is no file".to_owned()),
                Ok(found) if *safe_from == Others::Readers && found.mode() & 0o077 != 0 => {
                    Standing::Weak(format!("others may read it: `chmod 0600 {path}`, and a new secret if they did"))
                }
                Ok(_) if *safe_from == Others::Writers => {
                    check_trusted(path.as_path()).map_or_else(Standing::Wrong, |()| Standing::There)
                }
                Ok(_) => Standing::There,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    Standing::Wrong("it is missing, and only you can bring it".to_owned())
                }
                Err(error) => Standing::Wrong(format!("it cannot be looked at: {error}")),
            },
            Self::Driver { standing, .. } => standing.clone(),
        }
    }

    /// Makes what is missing.
    fn make(&self) -> Result<(), String> {
        match self {
            Self::Group(group) => {
                let output = Command::new("groupadd").args(["--system", group.as_str()]).output();
                let output = output.map_err(|error| format!("`groupadd` cannot be run: {error}"))?;
                let said = String::from_utf8_lossy(&output.stderr);
                if output.status.success() { Ok(()) } else { Err(said.trim().to_owned()) }
            }
            Self::Directory(directory) => directory.make().map_err(|error| error.to_string()),
            Self::Identity(identity) => identity.make().map_err(|error| runtime::error_chain(&*error)),
            Self::Login(_) | Self::File { .. } | Self::Driver { .. } => {
                Err("only the operator can bring it".to_owned())
            }
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Login(login) => write!(f, "steward {login}"),
            Self::Group(group) => write!(f, "group {group}"),
            Self::Directory(directory) => directory.fmt(f),
            Self::Identity(identity) => identity.fmt(f),
            Self::File { path, what, .. } => write!(f, "file {path}, {what}"),
            Self::Driver { what, .. } => f.write_str(what),
        }
    }
}
