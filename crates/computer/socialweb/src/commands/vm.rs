//! The `vm` commands, which rent plain VMs on the compute market and connect to them with SSH.
//!
//! A [`Backend`] keeps the rental: the gateway that the user is logged in to, or one that `socialweb-computer` adds.
//! In each case the command dials the VM itself, so the gateway does not carry the session.

pub mod backend;
mod dialer;
pub mod files;
pub mod gateway;
mod lease;
pub mod lifecycle;
pub mod link_settings;
mod list;
mod openssh;
mod plan;
mod services;
mod session;
mod tracker;
pub mod webrtc;

use super::stdio;
use crate::account_names::Directory;
use crate::arguments::remote::RemoteFlags;
use crate::arguments::vm::{
    ExistingVmCommand, NewVmOptions, SessionFlags, TransportFlags, VmCommand, VmFlags, VmOptions,
};
use crate::output::Format;
use crate::remote::printable;
use anyhow::{Result, ensure};
use backend::{Backend, Refused, refused};
use gateway::Gateway;
use lifecycle::Lifecycle;
use openssh::KeyFiles;
use plan::{Bidders, Plan};
use rental_client::GuestService;
use session::Command;
use std::io::IsTerminal;
use std::process::ExitCode;

/// The exit code for a request that is invalid or not allowed. Nothing has been rented.
const EXIT_REFUSED: u8 = 2;

/// Runs a command through a gateway.
pub(crate) async fn run(output: Format, options: VmOptions) -> Result<ExitCode> {
    let VmOptions { progress, remote, dial, command } = options;
    let open_backend = async || {
        let backend: Box<dyn Backend> = Box::new(Gateway::new(&remote, &dial).map_err(refused)?);
        Ok(backend)
    };
    let invocation = Invocation { output, quiet: progress.quiet, remote: &remote, transport: &dial.ssh };
    Ok(exit_code(Box::pin(invocation.run(command, open_backend)).await))
}

/// Prints the error of a command, and returns the exit code of the process.
pub fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        report(&error);
        if error.is::<Refused>() { EXIT_REFUSED.into() } else { ExitCode::FAILURE }
    })
}

/// Prints an error, whose text can come from a gateway or a bidder.
fn report(error: &anyhow::Error) {
    stdio::note(&format!("error: {}", printable(&format!("{error:#}"))));
}

/// Asks before user data goes into a public record.
async fn confirm_publication() -> Result<()> {
    const EFFECT: &str = "--user-data is published, and copies of it outlast the rental";
    ensure!(std::io::stdin().is_terminal(), "{EFFECT}; move private files to --secrets, and pass --yes");
    eprint!("{EFFECT}. Use --secrets for private files. Continue? (y/n) [n]: ");
    // `Answers` would go on reading, and take the first line that is meant for the VM.
    let answer = tokio::task::spawn_blocking(|| std::io::stdin().lines().next().transpose()).await??;
    let is_confirmed = answer.is_some_and(|answer| matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"));
    ensure!(is_confirmed, "nothing was published; answer `y`, or pass --yes");
    Ok(())
}

/// The flags of a command that apply to every backend.
pub struct Invocation<'a> {
    pub output: Format,
    pub quiet: bool,
    pub remote: &'a RemoteFlags,
    pub transport: &'a TransportFlags,
}

impl Invocation<'_> {
    /// Runs `command`. The backend is opened on demand, so a dry run needs no login.
    pub async fn run(
        &self,
        command: VmCommand,
        open_backend: impl AsyncFn() -> Result<Box<dyn Backend>>,
    ) -> Result<ExitCode> {
        let command = match command {
            VmCommand::Run(options) => return self.rent(*options, open_backend).await,
            VmCommand::Existing(command) => command,
        };
        let backend = open_backend().await?;
        let result = self.use_existing(&*backend, command).await;
        backend.close().await;
        result
    }

    async fn rent(
        &self,
        NewVmOptions { vm, session }: NewVmOptions,
        open_backend: impl AsyncFn() -> Result<Box<dyn Backend>>,
    ) -> Result<ExitCode> {
        let Self { output, quiet, transport, .. } = *self;
        let bidders = resolve_bidders(&vm, &open_backend).await?;
        let plan = Plan::new(&vm, bidders, transport.transport).map_err(refused)?;
        if vm.dry_run {
            return plan.print(output).map(|()| ExitCode::SUCCESS);
        }
        if vm.user_data.is_some() && !vm.yes {
            confirm_publication().await.map_err(refused)?;
        }
        let backend = open_backend().await?;
        let result = Lifecycle::new(&*backend, transport, output, quiet)?.rent(plan, &Command::from(session)).await;
        backend.close().await;
        result
    }

    async fn use_existing(&self, backend: &dyn Backend, command: ExistingVmCommand) -> Result<ExitCode> {
        let Self { output, quiet, remote, transport } = *self;
        let lifecycle = || Lifecycle::new(backend, transport, output, quiet);
        let key_files = || KeyFiles::new(&remote.config);
        match command {
            ExistingVmCommand::List { all } => {
                let rentals = backend.list().await?;
                if let Ok(key_files) = key_files() {
                    rentals.iter().filter(|rental| !rental.is_active()).for_each(|rental| key_files.remove(rental));
                }
                list::print(rentals, all, output, backend.directory()).await?;
            }
            ExistingVmCommand::Ssh { vm, tty, words } => {
                let command = Command::from(SessionFlags { exec: None, tty, words });
                let rental = backend.get(&vm.name).await?;
                return lifecycle()?.ssh(rental, &command).await;
            }
            ExistingVmCommand::Proxy(vm) => openssh::proxy(backend, transport, backend.get(&vm.name).await?).await?,
            ExistingVmCommand::PortForward { vm, tag, listen } => {
                webrtc::port_forward(backend, transport, backend.get(&vm.name).await?, &tag, listen, output).await?;
            }
            ExistingVmCommand::SshConfig(vm) => {
                openssh::print_config(backend, transport, &vm.name, &key_files()?, output).await?
            }
            ExistingVmCommand::StartAgent(vm) => {
                services::start(backend, &vm.name, GuestService::Agent, output).await?
            }
            ExistingVmCommand::StartRequester(vm) => {
                services::start(backend, &vm.name, GuestService::NestedRequester, output).await?;
            }
            ExistingVmCommand::Resume { vm, session } => {
                let rental = backend.get(&vm.name).await?;
                return lifecycle()?.resume(rental, &Command::from(session)).await;
            }
            ExistingVmCommand::Release { names } => {
                // A mistyped name must not leave the list half released.
                let mut rentals = Vec::new();
                for name in &names {
                    rentals.push(backend.get(name).await?);
                }
                let release = |rental| lifecycle::release(backend, rental, quiet);
                let results = futures_util::future::join_all(rentals.into_iter().map(release)).await;
                let ended = results.into_iter().collect::<Result<Vec<_>>>()?;
                if let Ok(key_files) = key_files() {
                    ended.iter().for_each(|rental| key_files.remove(rental));
                }
                output.print(&ended, || names.iter().map(|name| format!("Released VM {name}\n")).collect())?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Contacts a server only if a bidder is given by its handle.
async fn resolve_bidders(vm: &VmFlags, open_backend: &impl AsyncFn() -> Result<Box<dyn Backend>>) -> Result<Bidders> {
    if !Bidders::has_handles(vm) {
        return Bidders::resolve(vm, Directory::None).await.map_err(refused);
    }
    let backend = open_backend().await?;
    let bidders = Bidders::resolve(vm, backend.directory()).await.map_err(refused);
    backend.close().await;
    bidders
}
