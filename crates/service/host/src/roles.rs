//! The interface that identifies a service by its [`Role`]. It cannot name a requester or a further bidder, so each
//! function calls its counterpart for a [`ServiceId`].

use crate::config::Setting;
use crate::error::Result;
use crate::process::{self, ListChildren, ProcessType, ServiceProcess};
use crate::{Installation, ManagerKind, Phase, ServerKind, ServiceId, ServiceLayout, Sha256};
use crate::{install, mirror, uninstall, upgrade, vm_resources};
use controller_runtime::Client;
use runtime::BoxError;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The gateway, or the bidder without a name. [`ServiceId`] covers all services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The control plane, `serve`
    Gateway,
    /// The server that rents out this host, `bidder run`
    Bidder,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 2] = [Self::Gateway, Self::Bidder];
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ServiceId::from(*self).fmt(f)
    }
}

impl From<Role> for ServiceId {
    fn from(role: Role) -> Self {
        match role {
            Role::Gateway => ServerKind::Gateway.into(),
            Role::Bidder => ServerKind::Bidder.into(),
        }
    }
}

impl ServiceId {
    pub(crate) fn role(&self) -> Option<Role> {
        Role::ALL.into_iter().find(|role| Self::from(*role) == *self)
    }
}

/// The [`ServiceLayout`] of a role.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The absolute directory that stands for `/`.
    pub root: PathBuf,
    /// The server.
    pub role: Role,
}

impl Layout {
    pub(crate) fn of(service: &ServiceLayout) -> Option<Self> {
        Some(Self { root: service.root.clone(), role: service.id.role()? })
    }

    fn service(&self) -> ServiceLayout {
        ServiceLayout::new(&self.root, self.role)
    }

    /// The TOML configuration file.
    pub fn config_file(&self) -> PathBuf {
        self.service().config_file()
    }
}

impl Installation {
    /// See [`ServiceLayout::open`].
    pub fn open(layout: &Layout) -> Result<Option<Self>> {
        layout.service().open()
    }

    /// See [`ServiceLayout::stop`].
    pub fn stop(layout: &Layout) -> Result<()> {
        layout.service().stop()
    }

    /// The paths of an installation that was opened with a [`Layout`].
    ///
    /// # Panics
    /// If the service is a requester or a named bidder. [`Self::service`] covers those.
    pub fn layout(&self) -> &Layout {
        self.role_layout.as_ref().expect("the service has a role")
    }
}

/// Calls [`ServiceLayout::install`] without overrides.
pub fn install(layout: &Layout, options: &install::Options, flags: &clap::Command) -> Result<(Installation, bool)> {
    layout.service().install(options, &[], flags)
}

/// See [`ServiceLayout::install`].
pub fn install_with(
    layout: &Layout,
    options: &install::Options,
    overrides: &[Setting],
    flags: &clap::Command,
) -> Result<(Installation, bool)> {
    layout.service().install(options, overrides, flags)
}

/// See [`ServiceLayout::uninstall`].
pub fn uninstall(
    layout: &Layout,
    options: uninstall::Options,
    list_children: ListChildren,
) -> Result<uninstall::Outcome> {
    layout.service().uninstall(options, list_children)
}

/// See [`ServiceLayout::upgrade`].
pub fn upgrade(layout: &Layout, binary: &Path, sha256: Sha256, options: upgrade::Options) -> Result<upgrade::Outcome> {
    layout.service().upgrade(binary, sha256, options)
}

/// See [`ServiceLayout::rollback`].
pub fn rollback(layout: &Layout, options: upgrade::Options) -> Result<upgrade::Outcome> {
    layout.service().rollback(options)
}

/// See [`ServiceLayout::restart`].
pub fn restart(layout: &Layout, timeout: Duration) -> Result<()> {
    layout.service().restart(timeout)
}

/// See [`vm_resources::delegated_user_namespace`].
pub fn user_namespace_file(role: Role) -> PathBuf {
    vm_resources::delegated_user_namespace(&role.into())
}

/// See [`vm_resources::delegated_cgroup`].
pub fn cgroup_dir(role: Role) -> PathBuf {
    vm_resources::delegated_cgroup(&role.into())
}

/// See [`mirror::run_for_service`].
pub async fn run(
    role: Role,
    state_dir: PathBuf,
    list_children: ListChildren,
    connect: impl Fn() -> std::result::Result<Client, BoxError>,
) {
    mirror::run_for_service(role.into(), state_dir, list_children, connect).await;
}

/// The [`ServiceProcess`] of a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostProcess {
    /// See [`ServiceProcess::name`].
    pub name: String,
    /// See [`ServiceProcess::service`].
    pub role: Role,
    /// See [`ServiceProcess::manager`].
    pub manager: ManagerKind,
    /// See [`ServiceProcess::kind`].
    pub kind: ProcessType,
    /// See [`ServiceProcess::phase`].
    pub phase: Phase,
    /// See [`ServiceProcess::pid`].
    pub pid: Option<u32>,
    /// See [`ServiceProcess::executable`].
    pub executable: Option<PathBuf>,
}

impl HostProcess {
    /// Returns the API object.
    pub fn to_object(&self) -> serde_json::Value {
        let Self { name, role, manager, kind, phase, pid, executable } = self.clone();
        ServiceProcess { name, service: role.into(), manager, kind, phase, pid, executable }.to_object()
    }
}

/// See [`process::list_of_service`].
///
/// # Panics
/// As for [`Installation::layout`].
pub fn list(installation: &Installation, list_children: ListChildren) -> Result<Vec<HostProcess>> {
    let role = installation.layout().role;
    let convert = |process| {
        let ServiceProcess { name, manager, kind, phase, pid, executable, .. } = process;
        HostProcess { name, role, manager, kind, phase, pid, executable }
    };
    Ok(process::list_of_service(installation, list_children)?.into_iter().map(convert).collect())
}
