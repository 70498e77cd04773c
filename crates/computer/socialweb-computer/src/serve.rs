//! The commands that run a server. They convert their flags to a configuration of the `server` crate.

pub(crate) mod bidder;
mod config;
mod config_file;
pub(crate) mod guest_account;
pub(crate) mod service;
#[cfg(test)]
mod tests;

pub(crate) use config::server_config;
pub(crate) use server::default_node_size;

use crate::arguments::MachineOptions;
use crate::arguments::serve::ServeCommand;
use crate::paths::Paths;
use anyhow::Result;
use microvm::HostOptions;
use std::process::ExitCode;

/// Runs `serve` until SIGINT or SIGTERM.
pub(crate) async fn run(paths: &Paths, command: ServeCommand) -> Result<ExitCode> {
    // A configuration file changes the working directory.
    let paths = &paths.to_absolute()?;
    let options = config_file::resolve(command)?;
    let config = server_config(paths, options)?;
    let application = applications::Runtime::new(config.roots(), None);
    server::run(config, application).await?;
    Ok(ExitCode::SUCCESS)
}

/// Builds the options of the VM provider from the flags.
pub(crate) fn host_options(paths: &Paths, flags: &MachineOptions) -> Result<HostOptions> {
    config::machines(flags).host_options(&paths.state()?, &paths.cache()?)
}
