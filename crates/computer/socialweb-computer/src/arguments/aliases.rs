//! The hidden top-level commands: earlier spellings of commands, and commands that only this program runs.
//!
//! An alias has the argument types of its command, so both accept the same flags. None may be removed. Besides scripts,
//! installed units contain `run service`, rented VMs run `run guest-account`, and OpenSSH configurations contain
//! `run request proxy`. This program still writes those spellings, so that they also work after a rollback.

use super::bidder::{BidderArguments, BidderCommand, BidderOptions, StateDirFlag};
use super::ingress_relay::{ExposeOptions, IngressRelayOptions};
use super::relay::RelayOptions;
use super::service::{
    InstallOptions, RootFlag, RunServiceOptions, ServiceCommand, SwitchFlags, UninstallOptions, UnitsCommand,
    UpgradeOptions,
};
use super::ssh_gateway::RunGatewayCommand;
use super::vm::{BackendFlags, ExistingVmCommand, NewVmOptions, QuietFlag, VmCommand, VmOptions};
use super::{AdminCommand, Command, HostCommand, MachineOptions, MarketCommand, RelayCommand};
use crate::commands::guest_image::GuestImageCommand;
use crate::commands::refresh_kernel::KernelFlags;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Subcommand};
use std::ffi::OsString;

/// Each alias with its command. The first entry that begins a command line applies.
pub(super) const ALIASES: &[(&str, &str)] = &[
    ("run request list", "vm list"),
    ("run request ssh", "vm ssh"),
    ("run request ssh-config", "vm ssh-config"),
    ("run request proxy", "vm proxy"),
    ("run request port-forward", "vm port-forward"),
    ("run request resume", "vm resume"),
    ("run request release", "vm release"),
    ("run request", "vm run"),
    ("run expose", "expose"),
    ("vouch", "market vouch"),
    ("identity", "market identity"),
    ("policy", "market policy"),
    ("run bidder", "bidder run"),
    ("guest-image", "bidder image"),
    (
        "run gateway ssh",
        "serve --ssh-listen=127.0.0.1:2222 --gateway-listen=127.0.0.1:8788 --max-local-nodes=0 --max-accounts=64",
    ),
    ("run relay", "relay link"),
    ("run ingress-relay", "relay ingress"),
    ("install", "service install"),
    ("uninstall", "service uninstall"),
    ("upgrade", "service upgrade"),
    ("rollback", "service rollback"),
    ("units", "service"),
    ("run service", "service run"),
    ("check-host", "host check"),
    ("prepare-host", "host prepare"),
    ("refresh-kernel", "host refresh-kernel"),
    ("account", "admin account"),
    ("image", "admin image"),
    ("ingress", "admin ingress"),
    ("backup", "admin backup"),
    ("restore", "admin restore"),
    ("store", "admin store"),
    ("key", "admin key"),
    ("pki", "admin pki"),
    ("status", "admin status"),
];

#[derive(Subcommand)]
pub(super) enum Alias {
    /// Aliases of the commands that run in the foreground
    #[command(subcommand)]
    Run(RunAlias),
    #[command(flatten)]
    Market(MarketCommand),
    #[command(flatten)]
    Admin(AdminCommand),
    /// Alias of `bidder image`
    #[command(subcommand)]
    GuestImage(GuestImageCommand),
    /// Alias of `host check`
    CheckHost(MachineOptions),
    /// Alias of `host prepare`
    PrepareHost(MachineOptions),
    /// Alias of `host refresh-kernel`
    RefreshKernel(KernelFlags),
    /// Alias of `service install`
    Install(InstallOptions),
    /// Alias of `service uninstall`
    Uninstall(UninstallOptions),
    /// Alias of `service upgrade`
    Upgrade(UpgradeOptions),
    /// Alias of `service rollback`
    Rollback(SwitchFlags),
    /// Alias of `service`
    Units {
        // The flag is global, so clap passes its value on to the subcommand.
        #[command(flatten)]
        _root: RootFlag,
        #[command(subcommand)]
        command: UnitsCommand,
    },
    /// Run the built-in service manager. Only `service install` and `service restart` use it
    #[command(name = host::supervisor::SUBCOMMAND)]
    Supervise { arguments: Vec<String> },
}

#[derive(Subcommand)]
pub(super) enum RunAlias {
    /// Alias of `vm run`, and with a subcommand, of `vm`
    Request(Box<RequestAlias>),
    /// Alias of `bidder run`
    Bidder(Box<BidderOptions>),
    /// Alias of `serve`, with other defaults
    #[command(subcommand)]
    Gateway(RunGatewayCommand),
    /// Alias of `relay link`
    Relay(Box<RelayOptions>),
    /// Alias of `relay ingress`
    IngressRelay(Box<IngressRelayOptions>),
    /// Alias of `expose`
    Expose(Box<ExposeOptions>),
    /// Alias of `service run`
    Service(RunServiceOptions),
    /// Host the account with which this VM rents further VMs. `vm run --allow-renting` starts it in the VM
    #[command(hide = true)]
    GuestAccount {
        /// Release the account's VMs, and exit
        #[arg(long, help_heading = "Options")]
        release: bool,
    },
}

#[derive(Args)]
pub(super) struct RequestAlias {
    #[command(flatten)]
    new_vm: NewVmOptions,
    #[command(flatten)]
    progress: QuietFlag,
    #[command(flatten)]
    backend: BackendFlags,
    #[command(subcommand)]
    command: Option<ExistingVmCommand>,
}

/// Adds the aliases to the root command, and hides them.
pub(super) fn add_to(root: clap::Command) -> clap::Command {
    let aliases = Alias::augment_subcommands(clap::Command::default());
    let aliases = aliases.get_subcommands().filter(|alias| !Command::has_subcommand(alias.get_name()));
    root.subcommands(aliases.map(|alias| alias.clone().hide(true)))
}

/// Replaces the aliases that clap suggests for a mistyped first word with their commands.
pub(super) fn suggest_commands(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let (Some(ContextValue::String(mistyped)), Some(ContextValue::Strings(suggestions))) =
        (error.get(ContextKind::InvalidSubcommand), error.get(ContextKind::SuggestedSubcommand))
    else {
        return error;
    };
    if words.get(1).is_some_and(|first| first == mistyped.as_str()) {
        let to_command = |name: &String| {
            let entry = ALIASES.iter().find(|(alias, _)| alias == name);
            entry.map_or_else(|| name.clone(), |(_, command)| (*command).to_owned())
        };
        let commands = suggestions.iter().map(to_command).collect();
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(commands));
    }
    error
}

impl Alias {
    /// Returns the command that the alias stands for.
    pub(super) fn resolve(self) -> Result<Command, clap::Error> {
        Ok(match self {
            Self::Run(RunAlias::Request(request)) => Command::Vm(Box::new(request.resolve()?)),
            Self::Run(RunAlias::Bidder(options)) => {
                let state_dir = options.state_dir.clone();
                Command::Bidder(BidderArguments { state_dir, command: BidderCommand::Run(options) })
            }
            Self::Run(RunAlias::Gateway(RunGatewayCommand::Ssh(options))) => {
                Command::Serve(Box::new(options.serve.into()))
            }
            Self::Run(RunAlias::Relay(options)) => Command::Relay(RelayCommand::Link(options)),
            Self::Run(RunAlias::IngressRelay(options)) => Command::Relay(RelayCommand::Ingress(options)),
            Self::Run(RunAlias::Expose(options)) => Command::Expose(options),
            Self::Run(RunAlias::Service(options)) => Command::Service(ServiceCommand::Run(options)),
            Self::Run(RunAlias::GuestAccount { release }) => Command::GuestAccount { release },
            Self::Market(command) => Command::Market(command),
            Self::Admin(command) => Command::Admin(command),
            Self::GuestImage(command) => {
                let state_dir = StateDirFlag::default();
                Command::Bidder(BidderArguments { state_dir, command: BidderCommand::Image(command) })
            }
            Self::CheckHost(options) => Command::Host(HostCommand::Check(options)),
            Self::PrepareHost(options) => Command::Host(HostCommand::Prepare(options)),
            Self::RefreshKernel(flags) => Command::Host(HostCommand::RefreshKernel(flags)),
            Self::Install(options) => Command::Service(ServiceCommand::Install(options)),
            Self::Uninstall(options) => Command::Service(ServiceCommand::Uninstall(options)),
            Self::Upgrade(options) => Command::Service(ServiceCommand::Upgrade(options)),
            Self::Rollback(flags) => Command::Service(ServiceCommand::Rollback(flags)),
            Self::Units { command, .. } => Command::Service(ServiceCommand::Units(command)),
            Self::Supervise { arguments } => Command::Supervise(arguments),
        })
    }
}

impl RequestAlias {
    fn resolve(self) -> Result<VmOptions, clap::Error> {
        let command = match self.command {
            None => VmCommand::Run(Box::new(self.new_vm)),
            Some(command) if self.new_vm == NewVmOptions::default() => VmCommand::Existing(command),
            Some(_) => {
                let message = "the flags for a new VM cannot be combined with a subcommand\n";
                return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
            }
        };
        Ok(VmOptions { progress: self.progress, backend: self.backend, command })
    }
}
