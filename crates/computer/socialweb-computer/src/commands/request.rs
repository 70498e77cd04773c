//! The `vm` commands, which rent plain VMs on the compute market and connect to them with SSH.
//!
//! A [`Backend`] keeps the rental: the gateway that the user is logged in to, this host's requester, or this process.
//! In each case the command dials the VM itself, so the gateway does not carry the session.

mod backend;
mod dialer;
pub(crate) mod files;
mod gateway;
pub(crate) mod guest;
mod lease;
mod lifecycle;
mod link_settings;
mod list;
mod openssh;
mod plan;
mod requester;
mod services;
mod session;
mod standalone;
mod tracker;
mod webrtc;

pub(super) use standalone::Lock;

use super::stdio;
use crate::account_names::Directory;
use crate::arguments::request::{
    BackendFlags, ExistingVmCommand, NewVmOptions, SessionFlags, VmCommand, VmFlags, VmOptions,
};
use crate::output::Format;
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::Result;
use backend::{Backend, Refused, refused};
use lifecycle::Lifecycle;
use openssh::KeyFiles;
use plan::{Bidders, Plan};
use rental::GuestService;
use session::Command;
use std::process::ExitCode;

/// The exit code for a request that is invalid or not allowed. Nothing has been rented.
const EXIT_REFUSED: u8 = 2;

pub(crate) async fn run(paths: &Paths, output: Format, options: VmOptions) -> Result<ExitCode> {
    // The standalone requester logs its retries, which would mix with the remote command's output.
    if let Ok(filter) = std::env::var(runtime::logging::FILTER_VARIABLE)
        && !filter.is_empty()
    {
        runtime::logging::init(runtime::logging::Format::Human, &filter)?;
    }
    Ok(Box::pin(dispatch(paths, output, options)).await.unwrap_or_else(|error| {
        report(&error);
        if error.is::<Refused>() { EXIT_REFUSED.into() } else { ExitCode::FAILURE }
    }))
}

/// Prints an error, whose text can come from a gateway or a bidder.
fn report(error: &anyhow::Error) {
    stdio::note(&format!("error: {}", printable(&format!("{error:#}"))));
}

async fn dispatch(paths: &Paths, output: Format, options: VmOptions) -> Result<ExitCode> {
    let VmOptions { progress, backend: mut flags, command } = options;
    let quiet = progress.quiet;
    let command = match command {
        VmCommand::Run(options) => return rent(paths, output, quiet, flags, *options).await,
        VmCommand::Existing(command) => command,
    };
    flags.apply_preset(None).map_err(refused)?;
    let guest_paths = guest::apply(&mut flags, None).await?;
    let paths = guest_paths.as_ref().unwrap_or(paths);
    // An existing rental has its own network flags, so its handle must not be resolved with the default ones.
    if let Some(account) = &flags.account
        && let Some(did) = standalone::known_did(paths, account)?
    {
        flags.account = Some(did.into());
    }
    let backend = open_backend(paths, &flags).await?;
    let result = run_subcommand(&*backend, &flags, output, quiet, command).await;
    backend.close().await;
    result
}

async fn rent(
    paths: &Paths,
    output: Format,
    quiet: bool,
    mut flags: BackendFlags,
    NewVmOptions { mut vm, session }: NewVmOptions,
) -> Result<ExitCode> {
    flags.apply_preset(Some(&mut vm)).map_err(refused)?;
    let guest_paths = guest::apply(&mut flags, Some(&mut vm)).await?;
    let paths = guest_paths.as_ref().unwrap_or(paths);
    if flags.requester {
        if vm.terminal == Some(true) {
            return Err(refused(anyhow::anyhow!(
                "--terminal needs a gateway's web console; omit it, and use `vm ssh`"
            )));
        }
        vm.terminal = Some(false);
    }
    let bidders = resolve_bidders(paths, &flags, &vm).await?;
    let plan = Plan::new(&vm, bidders, flags.account.is_some(), flags.ssh.transport).map_err(refused)?;
    if vm.user_data.is_some() && !quiet {
        stdio::note("warning: --user-data is public, and copies outlast the rental; pass private files with --secrets");
    }
    if vm.dry_run {
        return plan.print(output).map(|()| ExitCode::SUCCESS);
    }
    let backend = open_backend(paths, &flags).await?;
    let result = Lifecycle::new(&*backend, &flags.ssh, output, quiet)?.rent(plan, &Command::from(session)).await;
    backend.close().await;
    result
}

/// Contacts a server only if a bidder is given by its handle.
async fn resolve_bidders(paths: &Paths, flags: &BackendFlags, vm: &VmFlags) -> Result<Bidders> {
    if !Bidders::has_handles(vm) {
        return Bidders::resolve(vm, Directory::None).await.map_err(refused);
    }
    let backend = open_backend(paths, flags).await?;
    let bidders = Bidders::resolve(vm, backend.directory()).await.map_err(refused);
    backend.close().await;
    bidders
}

async fn open_backend(paths: &Paths, flags: &BackendFlags) -> Result<Box<dyn Backend>> {
    Ok(match &flags.account {
        Some(account) => Box::new(standalone::Standalone::open(paths, flags, account).await?),
        None if flags.requester => Box::new(requester::LocalRequester::open(paths, flags).await?),
        None => Box::new(gateway::Gateway::new(flags).map_err(refused)?),
    })
}

async fn run_subcommand(
    backend: &dyn Backend,
    flags: &BackendFlags,
    output: Format,
    quiet: bool,
    command: ExistingVmCommand,
) -> Result<ExitCode> {
    let lifecycle = || Lifecycle::new(backend, &flags.ssh, output, quiet);
    let key_files = || KeyFiles::new(&flags.remote.config);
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
        ExistingVmCommand::Proxy(vm) => openssh::proxy(backend, &flags.ssh, backend.get(&vm.name).await?).await?,
        ExistingVmCommand::PortForward { vm, tag, listen } => {
            webrtc::port_forward(backend, &flags.ssh, backend.get(&vm.name).await?, &tag, listen, output).await?;
        }
        ExistingVmCommand::SshConfig(vm) => {
            openssh::print_config(backend, &flags.ssh, &vm.name, &key_files()?, output).await?
        }
        ExistingVmCommand::StartAgent(vm) => services::start(backend, &vm.name, GuestService::Agent, output).await?,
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
