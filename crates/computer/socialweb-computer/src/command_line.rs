//! Converts the flags of the commands that run a server to its configuration, for [`server::start`] and
//! [`bidder_server::start`].

use crate::arguments::bidder::{BidderArguments, BidderCommand};
use crate::arguments::{self, Command, GlobalFlags};
use crate::serve;
use anyhow::{Result, bail, ensure};
use std::ffi::OsString;

/// Returns the configuration of `serve` with these flags. It is not validated yet.
///
/// # Errors
/// If a flag is invalid. `--config-file` is refused, because it changes the working directory of the process.
pub fn server_config(flags: &[impl AsRef<str>]) -> Result<server::Config> {
    let (GlobalFlags { paths, .. }, Command::Serve(command)) = parse(&["serve"], flags)? else {
        bail!("these are not the flags of `serve`");
    };
    ensure!(command.config_file.is_none(), "--config-file needs a process of its own; pass the file's keys as flags");
    serve::server_config(&paths.to_absolute()?, command.options)
}

/// Returns the configuration of `bidder run` with these flags. It is not validated yet.
pub fn bidder_config(flags: &[impl AsRef<str>]) -> Result<bidder_server::Config> {
    let (GlobalFlags { paths, .. }, command) = parse(&["bidder", "run"], flags)?;
    let Command::Bidder(BidderArguments { command: BidderCommand::Run(flags), .. }) = command else {
        bail!("these are not the flags of `bidder run`");
    };
    serve::bidder::bidder_config(&flags.state_dir.apply(&paths)?, *flags)
}

fn parse(command: &[&str], flags: &[impl AsRef<str>]) -> Result<(GlobalFlags, Command)> {
    let mut words = vec!["socialweb-computer"];
    words.extend(command);
    words.extend(flags.iter().map(AsRef::as_ref));
    Ok(arguments::parse(words.into_iter().map(OsString::from))?)
}
