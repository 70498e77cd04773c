//! Runs the client's `vm` commands with one of three backends: a gateway, this host's requester, or this process.

pub(crate) mod guest;
mod requester;
mod standalone;

pub(super) use standalone::Lock;

use crate::arguments::vm::{BackendFlags, VmCommand, VmFlags, VmOptions};
use crate::output::Format;
use crate::paths::Paths;
use anyhow::{Result, ensure};
use socialweb::commands::vm::backend::{Backend, refused};
use socialweb::commands::vm::gateway::Gateway;
use socialweb::commands::vm::{Invocation, exit_code};
use std::process::ExitCode;

pub(crate) async fn run(paths: &Paths, output: Format, options: VmOptions) -> Result<ExitCode> {
    // The standalone requester logs its retries, which would mix with the remote command's output.
    if let Ok(filter) = std::env::var(runtime::logging::FILTER_VARIABLE)
        && !filter.is_empty()
    {
        runtime::logging::init(runtime::logging::Format::Human, &filter)?;
    }
    Ok(exit_code(Box::pin(dispatch(paths, output, options)).await))
}

async fn dispatch(paths: &Paths, output: Format, options: VmOptions) -> Result<ExitCode> {
    let VmOptions { progress, backend: mut flags, mut command } = options;
    let mut new_vm = match &mut command {
        VmCommand::Run(options) => Some(&mut options.vm),
        VmCommand::Existing(_) => None,
    };
    flags.apply_preset(new_vm.as_deref_mut()).map_err(refused)?;
    let guest_paths = guest::apply(&mut flags, new_vm.as_deref_mut()).await?;
    let paths = guest_paths.as_ref().unwrap_or(paths);
    if let Some(vm) = new_vm {
        restrict_to_backend(&flags, vm).map_err(refused)?;
    } else if let Some(account) = &flags.account
        && let Some(did) = standalone::known_did(paths, account)?
    {
        // An existing rental has its own network flags, so its handle must not be resolved with the default ones.
        flags.account = Some(did.into());
    }
    let invocation = Invocation { output, quiet: progress.quiet, remote: &flags.remote, transport: &flags.dial.ssh };
    invocation.run(command, async || open_backend(paths, &flags).await).await
}

/// Rejects the settings that the backend cannot serve, and turns off the terminal unless it is a gateway.
fn restrict_to_backend(flags: &BackendFlags, vm: &mut VmFlags) -> Result<()> {
    let wants_terminal = vm.terminal == Some(true);
    if flags.requester {
        ensure!(!wants_terminal, "--terminal needs a gateway's web console; omit it, and use `vm ssh`");
        vm.terminal = Some(false);
    }
    if flags.account.is_some() {
        ensure!(!wants_terminal, "--terminal needs a gateway's web console, so it cannot be used with --account");
        ensure!(
            !vm.needs_default_relay(),
            "with --account, --tunnel needs --ingress-relay, or the form TAG:PORT:opentunnel"
        );
        vm.terminal = Some(false);
    }
    Ok(())
}

async fn open_backend(paths: &Paths, flags: &BackendFlags) -> Result<Box<dyn Backend>> {
    Ok(match &flags.account {
        Some(account) => Box::new(standalone::Standalone::open(paths, flags, account).await?),
        None if flags.requester => Box::new(requester::LocalRequester::open(paths, flags).await?),
        None => Box::new(open_gateway(flags).map_err(refused)?),
    })
}

fn open_gateway(flags: &BackendFlags) -> Result<Gateway> {
    ensure!(
        flags.password_file.is_none() && flags.relays.is_empty() && flags.jetstreams.is_empty(),
        "--password-file, --market-relay and --market-jetstream need --account"
    );
    Gateway::new(&flags.remote, &flags.dial)
}
