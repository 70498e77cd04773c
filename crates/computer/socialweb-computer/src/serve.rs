//! The commands that run a server. They convert their flags to its configuration.

pub(crate) mod bidder;
mod config;
mod config_file;
mod domain;
pub(crate) mod guest_account;
mod issuers;
pub(crate) mod requester;
pub(crate) mod service;
mod setup;
#[cfg(test)]
mod tests;

pub(crate) use config::server_config;
pub(crate) use setup::Setup;

use crate::arguments::serve::ServeCommand;
use crate::arguments::{MachineOptions, ServeOptions};
use crate::paths::Paths;
use anyhow::Result;
use clap::FromArgMatches;
use host::ServerKind;
use microvm::HostOptions;
use std::path::Path;
use std::process::ExitCode;

/// Runs `serve` until SIGINT or SIGTERM.
pub(crate) async fn run(paths: &Paths, command: ServeCommand) -> Result<ExitCode> {
    // A configuration file changes the working directory.
    let paths = &paths.to_absolute()?;
    let flags = config_file::resolve(command)?;
    let config = server_config(paths, flags)?;
    if let Some(setup) = Setup::new(&config, &server_base::addresses::public_addresses()) {
        config.validate()?;
        crate::output::write_line(&setup.to_string())?;
    }
    let application = applications::Runtime::new(config.roots(), None);
    server::run(config, application).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the configuration in a gateway's file, and changes to the file's directory.
pub(crate) fn read_config(paths: &Paths, file: &Path) -> Result<server::Config> {
    let paths = paths.to_absolute()?;
    let file = std::path::absolute(file)?;
    let matches = config_file::load(&file, &config_file::read(&file, ServerKind::Gateway)?, &[])?;
    server_config(&paths, ServeOptions::from_arg_matches(&matches)?)
}

/// Like [`read_config`], and returns the steps that remain for the operator.
pub(crate) fn read_setup(paths: &Paths, file: &Path) -> Result<Option<Setup>> {
    let config = read_config(paths, file)?;
    Ok(Setup::new(&config, &server_base::addresses::public_addresses()))
}

/// Keeps the capability to bind ports below 1024, which a service manager grants, from passing to VMs and helpers.
/// Call it before any thread starts, because each thread has its own capabilities.
pub(crate) fn withhold_capabilities_from_children() {
    // This fails only on a kernel without ambient capabilities.
    let _ = rustix::thread::clear_ambient_capability_set();
}

/// Builds the options of the VM provider from the flags.
pub(crate) fn host_options(paths: &Paths, flags: &MachineOptions) -> Result<HostOptions> {
    config::machines(flags).host_options(&paths.state()?, &paths.cache()?)
}
