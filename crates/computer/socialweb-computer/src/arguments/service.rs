//! The commands that install and upgrade a server as a service of this host.

use super::server_settings::ServerSettings;
use clap::{Args, Subcommand};
use host::{ManagerKind, ServerKind, ServiceId, Sha256};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub(crate) enum ServiceCommand {
    /// Install this program as a service, with its own account and configuration file, and start it
    Install(InstallOptions),
    /// Stop an installed service and remove it. Its data is kept unless --purge is given
    Uninstall(UninstallOptions),
    /// Switch an installed service to another executable, without closing its ports or stopping its VMs
    Upgrade(UpgradeOptions),
    /// Switch an installed service back to its previous executable
    Rollback(SwitchFlags),
    #[command(flatten)]
    Units(UnitsCommand),
    /// Run a server from a configuration file, as an installed service does
    Run(RunServiceOptions),
}

#[derive(Args, Debug)]
pub(crate) struct RootFlag {
    /// Use this directory in place of /. No account or systemd unit is created there
    #[arg(long, global = true, value_name = "DIR", default_value = "/", help_heading = "Service")]
    pub(crate) root: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct TimeoutFlag {
    /// How long the server may take to become ready
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = super::units::positive_seconds, help_heading = "Service")]
    timeout: u32,
}

impl TimeoutFlag {
    pub(crate) fn get(&self) -> Duration {
        Duration::from_secs(self.timeout.into())
    }
}

#[derive(Args, Debug)]
pub(crate) struct OptionalRole {
    /// The service: gateway, requester, bidder or bidder@NAME. Required only if several are installed
    role: Option<ServiceId>,
    /// The name of the bidder, if it was installed with one
    #[arg(long, value_name = "NAME", help_heading = "Service")]
    name: Option<String>,
}

impl OptionalRole {
    pub(crate) fn id(&self) -> Result<Option<ServiceId>, host::Error> {
        let Some(name) = &self.name else { return Ok(self.role.clone()) };
        self.role.as_ref().unwrap_or(&ServerKind::Bidder.into()).with_name(name).map(Some)
    }
}

#[derive(Args, Debug)]
pub(crate) struct RequiredRole {
    /// The service: gateway, requester, bidder or bidder@NAME
    role: ServiceId,
    /// The name of the bidder, if it was installed with one
    #[arg(long, value_name = "NAME", help_heading = "Service")]
    name: Option<String>,
}

impl RequiredRole {
    pub(crate) fn id(&self) -> Result<ServiceId, host::Error> {
        self.name.as_ref().map_or_else(|| Ok(self.role.clone()), |name| self.role.with_name(name))
    }
}

#[derive(Args, Debug)]
pub(crate) struct InstallOptions {
    /// The server to install: gateway, requester, bidder or bidder@NAME
    pub(crate) role: ServiceId,
    /// TOML file to install as the configuration. Its keys are the server's flags
    #[arg(long, value_name = "FILE", help_heading = "Service")]
    pub(crate) config_file: Option<PathBuf>,
    /// Ask for a bidder's missing settings, its sign-in, guest image and vouches [default: on a terminal, if it has no configuration]
    #[arg(long, help_heading = "Service")]
    pub(crate) guided: bool,
    /// Install a new gateway without --backup-to. Its clusters are then lost with this host's disk
    #[arg(long, help_heading = "Service")]
    pub(crate) no_backups: bool,
    /// The service manager [default: systemd if it is running, else the supervisor]
    #[arg(long, help_heading = "Service")]
    pub(crate) manager: Option<ManagerKind>,
    /// Run the server under this existing account [default: a new system account, socialweb-ROLE]
    #[arg(long, value_name = "NAME", help_heading = "Service")]
    pub(crate) user: Option<String>,
    #[command(flatten)]
    pub(crate) timeout: TimeoutFlag,
    #[command(flatten)]
    pub(crate) root: RootFlag,
    #[command(flatten)]
    pub(crate) settings: ServerSettings,
}

#[derive(Args, Debug)]
pub(crate) struct UninstallOptions {
    #[command(flatten)]
    pub(crate) service: RequiredRole,
    /// Also delete its configuration, account, logs, and default state and cache directories, with all clusters in them
    #[arg(long, help_heading = "Removal")]
    pub(crate) purge: bool,
    /// Kill its running VMs, or release those of a requester, instead of refusing. Their unflushed writes are lost
    #[arg(long, help_heading = "Removal")]
    pub(crate) kill_vms: bool,
    #[command(flatten)]
    pub(crate) root: RootFlag,
}

#[derive(Args, Debug)]
pub(crate) struct UpgradeOptions {
    /// The new socialweb-computer executable
    #[arg(long, value_name = "FILE", help_heading = "Executable")]
    pub(crate) binary: PathBuf,
    /// The SHA-256 that the executable must have
    #[arg(long, value_name = "HEX", help_heading = "Executable")]
    pub(crate) sha256: Sha256,
    #[command(flatten)]
    pub(crate) switch: SwitchFlags,
}

#[derive(Args, Debug)]
pub(crate) struct SwitchFlags {
    #[command(flatten)]
    pub(crate) service: OptionalRole,
    /// Accept an executable with another state format, or one that cannot open copies. An earlier format needs a backup
    #[arg(long, help_heading = "Executable")]
    pub(crate) allow_format_change: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutFlag,
    #[command(flatten)]
    pub(crate) root: RootFlag,
}

#[derive(Subcommand, Debug)]
pub(crate) enum UnitsCommand {
    /// List the releases and the long-lived processes: servers, VMs and their networks
    #[command(visible_alias = "ls")]
    List(RootFlag),
    /// Check that the files and the running processes are those that were installed
    Audit(RootFlag),
    /// Check the configuration file, then start or restart a server. Its ports stay open
    Restart {
        #[command(flatten)]
        service: OptionalRole,
        #[command(flatten)]
        timeout: TimeoutFlag,
        #[command(flatten)]
        root: RootFlag,
    },
    /// Stop a server and close its ports. Its VMs keep running
    Stop {
        #[command(flatten)]
        service: OptionalRole,
        #[command(flatten)]
        root: RootFlag,
    },
}

/// The arguments of `service run`. Installed units contain them, and a switch passes them to another release.
#[derive(Args, Debug)]
pub(crate) struct RunServiceOptions {
    #[command(flatten)]
    pub(crate) service: RequiredRole,
    /// TOML file whose keys are the flags of `serve`, `bidder run` or `requester run`
    #[arg(long, value_name = "FILE", help_heading = "Service")]
    pub(crate) config_file: PathBuf,
    /// Only check the file and the store's format and key, and print this build's version, state format and confinement of VMs as JSON
    #[arg(long, help_heading = "Service")]
    pub(crate) check: bool,
}
