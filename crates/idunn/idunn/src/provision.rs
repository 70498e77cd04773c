//! Checks and creates the host resources that a binding (the operator's configuration of a target) needs: groups,
//! directories, keys, files and drivers.
//!
//! Provisioning creates missing resources but never changes existing ones. For those, it suggests a fix to the
//! operator. Resources are removed only on request, and only while the target is down.
//!
//! A target is a service or static site. Its brakes are files that pause deployments or restarts, and a steward is a
//! non-root user with a brake of their own. Its trust anchor is the public half of its signing key, and its write lease
//! is the file that names the one process that may write its data.

pub mod command;
mod directory;
mod drivers;
mod identity;
mod removal;
#[cfg(test)]
mod tests;

pub(crate) use identity::read_trust_anchor;

use crate::config::binding::{Binding, SERVICE_KEY_ENV, WorkloadDriver};
use crate::config::bindings::check_trusted;
use crate::config::document::text::{AbsolutePath, GroupName, Login};
use crate::daemon::Drivers;
use crate::system::accounts;
use directory::Directory;
use identity::Identity;
use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// A resource that must exist on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Requirement {
    /// A user account.
    Login(Login),
    /// The group that a service's state belongs to.
    Group(GroupName),
    Directory(Directory),
    /// A service's signing key and its trust anchor.
    Identity(Identity),
    /// A file that the operator must supply.
    File {
        path: AbsolutePath,
        description: &'static str,
        deny: DeniedAccess,
    },
    /// A driver and the result of its self-check.
    Driver {
        description: String,
        status: RequirementStatus,
    },
}

/// The access to a file that other users must not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeniedAccess {
    Unrestricted,
    Read,
    Write,
}

/// The result of checking a requirement.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RequirementStatus {
    Present,
    /// The resource does not exist and can be created.
    Missing,
    /// The resource works, but is degraded or insecure.
    Warning(String),
    /// The operator must fix the resource.
    Invalid(String),
}

/// A missing or misconfigured host resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostProblem {
    /// Whether it would make a deployment fail.
    pub fatal: bool,
    /// The description and a suggested fix.
    pub text: String,
}

/// Checks the host resources that a binding needs, without changing anything.
pub(crate) fn check_host(binding: &Binding, drivers: &Drivers) -> Vec<HostProblem> {
    let mut requirements = requirements(binding);
    requirements.extend(drivers::requirements(binding, drivers));
    let to_problem = |requirement: Requirement| {
        let (fatal, reason) = match requirement.check() {
            RequirementStatus::Present => return None,
            RequirementStatus::Missing => {
                (true, format!("it is missing; `idunn-provision target {}` creates it", binding.target))
            }
            RequirementStatus::Warning(reason) => (false, reason),
            RequirementStatus::Invalid(reason) => (true, reason),
        };
        Some(HostProblem { fatal, text: format!("{requirement}: {reason}") })
    };
    requirements.into_iter().filter_map(to_problem).collect()
}

/// Lists the resources that a binding needs, in creation order.
fn requirements(binding: &Binding) -> Vec<Requirement> {
    let mut requirements = Vec::new();
    let workload = &binding.workload;
    if let Some(steward) = &binding.brakes.steward {
        requirements.push(Requirement::Login(steward.user.clone()));
        requirements.extend(
            Directory::parent_of(&steward.store)
                .map(|directory| Requirement::Directory(directory.owned_by(&steward.user))),
        );
    }
    let mut trusted_files = vec![binding.deployment_brake(), binding.lifecycle_brake()];
    if workload.driver == WorkloadDriver::StaticRelease {
        trusted_files.push(binding.current_link());
    } else {
        requirements.extend(workload.state_group.clone().map(Requirement::Group));
        if workload.state_group.is_some() || workload.state_root.is_some() {
            let state = Directory::for_state(binding.state_root(), workload.state_group.as_ref());
            requirements.push(Requirement::Directory(state));
        }
        let identity = Identity::of(binding);
        trusted_files.extend([identity.key.clone(), identity.anchor.clone()]);
        // A user who can remove the lease's lock could cause two writers. The daemon creates this directory if it is
        // missing.
        let lease = binding.write_lease_record();
        if lease.as_path().parent().is_some_and(Path::exists) {
            trusted_files.push(lease);
        }
        requirements.push(Requirement::Identity(identity));
    }
    let trusted_files = trusted_files.iter().filter_map(Directory::parent_of).map(Requirement::Directory);
    // Directories must be created before their files.
    requirements.splice(0..0, trusted_files);
    requirements.extend(operator_files(binding));
    let mut unique = Vec::new();
    requirements.into_iter().for_each(|requirement| {
        if !unique.contains(&requirement) {
            unique.push(requirement);
        }
    });
    unique
}

/// Lists the files that the binding names and that the operator must supply, such as secrets.
fn operator_files(binding: &Binding) -> Vec<Requirement> {
    use DeniedAccess::{Read, Unrestricted, Write};
    let mut files = Vec::new();
    let mut add = |path: &AbsolutePath, description, deny| {
        files.push(Requirement::File { path: path.clone(), description, deny })
    };
    let workload = &binding.workload;
    let build_secrets = binding.runners.values().flat_map(|runner| runner.secret_files.values());
    let service_secrets = workload.secret_files.iter().filter(|(name, _)| name.as_str() != SERVICE_KEY_ENV);
    build_secrets.for_each(|path| add(path, "a build secret", Read));
    service_secrets.for_each(|(_, path)| add(path, "a service secret", Read));
    let repository = &binding.repository;
    repository.credentials_file.iter().for_each(|path| add(path, "the credentials for its repository", Read));
    repository.ssh_key_file.iter().for_each(|path| add(path, "the SSH key for its repository", Read));
    repository.ssh_known_hosts_file.iter().for_each(|path| add(path, "the SSH host keys", Write));
    repository.release_authority_store.iter().for_each(|path| add(path, "the release signing keys", Write));
    workload
        .carry
        .iter()
        .for_each(|carry| add(&carry.source, "the file that is copied into each release", Unrestricted));
    if let Some(incidents) = &binding.incidents {
        let program = incidents.command.first().and_then(|program| program.as_str().parse().ok());
        program.iter().for_each(|path| add(path, "the incident notification program", Write));
        let webhook = &incidents.webhook_file;
        webhook.iter().for_each(|path| add(path, "the incident webhook URL", Read));
    }
    files
}

impl Requirement {
    fn check(&self) -> RequirementStatus {
        match self {
            Self::Login(login) => match accounts::user(login.as_str()) {
                Ok(Some((uid, _))) if uid != 0 => RequirementStatus::Present,
                Ok(Some(_)) => RequirementStatus::Invalid("the account has UID 0".to_owned()),
                Ok(None) => {
                    RequirementStatus::Invalid(format!("there is no such account: `adduser {login}` creates it"))
                }
                Err(error) => RequirementStatus::Invalid(format!("the accounts cannot be read: {error}")),
            },
            Self::Group(group) => match accounts::group(group.as_str()) {
                Ok(Some(0)) => RequirementStatus::Invalid("the group has GID 0".to_owned()),
                Ok(Some(_)) => RequirementStatus::Present,
                Ok(None) if !rustix::process::geteuid().is_root() => {
                    RequirementStatus::Invalid("only root can create it; without root, omit `state_group`".to_owned())
                }
                Ok(None) => RequirementStatus::Missing,
                Err(error) => RequirementStatus::Invalid(format!("the groups cannot be read: {error}")),
            },
            Self::Directory(directory) => directory.check(),
            Self::Identity(identity) => identity.check(),
            Self::File { path, deny, .. } => match path.as_path().metadata() {
                Ok(metadata) if !metadata.is_file() => {
                    RequirementStatus::Invalid("it is not a regular file".to_owned())
                }
                Ok(metadata) if *deny == DeniedAccess::Read && metadata.mode() & 0o077 != 0 => {
                    RequirementStatus::Warning(format!(
                        "other users can read it: run `chmod 0600 {path}`, and rotate the secret if it was exposed"
                    ))
                }
                Ok(_) if *deny == DeniedAccess::Write => check_trusted(path.as_path())
                    .map_or_else(RequirementStatus::Invalid, |()| RequirementStatus::Present),
                Ok(_) => RequirementStatus::Present,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    RequirementStatus::Invalid("it is missing, and you must supply it".to_owned())
                }
                Err(error) => RequirementStatus::Invalid(format!("cannot stat it: {error}")),
            },
            Self::Driver { status, .. } => status.clone(),
        }
    }

    /// Creates a missing resource.
    fn create(&self) -> Result<(), String> {
        match self {
            Self::Group(group) => {
                let output = Command::new("groupadd").args(["--system", group.as_str()]).output();
                let output = output.map_err(|error| format!("`groupadd` cannot be run: {error}"))?;
                let text = String::from_utf8_lossy(&output.stderr);
                if output.status.success() { Ok(()) } else { Err(text.trim().to_owned()) }
            }
            Self::Directory(directory) => directory.create().map_err(|error| error.to_string()),
            Self::Identity(identity) => identity.create().map_err(|error| runtime::error_chain(&*error)),
            Self::Login(_) | Self::File { .. } | Self::Driver { .. } => Err("the operator must supply it".to_owned()),
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Login(login) => write!(f, "steward {login}"),
            Self::Group(group) => write!(f, "group {group}"),
            Self::Directory(directory) => directory.fmt(f),
            Self::Identity(identity) => identity.fmt(f),
            Self::File { path, description, .. } => write!(f, "file {path}, {description}"),
            Self::Driver { description, .. } => f.write_str(description),
        }
    }
}
